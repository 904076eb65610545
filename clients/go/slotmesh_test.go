package slotmesh

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestFirstMap(t *testing.T) {
	agents := newAgents(t)
	client := agents.client(Config{Me: "uid-1"})
	if _, ok := client.Owner("foo"); ok || !client.Stale() {
		t.Error("the client knows an owner before the first map")
	}
	over, cancel := context.WithCancel(context.Background())
	cancel()
	if err := client.Wait(over); err == nil || !strings.Contains(err.Error(), "no map yet: context canceled: ") {
		t.Errorf("Wait says %v", err)
	}
	until(t, "the reason is reported", func() bool { return strings.Contains(client.Err().Error(), "nobody is at agents:7402") })

	agent := agents.start("agents:7402")
	agent.send(`{"error":"NotJoined"}`, "refuse")
	until(t, "the refusal is reported", func() bool { return strings.Contains(client.Err().Error(), "NotJoined") })
	agent.send("", "end")
	until(t, "the end is reported", func() bool { return strings.Contains(client.Err().Error(), "ended the watch") })
	agent.send(line("ERROR", object{"error": "ShuttingDown"}), "end")
	until(t, "its reason is reported", func() bool { return strings.Contains(client.Err().Error(), "ShuttingDown") })
	agent.send(line("MODIFIED", with(mapOf("a", 7, "1", "0-8191", "2", "8192-16383"), "new", "field")), "")
	wait(t, client)
	untilOwner(t, client, "2")
	if err := client.Err(); err != nil || client.Stale() {
		t.Error("a fresh map counts as stale: ", err)
	}
	if _, ok := client.Hold("foo"); ok {
		t.Error("another pod's key is held")
	}
	if (Hold{}).Valid() {
		t.Error("no hold is valid")
	}
	if hold, ok := client.Hold("bar"); !ok || hold.Token != 7 || !hold.Valid() {
		t.Errorf("without tokens the epoch counts, not %v", hold.Token)
	}
	agent.send(line("FUTURE", object{"cell": 5}), "")
	agent.send(line("BOOKMARK", object{"cell": "a", "epoch": 7, "stale": true}), "")
	until(t, "the map is stale", client.Stale)
	untilOwner(t, client, "2")
	hold, _ := client.Hold("bar")
	if !hold.Valid() {
		t.Error("a stale map ends a hold")
	}
	client.Close()
	if _, ok := client.Hold("bar"); ok || hold.Valid() {
		t.Error("a closed client holds a key")
	}
	if owner, ok := client.Owner("foo"); !ok || !client.Stale() {
		t.Errorf("after Close the last answer stays, as stale: %q", owner)
	}
}

func TestTwoCells(t *testing.T) {
	agents := newAgents(t)
	agent := agents.start("agents:7402")
	client := agents.client(Config{})
	directory := []object{{"cell": "b", "slots": "8192-16383"}}
	agent.send(line("MODIFIED", with(mapOf("a", 7, "1", "0-8191"), "directory", directory)), "")
	until(t, "the first cell is known", func() bool { _, ok := client.Owner("bar"); return ok })
	select {
	case <-client.ready:
		t.Error("the map is not whole yet")
	default:
	}
	over, cancel := context.WithCancel(context.Background())
	cancel()
	if err := client.Wait(over); err == nil || !strings.Contains(err.Error(), "other cells") {
		t.Errorf("Wait says %v", err)
	}
	agent.send(line("MODIFIED", mapOf("b", 5, "2", "8192-16383")), "")
	wait(t, client)
	untilOwner(t, client, "2")
}

func TestSilence(t *testing.T) {
	agents := newAgents(t)
	agents.start("mute:7402")
	mute := agents.client(Config{URL: "http://mute:7402", silenceMax: 400 * time.Millisecond})
	until(t, "the silence is reported", func() bool { return strings.Contains(mute.Err().Error(), "fell silent") })
	// This connection stays open after the first line, but nothing comes any more.
	first := agents.startWith("first:7402", line("MODIFIED", mapOf("a", 7, "1", "0-16383")))
	agents.startWith("second:7402", line("MODIFIED", mapOf("a", 8, "2", "0-16383")))
	client := agents.client(Config{URL: "http://first:7402,http://second:7402", silenceMax: 400 * time.Millisecond})
	untilOwner(t, client, "2")
	// After a line, an agent has more time than for its first.
	until(t, "the client waits for the next line", func() bool { return first.stayed.Load() > int64(300*time.Millisecond) })
}

func TestOnChangeWithoutTokens(t *testing.T) {
	agents := newAgents(t)
	agent := agents.start("agents:7402")
	changes, goOn := make(chan string), make(chan struct{})
	agents.client(Config{Me: "uid-1", OnChange: func(gained, lost []int, token uint64) {
		changes <- fmt.Sprint(gained, lost, token)
		<-goOn
	}})
	expect := func(want string) {
		t.Helper()
		select {
		case got := <-changes:
			if got != want {
				t.Errorf("OnChange got %s instead of %s", got, want)
			}
		case <-time.After(waitMax):
			t.Fatal("OnChange was not called with " + want)
		}
	}
	withTokens := func(epoch uint64, slots string, pairs ...any) string {
		return line("MODIFIED", with(mapOf("a", epoch, "1", slots), "tokens", tokens(pairs...)))
	}
	agent.send(withTokens(7, "1-3", "1-3", 5), "")
	expect("[1 2 3] [] 7")
	goOn <- struct{}{}
	agent.send(withTokens(12, "1-4", "1-3", 5, "4", 12), "")
	expect("[4] [] 12")
	goOn <- struct{}{}
}

func TestBadConfig(t *testing.T) {
	t.Setenv("SLOTMESH_URL", "")
	t.Setenv("POD_UID", "")
	for _, config := range []Config{
		{},
		{URL: "sessions-slotmesh:7402"},
		{URL: "http://"},
		{URL: "http://sessions-slotmesh:port"},
		{URL: "http://sessions-slotmesh:7402,"},
		{URL: "http://sessions-slotmesh:7402", OnChange: func(_, _ []int, _ uint64) {}},
	} {
		config.dial = newAgents(t).dial
		client, err := New(context.Background(), config)
		if err == nil {
			client.Close()
			t.Errorf("%q is accepted", config.URL)
		} else if !strings.Contains(err.Error(), "set ") {
			t.Errorf("no next step: %v", err)
		}
	}
}

func BenchmarkOwner(b *testing.B) {
	full := &table{}
	for slot := range full.slots {
		full.slots[slot].address = "10.0.0.1:8080"
	}
	client := &Client{}
	client.table.Store(full)
	b.ReportAllocs()
	for range b.N {
		if _, ok := client.Owner("user:42"); !ok {
			b.Fatal("no owner")
		}
	}
}
