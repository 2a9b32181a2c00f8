package gateway_test

import (
	"io"
	"net/http"
	"testing"
	"time"
)

func TestHold_WithoutLeaderUsesTheRunningRevision(t *testing.T) {
	t.Parallel()
	t.Run("gateway", func(t *testing.T) {
		testHoldWithoutLeader(t, func(r *fixture, _ *fakeHost) { r.tables.lost.Store(true) })
	})
	t.Run("host", func(t *testing.T) {
		testHoldWithoutLeader(t, func(_ *fixture, h *fakeHost) { h.loseLeader() })
	})
}

func testHoldWithoutLeader(t *testing.T, loseLeader func(*fixture, *fakeHost)) {
	r := newFixture(t)
	host := r.host("h1")
	offer := func(n int) {
		rev := revision("hello", n)
		address := r.backend(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, rev) }))
		host.offer(instance{ID: rev + "-a", Service: "hello", Revision: rev, Address: address}, 1)
	}
	wantServedBy := func(n int, whileQueued func()) {
		t.Helper()
		q, answer := r.request("GET", "hello.localhost", "/", nil), make(chan string, 1)
		go func() {
			var body []byte
			if resp, err := r.client.Do(q); err == nil {
				body, _ = io.ReadAll(resp.Body)
				resp.Body.Close()
			}
			answer <- string(body)
		}()
		r.awaitQueued(1)
		whileQueued()
		if got := <-answer; got != revision("hello", n) {
			t.Fatalf("response = %q, want one from revision %d", got, n)
		}
	}
	held := route("hello", 3)
	held.Splits[0].Hold, held.Splits[0].Allowed = true, []string{revision("hello", 3), revision("hello", 2)}
	r.tables.publish(1, held)
	offer(1) // is not part of the handover
	offer(2)
	host.synced()
	wantServedBy(2, func() { loseLeader(r, host) })

	host.terminating(revision("hello", 2) + "-a")
	host.barrier()
	wantServedBy(3, func() { offer(3) })
}

func TestHold_StaysReleasedWhileTheHostIsDisconnected(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	host := r.host("h1")
	held := route("hello", 1)
	held.Splits[0].Hold, held.Splits[0].Allowed = true, []string{revision("hello", 1)}
	r.tables.publish(1, held)
	address := r.backend(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	host.offer(instance{ID: "a", Service: "hello", Revision: revision("hello", 1), Address: address}, 1)
	host.synced()
	host.loseLeader()
	for i := range 50 { // outlasts several updates of the holds
		if resp, body := r.get("hello.localhost", "/"); resp.StatusCode != http.StatusOK {
			t.Fatalf("response %d = %d %q", i, resp.StatusCode, body)
		}
		if i == 0 {
			host.hangUp()
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func TestRejectStalled_SparesRequestsThatWaitForABusyInstance(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	host := r.host("h1")
	held := route("held", 1)
	held.Splits[0].Hold = true
	r.tables.publish(1, held, route("busy", 1))
	entered, release := make(chan struct{}, 2), make(chan struct{})
	address := r.backend(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		entered <- struct{}{}
		<-release
	}))
	host.offer(instance{ID: "a", Service: "busy", Revision: revision("busy", 1), Address: address}, 1)
	host.synced()
	get := func(name string) <-chan int {
		q, status := r.request("GET", name+".localhost", "/", nil), make(chan int, 1)
		go func() {
			resp, err := r.client.Do(q)
			if err != nil {
				status <- 0
				return
			}
			resp.Body.Close()
			status <- resp.StatusCode
		}()
		return status
	}
	first := get("busy")
	<-entered
	stalled, second := get("held"), get("busy")
	r.awaitQueued(2)
	r.g.RejectStalled()
	if before, after := <-stalled, <-get("held"); before != http.StatusServiceUnavailable || after != before {
		t.Errorf("held requests got %d and %d, want 503", before, after)
	}
	close(release)
	if a, b := <-first, <-second; a != http.StatusOK || b != a {
		t.Errorf("requests for the busy instance got %d and %d, want 200", a, b)
	}
}
