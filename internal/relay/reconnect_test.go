package relay_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// region is a control plane, relays and subscribers of service "a", in virtual time.
type region struct {
	net     *testNetwork
	control *controlPlane
	relays  []*testRelay
	clients []*testClient
}

func newRegion(t *testing.T, floor, relays, clients int) *region {
	r := &region{net: &testNetwork{listeners: map[string]*bufconn.Listener{}, floor: floor}}
	r.control = r.net.startControlPlane(t, "control", first)
	r.control.Views.Publish(newView(first, "a", 1, 2), viewdiff.Adds)
	for i := range relays {
		r.relays = append(r.relays, r.net.startRelay(t, fmt.Sprint("relay-", i), t.TempDir(), "control"))
	}
	time.Sleep(time.Second)
	for range clients {
		r.addClient(t)
	}
	for r.stale(first, 1) > 0 {
		time.Sleep(time.Second)
	}
	time.Sleep(11 * time.Second) // empty the admission window
	return r
}

func (r *region) addClient(t *testing.T) {
	c := r.net.startClient(t, fmt.Sprint("c", len(r.clients)), "/dev/null/no-cache", viewclient.RelaysFirst, "control")
	c.SetSubscriptions([]string{"a"})
	r.clients = append(r.clients, c)
}

func (r *region) restartRelay(t *testing.T) {
	old := r.relays[0]
	old.stop()
	r.relays[0] = r.net.startRelay(t, old.address, old.dir, "control")
	synctest.Wait()
}

// crashClient subscribes at a server and drops the connection without closing the stream.
func (r *region) crashClient(t *testing.T, address string) {
	conn, err := grpc.NewClient("passthrough:///"+address, r.net.dial("caller", "x")...)
	if err != nil {
		t.Fatal(err)
	}
	openStreamOn(t.Context(), t, conn, "x", nil).addCached(newView(first, "a", 1, 2))
	time.Sleep(time.Second)
	conn.Close()
	time.Sleep(time.Second)
}

func (r *region) stale(e view.Epoch, counter uint64) int {
	return len(slices.DeleteFunc(slices.Clone(r.clients), func(c *testClient) bool { return c.hasVersion("a", e, counter) }))
}

// withdraw removes an instance from the view and returns how long its stop has to wait. It fails
// the test if the stop is allowed while a client is stale, or is delayed after none is.
func (r *region) withdraw(t *testing.T, e view.Epoch) time.Duration {
	t.Helper()
	r.control.Views.Publish(newView(e, "a", 2, 1), viewdiff.Withdraws)
	startTime, lastStale := time.Now(), time.Now()
	for !r.control.Acks.StaleCallers("a", []string{"a0001"}).Empty() {
		if r.stale(e, 2) > 0 {
			lastStale = time.Now()
		}
		time.Sleep(100 * time.Millisecond)
	}
	if n := r.stale(e, 2); n > 0 {
		t.Errorf("the stop is allowed after %s with %d stale clients", time.Since(startTime), n)
	}
	if delay := time.Since(lastStale); delay > time.Second {
		t.Errorf("the stop was delayed by %s after the last client was updated", delay)
	}
	return time.Since(startTime)
}

func TestReconnect_300ClientsReturnWithin15Seconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRegion(t, 0, 2, 300)
		r.restartRelay(t)
		if took := r.withdraw(t, first); took > 15*time.Second {
			t.Errorf("reconnecting took %s", took)
		}
	})
}

func TestReconnect_ClientsOfDeadRelayCountAsStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRegion(t, 15, 2, 60)
		r.restartRelay(t)
		for range 2 { // new clients must not be mistaken for the missing ones
			r.addClient(t)
		}
		r.withdraw(t, first)
		report, _ := r.control.Acks.Propagation("a")
		if p := report.Objectives[0]; !p.Missed() || p.Total < 60 {
			t.Errorf("%d of %d acknowledgements were in time, want a missed objective over all clients", p.InTime, p.Total)
		}
	})
}

func TestReconnect_ClosedClientDoesNotDelayStops(t *testing.T) {
	for relays := range 2 {
		synctest.Test(t, func(t *testing.T) {
			r := newRegion(t, 0, relays, 3)
			r.clients[0].stop()
			r.clients = r.clients[1:]
			r.withdraw(t, first)
		})
	}
}

func TestReconnect_NewLeaderWaitsForPreviousSubscribers(t *testing.T) {
	for relays := range 2 {
		synctest.Test(t, func(t *testing.T) {
			r := newRegion(t, 10, relays, 40)
			population, sessions := r.control.Admission.EstimateSubscribers(), r.control.Acks.SessionCounts()
			r.control.stop()
			r.control = r.net.startControlPlane(t, "control", second)
			r.control.Admission.Restore(population, sessions)
			if p := r.control.Acks.StaleCallers("other", []string{"x"}); !p.Empty() {
				t.Errorf("a service without subscribers waits for %s", p.Text())
			}
			r.withdraw(t, second)
		})
	}
}

func TestReconnect_CrashedClientCountsUntilItsDeadline(t *testing.T) {
	for relays, address := range []string{"control", "relay-0"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRegion(t, 0, relays, 1)
			r.crashClient(t, address)
			r.control.Views.Publish(newView(first, "a", 2, 1), viewdiff.Withdraws)
			for _, want := range []int{1, 0} {
				time.Sleep(10 * time.Second)
				missed := r.control.Acks.SlowPropagationByService()
				report, _ := r.control.Acks.Propagation("a")
				p := r.control.Acks.StaleCallers("a", []string{"a0001"})
				if report.Disconnected != want || p.Callers != want || len(missed) != want {
					t.Errorf("at %s: %d disconnected, %d awaited, alerts %q; want %d of each",
						address, report.Disconnected, p.Callers, missed, want)
				}
			}
		})
	}
}

// A frozen client misses the deadline, then loses its connection, and then is no longer awaited.
func TestReconnect_FrozenClientStaysLate(t *testing.T) {
	for relays, address := range []string{"control", "relay-0"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRegion(t, 0, relays, 1)
			conn, err := grpc.NewClient("passthrough:///"+address, r.net.dial("caller", "x")...)
			if err != nil {
				t.Fatal(err)
			}
			openStreamOn(t.Context(), t, conn, "x", nil).addCached(newView(first, "a", 1, 2))
			time.Sleep(2 * time.Second)
			r.control.Views.Publish(newView(first, "a", 2, 1), viewdiff.Withdraws)
			time.Sleep(6 * time.Second)
			conn.Close()
			for elapsed := range 300 {
				if r.control.Acks.SlowPropagationByService()["a"] == "" {
					t.Fatalf("at %s: no alert %ds after the connection was lost", address, elapsed)
				}
				time.Sleep(time.Second)
			}
		})
	}
}

func TestReconnect_FinishedWaveDoesNotProlongLaterDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRegion(t, 15, 2, 60)
		r.relays[0].stop()
		r.withdraw(t, first)
		r.control.Acks.SlowPropagationByService() // called by every discovery tick
		r.crashClient(t, "control")
		if report, _ := r.control.Acks.Propagation("a"); report.Disconnected != 1 || report.ExpectedWithin > 30*time.Second {
			t.Errorf("%d clients are awaited for %s, want 1 for at most 30s", report.Disconnected, report.ExpectedWithin)
		}
	})
}

// New subscribers are admitted first, which defers the others beyond the leader's estimate.
func TestReconnect_DeferredClientsCountUntilAdmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRegion(t, 10, 0, 12)
		population, sessions := r.control.Admission.EstimateSubscribers(), r.control.Acks.SessionCounts()
		r.control.stop()
		r.control = r.net.startControlPlane(t, "control", second)
		r.control.Admission.Restore(population, sessions)
		for i := range 60 {
			r.net.startClient(t, fmt.Sprint("new", i), "/dev/null/no-cache", viewclient.RelaysFirst, "control").SetSubscriptions([]string{"b"})
		}
		r.withdraw(t, second)
	})
}

func TestReconnect_OverdueClientCountsAgainWhileAdmissionIsDeferred(t *testing.T) {
	for relays, address := range []string{"control", "relay-0"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRegion(t, 1, relays, 0)
			r.crashClient(t, address)
			r.control.Views.Publish(newView(first, "a", 2, 1), viewdiff.Withdraws)
			expect := func(after time.Duration, want int) {
				t.Helper()
				time.Sleep(after)
				r.control.Acks.SlowPropagationByService() // called by every discovery tick
				if got := r.control.Acks.StaleCallers("a", []string{"a0001"}).Callers; got != want {
					t.Errorf("at %s: %d clients are awaited, want %d", address, got, want)
				}
			}
			expect(time.Second, 1)
			expect(time.Minute, 0)
			r.addClient(t) // fills the admission window, but moves to a relay only after a random delay
			for s := r.clients[0].Status(); !s.Connected || s.Server != address; s = r.clients[0].Status() {
				time.Sleep(100 * time.Millisecond)
			}
			conn, err := grpc.NewClient("passthrough:///"+address, r.net.dial("caller", "x")...)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			stream, err := pb.NewSubscriptionServiceClient(conn).Subscribe(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			hello := &pb.SubscribeRequest_Hello{Hello: &pb.SubscribeHello{Name: "x"}}
			if err := stream.Send(&pb.SubscribeRequest{Message: hello}); err != nil {
				t.Fatal(err)
			}
			expect(5*time.Second, 1)
			expect(time.Minute, 0)
		})
	}
}
