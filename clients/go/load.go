package slotmesh

import (
	"bytes"
	"context"
	"encoding/json"
	"math/rand"
	"net/http"
	"net/url"
	"sync"
	"time"
)

const (
	costMax     = 1e12 // Agents refuse more for a slot.
	loadTimeout = 3 * time.Second
)

// load is what keys have cost, by slot.
type load struct {
	mutex sync.Mutex
	costs map[int]float64 // Since the last batch.

	// Only the goroutine that sends batches uses this.
	failed map[int]float64 // The last batch that failed, for one more try.
}

// Record reports what a key has cost, so that the operator can balance slots by load. The unit is yours, if a busy pod
// does more than 1 a second: 1 for each request, or milliseconds of work. It never waits for the network. A cost that
// is no number from 0 to 1e12 does not count.
func (c *Client) Record(key string, cost float64) {
	if !(cost >= 0 && cost <= costMax) { // NaN is neither.
		return
	}
	slot := Slot(key)
	c.load.mutex.Lock()
	defer c.load.mutex.Unlock()
	if c.load.costs == nil {
		c.load.costs = map[int]float64{}
	}
	c.load.costs[slot] = min(c.load.costs[slot]+cost, costMax)
}

func (c *Client) sendLoad() {
	defer c.running.Done()
	for {
		// Pods that start together do not send together.
		pause := c.config.loadPause * time.Duration(80+rand.Intn(41)) / 100
		select {
		case <-c.ctx.Done():
			return
		case <-time.After(pause):
			c.sendBatch()
		}
	}
}

func (c *Client) sendBatch() {
	c.load.mutex.Lock()
	costs := c.load.costs
	c.load.costs = nil
	c.load.mutex.Unlock()
	batch := c.load.failed
	if batch == nil {
		batch = map[int]float64{}
	}
	for slot, cost := range costs {
		batch[slot] = min(batch[slot]+cost, costMax)
	}
	c.load.failed = nil
	if len(batch) == 0 {
		return
	}
	if c.postLoad(batch) != http.StatusNoContent {
		c.load.failed = costs
	}
}

// postLoad returns the status of the answer, or 0 if there is none. Err says why, because the watch has the same agent.
func (c *Client) postLoad(batch map[int]float64) int {
	ctx, cancel := context.WithTimeout(c.ctx, loadTimeout)
	defer cancel()
	return c.post(ctx, c.agent.Load().JoinPath("v1/load"), map[string]any{"slots": batch})
}

// post sends JSON. It returns the status of the answer, or 0 if there is none.
func (c *Client) post(ctx context.Context, to *url.URL, content map[string]any) int {
	body, err := json.Marshal(content)
	if err != nil {
		return 0
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, to.String(), bytes.NewReader(body))
	if err != nil {
		return 0
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := c.http.Do(request)
	if err != nil {
		return 0
	}
	response.Body.Close()
	return response.StatusCode
}
