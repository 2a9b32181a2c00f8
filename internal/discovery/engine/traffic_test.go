package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

func TestTraffic_LoadsAreCountedButEjectNothing(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		direct, gateway, relay := l.NewClientReceiver("agent/m/a"), l.NewClientReceiver("gateway/g"), l.NewRelayReceiver()
		load := outcome.Load{Service: "s", Revision: "s-00001", Failed: 100, InFlight: 3}
		for n := range uint64(2 * trafficWindowTicks) {
			for range 2 { // the second batch is a duplicate
				direct.submit(n+1, nil, load)
				relay.submit(n+1, "s", outcome.ServiceReport{Reports: 1, Loads: []outcome.Load{load}})
			}
			gateway.submit(n+1, []outcome.Observation{{Instance: "i1", OK: 10, Timing: &outcome.Timing{BusyMicros: 500_000, ClientErrors: 4}}})
			time.Sleep(time.Second)
		}
		synctest.Wait()
		want := []RevisionTraffic{{Revision: "s-00001", Requests: 210, RecentRequests: 210, Errors: 200, ClientErrors: 4, InFlight: 6.5, UnattributedRequests: 200, UnattributedErrors: 200}}
		if d := cmp.Diff(want, l.Traffic("s")); d != "" {
			t.Errorf("traffic (-want +got): %s", d)
		}
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		time.Sleep(2 * trafficWindowTicks * time.Second)
		l.inspect("s", func(x *shard) {
			if left := x.services["s"].traffic; len(left) > 0 {
				t.Errorf("idle revisions are still tracked: %v", left)
			}
		})
	})
}

func TestTraffic_DiscardsBadLoads(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"agent/m/a"}
		r.setPolicy(p)
		time.Sleep(3 * time.Second)
		good := outcome.Load{Service: "s", Revision: "s-00001", OK: 1}
		l.NewClientReceiver("agent/m/b").submit(1, nil, good)
		l.NewClientReceiver("agent/m/a").submit(1, nil,
			outcome.Load{Service: "other", Revision: "s-00001", OK: 1},
			outcome.Load{Service: "s", Revision: "s-00009", OK: 1},
			outcome.Load{Service: "s", Revision: "s-00001", InFlight: outcome.MaxCount + 1})
		l.NewClientReceiver("agent/m/a").submit(1, nil, make([]outcome.Load, outcome.MaxBatchInstances+1)...)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if got := append(l.Traffic("s"), l.Traffic("other")...); len(got) > 0 {
			t.Errorf("traffic = %v, want none", got)
		}
		got := l.currentLeaderState().counters.Discarded.Counts()
		for reason, want := range map[outcome.DiscardReason]uint64{
			outcome.NotAllowed: 1, outcome.UnknownRevision: 2, outcome.OutOfRange: 1, outcome.TooLarge: outcome.MaxBatchInstances + 1,
		} {
			if got[reason] != want {
				t.Errorf("%s: %d discarded, want %d", reason, got[reason], want)
			}
		}
	})
}

func TestRevisionTraffic_HasUnattributedErrors(t *testing.T) {
	for traffic, want := range map[RevisionTraffic]bool{
		{UnattributedRequests: 100, UnattributedErrors: 10}:    true,
		{UnattributedRequests: 0.5, UnattributedErrors: 0.5}:   true,
		{UnattributedRequests: 100, UnattributedErrors: 1}:     false,
		{UnattributedRequests: 0.04, UnattributedErrors: 0.04}: false, // a single request
		{Requests: 100, Errors: 100}:                           false,
	} {
		if got := traffic.HasUnattributedErrors(); got != want {
			t.Errorf("%+v: got %v, want %v", traffic, got, want)
		}
	}
}
