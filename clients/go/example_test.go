package slotmesh_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	slotmesh "github.com/slotmesh/slotmesh/clients/go"
)

func Example() {
	agent := startAgent()
	defer agent.Close()

	// In a pod, SLOTMESH_URL and POD_UID say the same, and Config{} is enough.
	mesh, err := slotmesh.New(context.Background(), slotmesh.Config{URL: agent.URL, Me: "sessions-0"})
	if err != nil {
		log.Fatal(err)
	}
	defer mesh.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := mesh.Wait(ctx); err != nil {
		log.Fatal(err)
	}

	for _, key := range []string{"user:7", "user:42"} {
		if hold, ok := mesh.Hold(key); ok {
			fmt.Println(key, "is mine, with token", hold.Token)
			// Work on it. Then, before the result counts:
			fmt.Println("still mine:", hold.Valid())
		} else if address, ok := mesh.Owner(key); ok {
			fmt.Println(key, "belongs to", address)
		}
	}
	// Output:
	// user:7 is mine, with token 5
	// still mine: true
	// user:42 belongs to 10.0.0.2:8080
}

// startAgent fakes the agents of a cluster.
func startAgent() *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		fmt.Fprintln(response, `{"type": "MODIFIED", "object": {"cluster": "09090909", "cell": "sessions-bcdfg", "epoch": 7,`+
			`"owners": [{"name": "sessions-0", "address": "10.0.0.1:8080", "slots": "0-8191"},`+
			`{"name": "sessions-1", "address": "10.0.0.2:8080", "slots": "8192-16383"}],`+
			`"tokens": [{"slots": "0-16383", "token": 5}]}}`)
		response.(http.Flusher).Flush()
		<-request.Context().Done()
	}))
}
