package engine

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
)

func TestFailover_StatusFollowsGatewayReports(t *testing.T) {
	withFixture(t, func(r *fixture) {
		var reports atomic.Pointer[[]routing.GatewayState]
		reports.Store(new([]routing.GatewayState))
		r.gatewayStates = func() []routing.GatewayState { return *reports.Load() }
		r.addPeer()
		r.federation.Update(func(s *federation.State) {
			s.Evacuations = []federation.Evacuation{{Region: "eu"}}
			us := s.Peers["us"]
			us.UpdatedAt = time.Now()
			s.Peers = map[string]federation.Peer{"us": us}
		})
		l := r.startFailover()
		defer l.stop()
		eu := shiftback.Target{Region: "eu"}
		ledger := &shiftback.Ledger{Records: []shiftback.Record{{Target: eu}}}
		gateway := func(service string, requests, failures uint64) routing.GatewayState {
			return routing.GatewayState{Connected: true, RegionTraffic: []routing.RegionTraffic{{Service: service, Region: "us", Requests: requests, Failures: failures}}}
		}
		for _, tc := range []struct {
			name     string
			gateways []routing.GatewayState
			toPeer   string
		}{
			{"unreachable", []routing.GatewayState{gateway("", 2, 2)}, "0%"},
			{"one peer gateway is down", []routing.GatewayState{gateway("", 2, 1)}, "100%"},
			{"one local gateway is cut off", []routing.GatewayState{gateway("", 2, 2), gateway("", 2, 0)}, "50%"},
			{"refusing", []routing.GatewayState{gateway("s", 9, 9)}, "0%"},
			{"a few refusals", []routing.GatewayState{gateway("s", 99, 9)}, "100%"},
			{"old report", []routing.GatewayState{{RegionTraffic: gateway("", 2, 2).RegionTraffic}}, "100%"},
		} {
			reports.Store(&tc.gateways)
			time.Sleep(2 * time.Second)
			p, _ := l.Policy("s")
			if us := l.DescribeFailover("s", p)[1]; us.Details["share"] != tc.toPeer || us.Details["age"] == "" {
				t.Errorf("%s: %q, want %s to a disconnected peer", tc.name, us.Message, tc.toPeer)
			}
			r.wantFailoverAlert(l, "s", condition.FailoverUnavailable.Reason, tc.toPeer != "100%")
			r.wantRegions(l, "s", "[eu:100/0 us:100/100]")
			env := shiftback.Environment{Region: "eu", Federation: &federation.State{}}
			env.Services, _, _ = l.Census()
			if staying := env.Staying(ledger, eu); (len(staying) == 1) != (tc.toPeer != "100%") {
				t.Errorf("%s: staying = %v", tc.name, staying)
			}
		}
	})
}
