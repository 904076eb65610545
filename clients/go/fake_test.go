package slotmesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Longest wait for a condition. Only a broken client takes so long.
const waitMax = 20 * time.Second

// agents are fake agents by the address at which clients find them. The dialer leads nowhere else.
type agents struct {
	t     *testing.T
	mutex sync.Mutex
	real  map[string]string
}

// agent sends the lines that a test gives it, to whoever is connected.
type agent struct {
	t      *testing.T
	server *httptest.Server
	steps  chan step
	// The lines for watches of leases.
	leases chan step
	// If set, all that a client ever gets.
	only string
	// How long the last client stayed after that.
	stayed atomic.Int64
	// The bodies of /v1/load, and the answer to them.
	loads      chan string
	loadStatus atomic.Int32
}

type step struct {
	line string
	then string
}

func newAgents(t *testing.T) *agents { return &agents{t: t, real: map[string]string{}} }

func (a *agents) dial(ctx context.Context, network, address string) (net.Conn, error) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if real, ok := a.real[address]; ok {
		return new(net.Dialer).DialContext(ctx, network, real)
	}
	return nil, errors.New("nobody is at " + address)
}

func (a *agents) start(address string) *agent { return a.startWith(address, "") }

func (a *agents) startWith(address, only string) *agent {
	it := &agent{t: a.t, steps: make(chan step), only: only, loads: make(chan string, 100)}
	it.leases = make(chan step)
	it.loadStatus.Store(http.StatusNoContent)
	it.server = httptest.NewServer(it)
	a.t.Cleanup(it.server.Close)
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.real[address] = it.server.Listener.Addr().String()
	return it
}

func (a *agents) forget(address string) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	delete(a.real, address)
}

func (a *agent) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	steps := a.steps
	switch url := request.URL.String(); {
	case request.Method == http.MethodPost:
		body, err := io.ReadAll(request.Body)
		if err != nil {
			a.t.Errorf("half a body: %v", err)
		}
		switch url {
		case "/v1/load":
			a.loads <- string(body)
			response.WriteHeader(int(a.loadStatus.Load()))
		case "/v1/self/stopped":
			response.WriteHeader(http.StatusNoContent)
		default:
			a.t.Errorf("the client posts to %s", url)
		}
		return
	case strings.HasPrefix(url, "/v1/self?watch=true&owner=uid-1&holder="):
		steps = a.leases
	case url != "/v1/map?watch=true&cells=all&follower=true":
		a.t.Errorf("the client asks for %s", url)
	}
	if a.only != "" {
		fmt.Fprint(response, a.only)
		response.(http.Flusher).Flush()
		began := time.Now()
		<-request.Context().Done()
		a.stayed.Store(int64(time.Since(began)))
		return
	}
	for {
		select {
		case <-request.Context().Done():
			return
		case step := <-steps:
			if step.then == "refuse" {
				http.Error(response, step.line, http.StatusServiceUnavailable)
				return
			}
			if step.then == "redirect" {
				http.Redirect(response, request, step.line+request.URL.String(), http.StatusTemporaryRedirect)
				return
			}
			fmt.Fprint(response, step.line)
			response.(http.Flusher).Flush()
			switch step.then {
			case "end":
				return
			case "hang":
				<-request.Context().Done()
				return
			}
		}
	}
}

// send returns when a connected client gets the line.
func (a *agent) send(line string, then string) { a.t.Helper(); a.sendTo(a.steps, line, then) }

func (a *agent) sendTo(steps chan step, line string, then string) {
	a.t.Helper()
	select {
	case steps <- step{line, then}:
	case <-time.After(waitMax):
		a.t.Fatal("no client is connected")
	}
}

type object = map[string]any

func line(kind string, body object) string {
	bytes, err := json.Marshal(object{"type": kind, "object": body})
	if err != nil {
		panic(err)
	}
	return string(bytes) + "\n"
}

// mapOf is the map of a cell: pairs of owner and slots. Owner a has the address 10.0.0.a:8080 and the UID uid-a.
func mapOf(cell string, epoch uint64, pairs ...string) object {
	owners := []object{}
	for i := 0; i < len(pairs); i += 2 {
		name := pairs[i]
		owners = append(owners, object{
			"name": "pod-" + name, "uid": "uid-" + name, "address": "10.0.0." + name + ":8080", "slots": pairs[i+1],
		})
	}
	return object{"cluster": "first", "cell": cell, "era": 0, "epoch": epoch, "stale": false, "owners": owners}
}

func with(body object, key string, value any) object {
	body[key] = value
	return body
}

func tokens(pairs ...any) []object {
	tokens := []object{}
	for i := 0; i < len(pairs); i += 2 {
		tokens = append(tokens, object{"slots": pairs[i], "token": pairs[i+1]})
	}
	return tokens
}

func (a *agents) client(config Config) *Client {
	a.t.Helper()
	a.t.Setenv("POD_UID", "")
	config.dial = a.dial
	if config.URL == "" {
		config.URL = "http://agents:7402"
	}
	client, err := New(context.Background(), config)
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(client.Close)
	return client
}

func wait(t *testing.T, client *Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitMax)
	defer cancel()
	if err := client.Wait(ctx); err != nil {
		t.Fatal(err)
	}
}

func until(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitMax); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("this did not happen: " + what)
		}
	}
}

// untilOwner waits until the slot of "foo", 12182, has this owner; "" is nobody.
func untilOwner(t *testing.T, client *Client, name string) {
	t.Helper()
	until(t, fmt.Sprintf("foo belongs to %q", name), func() bool {
		address, ok := client.Owner("foo")
		return ok == (name != "") && (!ok || address == "10.0.0."+name+":8080")
	})
}
