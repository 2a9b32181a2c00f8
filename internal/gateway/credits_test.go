package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// concurrencyTracker is a backend that records its peak number of concurrent requests.
type concurrencyTracker struct {
	active, peak, served atomic.Int32
}

func (l *concurrencyTracker) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	n := l.active.Add(1)
	defer l.active.Add(-1)
	for m := l.peak.Load(); n > m && !l.peak.CompareAndSwap(m, n); m = l.peak.Load() {
	}
	io.Copy(io.Discard, q.Body)
	l.served.Add(1)
	fmt.Fprint(w, "ok")
}

// The host moves a single credit between instances under load. No instance may receive concurrent
// requests, and no request may fail.
func TestCredits_ConcurrencyLimitIsNeverExceeded(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	r.tables.publish(1, route("hello", 1))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	var served atomic.Int32
	for range 16 {
		wg.Go(func() {
			for ctx.Err() == nil {
				if got := <-r.doAsync(t.Context(), r.request("GET", "hello.localhost", "/", nil)); got != "200 ok" {
					t.Errorf("response = %q", got)
					return
				}
				served.Add(1)
			}
		})
	}
	var all []*concurrencyTracker
	for i := range 10 {
		l := &concurrencyTracker{}
		all = append(all, l)
		id := fmt.Sprintf("i%d", i)
		in := instance{ID: id, Service: "hello", Revision: "hello-00001", Address: r.backend(l)}
		h.offer(in, 1)
		for range 5 {
			until(t, "the instance serves requests", func() bool { return l.served.Load() > 3 })
			l.served.Store(0)
			h.recall(id, 1)
			h.await("the recalled credit", func() bool { return h.returned[id] == h.granted[id] })
			h.offer(in, 1)
		}
		h.terminating(id)
		h.await("the withdrawal", func() bool { return h.withdrawn[id] && h.returned[id] == h.granted[id] })
		h.exited(id)
		h.await("the exit acknowledgment", func() bool { return h.exitAcked[id] })
	}
	l := &concurrencyTracker{}
	h.offer(instance{ID: "last", Service: "hello", Revision: "hello-00001", Address: r.backend(l)}, 1)
	cancel()
	wg.Wait()
	for i, l := range append(all, l) {
		if l.peak.Load() > 1 {
			t.Errorf("instance %d saw %d requests at once", i, l.peak.Load())
		}
	}
	r.awaitPermits(0)
}

func TestCreditStream_DisconnectKeepsInstances(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	h := r.serve("hello", 3, g)
	flying := r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/", nil))
	<-g.in
	h.hangUp()
	second := r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/", nil))
	<-g.in
	close(g.open)
	if a, b := <-flying, <-second; a != "200 ok" || b != "200 ok" {
		t.Errorf("response = %q and %q", a, b)
	}
	again := r.host("h1")
	if again.session != "s1" || again.balances["hello-a"] != 3 {
		t.Errorf("session %s: balances = %v, want 3 for hello-a", again.session, again.balances)
	}
}

func TestCreditStream_ResyncRemovesMissingInstances(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	g := newGate()
	h := r.serve("hello", 2, g)
	post := r.doAsync(t.Context(), r.request("POST", "hello.localhost", "/", nil))
	<-g.in
	h.hangUp()
	again := r.host("h1")
	again.offer(instance{ID: "hello-b", Service: "hello", Revision: "hello-00001", Address: r.backend(respondWith("b"))}, 1)
	again.synced()
	again.await("the exit acknowledgment", func() bool { return again.exitAcked["hello-a"] })
	if got := <-post; got[:3] != "502" {
		t.Errorf("in-flight response = %q, want 502", got)
	}
	if _, body := r.get("hello.localhost", "/"); body != "b" {
		t.Errorf("response = %q", body)
	}
}

func TestCreditStream_NewStreamReplacesOld(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.serve("hello", 1, respondWith("ok"))
	r.host("h1")
	<-h.done
	if code := status.Code(h.err); code != codes.Aborted {
		t.Errorf("old stream error = %v, want Aborted", h.err)
	}
	if resp, _ := r.get("hello.localhost", "/"); resp.StatusCode != 200 {
		t.Errorf("response = %d", resp.StatusCode)
	}
}

func TestCreditStream_DeniesOtherHostName(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) {
		c.PeerName = func(context.Context) (string, error) { return "h2", nil }
	})
	if err := r.tryHost("h1"); status.Code(err) != codes.PermissionDenied {
		t.Errorf("h2 as h1: %v", err)
	}
	if err := r.tryHost("h2"); err != nil {
		t.Errorf("h2 as itself: %v", err)
	}
	r2 := newFixture(t, func(c *gateway.Config) {
		c.PeerName = func(context.Context) (string, error) { return "", errors.New("no certificate") }
	})
	if err := r2.tryHost("h1"); status.Code(err) != codes.Unauthenticated {
		t.Errorf("anonymous peer as h1: %v", err)
	}
}

// While route tables change, every request succeeds on a revision allowed by the table that
// dispatched it.
func TestRouting_UsesOnlyAllowedRevisions(t *testing.T) {
	t.Parallel()
	for _, shared := range []bool{false, true} {
		t.Run(fmt.Sprintf("shared=%v", shared), func(t *testing.T) {
			r := newFixture(t)
			h := r.host("h1")
			group := func(rev string) string {
				if shared {
					return "shared"
				}
				return rev
			}
			var mu sync.Mutex
			allowed := map[string][]string{} // revisions, keyed by table version
			publish := func(n uint64, revs ...string) {
				ro := routing.Route{Service: "hello"}
				for i, rev := range revs {
					p := 100 / len(revs)
					if i > 0 {
						p = 100 - p
					}
					ro.Splits = append(ro.Splits, routing.Split{Revision: rev, Percent: p, Group: group(rev), Allowed: []string{rev}})
				}
				mu.Lock()
				allowed[fmt.Sprintf("7f/1/%d", n)] = revs
				mu.Unlock()
				r.tables.publish(n, ro)
			}
			revs := []string{"hello-00001", "hello-00002", "hello-00003"}
			for _, rev := range revs {
				h.offer(instance{ID: rev + "-a", Service: "hello", Revision: rev, Group: group(rev), Address: r.backend(respondWith(rev))}, 3)
			}
			publish(1, revs[0])
			h.barrier()
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			var count atomic.Int32
			for range 12 {
				wg.Go(func() {
					for ctx.Err() == nil {
						resp, body := r.get("hello.localhost", "/")
						rev, table := resp.Header.Get("Fairlead-Revision"), resp.Header.Get("Fairlead-Table")
						mu.Lock()
						ok := slices.Contains(allowed[table], rev)
						mu.Unlock()
						if resp.StatusCode != 200 || body != rev || !ok {
							t.Errorf("response = %d %q by %s under %s", resp.StatusCode, body, rev, table)
							return
						}
						count.Add(1)
					}
				})
			}
			rng := rand.New(rand.NewPCG(1, 2))
			for n := uint64(2); n < 150; n++ {
				if want := count.Load() + 5; true {
					until(t, "more requests complete", func() bool { return count.Load() >= want })
				}
				if i := rng.IntN(3); shared || i == 2 {
					publish(n, revs[i])
				} else {
					publish(n, revs[i], revs[i+1])
				}
			}
			cancel()
			wg.Wait()
		})
	}
}

func TestRouting_NewTableAppliesImmediately(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.host("h1")
	for i := range 2 {
		rev := revision("hello", i+1)
		h.offer(instance{ID: rev + "-a", Service: "hello", Revision: rev, Address: r.backend(respondWith(rev))}, 100)
	}
	r.tables.publish(1, route("hello", 1))
	h.barrier()
	for n := uint64(2); n < 200; n++ {
		r.tables.publish(n, route("hello", 1+int(n%2)))
		resp, body := r.get("hello.localhost", "/")
		if got, want := resp.Header.Get("Fairlead-Table"), fmt.Sprintf("7f/1/%d", n); got != want || body != revision("hello", 1+int(n%2)) {
			t.Fatalf("response = %q under %s, want %s", body, got, want)
		}
	}
}
