package gateway_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// awaitUnserved waits until the gateway has counted that many calls that no instance answered.
func (r *fixture) awaitUnserved(wantUnroutable, wantAbandoned uint32) {
	r.t.Helper()
	var unroutable, abandoned uint32
	until(r.t, "the calls are counted", func() bool {
		for _, c := range r.g.FlushUnserved() {
			unroutable, abandoned = unroutable+c.GetUnroutable(), abandoned+c.GetAbandoned()
		}
		return unroutable == wantUnroutable && abandoned == wantAbandoned
	})
}

func TestUnserved_CountsRequestsToAnEmptyService(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	stopped := route("hello", 1)
	stopped.Splits = []routing.Split{}
	r.tables.publish(1, stopped)
	for _, host := range []string{"hello", "unknown", "hello"} {
		r.get(host, "/")
	}
	r.awaitUnserved(2, 0)
}

func TestUnserved_CountsRequestsThatHang(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serve("hello", 1, http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) { <-q.Context().Done() }))
	send := func() (leave func()) {
		ctx, cancel := context.WithCancel(t.Context())
		q := r.request("GET", "hello", "/", nil).WithContext(ctx)
		go func() {
			if resp, err := r.client.Do(q); err == nil {
				resp.Body.Close()
			}
		}()
		return cancel
	}
	leaveInstance := send()
	r.awaitPermits(1)
	leaveQueue := send()
	r.awaitQueued(1)
	time.Sleep(2 * time.Second)
	r.g.UpdatePenaltiesNow() // as it does every second
	leaveQueue()             // first, or it could get the other's permit
	r.awaitUnserved(0, 1)
	leaveInstance()
	r.awaitUnserved(0, 1)
	r.awaitSummarizedFailure("abandoned")
}
