// Command conformance lets the conformance suite drive the Go client. clients/conformance/README.md has the commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	slotmesh "github.com/slotmesh/slotmesh/clients/go"
)

type driver struct {
	mesh     *slotmesh.Client
	hold     slotmesh.Hold
	lease    *slotmesh.Lease
	end      func()
	waited   atomic.Pointer[string]
	changes  chan string
	gate     sync.Mutex
	isClosed atomic.Bool
}

func main() {
	rand.Seed(0)
	d := driver{changes: make(chan string, 100)}
	step, _ := time.ParseDuration(os.Getenv("LONGEST_STEP") + "s") // 0 if it is unset
	mesh, err := slotmesh.New(context.Background(), slotmesh.Config{LongestStep: step, OnChange: func(gained, lost []int, epoch uint64) {
		d.changes <- fmt.Sprint(gained, lost, epoch)
		d.gate.Lock()
		defer d.gate.Unlock()
	}})
	if err != nil {
		log.Fatal(err)
	}
	d.mesh = mesh
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := append(strings.Split(lines.Text(), " "), "", "", "")
		number, _ := strconv.Atoi(words[2]) // Most commands have none.
		timeout, _ := strconv.Atoi(words[3])
		fmt.Println(d.answer(words[0], words[1], number, timeout))
	}
}

func (d *driver) answer(command, key string, number, timeout int) any {
	switch command {
	case "slot":
		return slotmesh.Slot(key)
	case "owner":
		if address, ok := d.mesh.Owner(key); ok {
			return address
		}
	case "move":
		if move, ok := d.mesh.LastMove(slotmesh.Slot(key)); ok {
			if pod := move.PreviousOwner; pod != nil {
				return strings.Join([]string{move.Reason, pod.Name, pod.UID, pod.Address}, " ")
			}
			return move.Reason
		}
	case "stale":
		return d.mesh.Stale()
	case "hold":
		if hold, ok := d.mesh.Hold(key); ok {
			d.hold = hold
			return hold.Token
		}
	case "held":
		return d.hold.Valid()
	case "begin":
		if lease, ok := d.mesh.Lease(key, time.Duration(number)*time.Second); ok && d.begin(lease) {
			return lease.Token
		}
	case "wait":
		waiting := "waiting"
		d.waited.Store(&waiting)
		go d.wait(key, time.Duration(number)*time.Second, time.Duration(timeout)*time.Second)
	case "waited":
		return *d.waited.Load()
	case "left":
		return d.lease.Left() > 0
	case "end":
		d.end()
	case "change":
		if len(d.changes) > 0 {
			return <-d.changes
		}
	case "block":
		d.gate.Lock()
	case "unblock":
		d.gate.Unlock()
	case "record":
		d.mesh.Record(key, float64(number))
	case "close":
		go func() { d.mesh.Close(); d.isClosed.Store(true) }()
	case "closed":
		return d.isClosed.Load()
	default:
		log.Fatalf("%q is no command", command)
	}
	return "-"
}

func (d *driver) wait(key string, atLeast, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	answer := "-"
	if lease, err := d.mesh.WaitForLease(ctx, key, atLeast); err == nil {
		answer = fmt.Sprint(lease.Token)
	}
	d.waited.Store(&answer)
}

func (d *driver) begin(lease *slotmesh.Lease) bool {
	begun, end, ended := make(chan struct{}), make(chan struct{}), make(chan error)
	go func() { ended <- lease.Do(func() error { close(begun); <-end; return nil }) }()
	select {
	case <-begun:
		d.lease, d.end = lease, func() { close(end); <-ended }
		return true
	case <-ended:
		return false
	}
}
