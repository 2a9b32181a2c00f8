package service_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRouters_SyncStateComparesIncarnationAndCounter(t *testing.T) {
	s := servicetest.SteadySnapshot()
	w := servicetest.HealthyCluster(s)
	published := s.Routes.Version
	for serving, want := range map[view.Version]routing.SyncState{
		{}:                                    routing.SyncBehind,
		servicetest.VersionAt(1, published-1): routing.SyncBehind,
		servicetest.VersionAt(1, published):   routing.SyncCurrent,
		{Incarnation: "other", Epoch: 1, Counter: published}:     routing.SyncBehind,
		{Incarnation: "other", Epoch: 1, Counter: published + 1}: routing.SyncBehind,
	} {
		w.Gateways[0].State.Serving = serving
		if got := s.Routing().Routers(w, routing.Subscriptions{})[0].State; got != want {
			t.Errorf("serving %v: state = %v, want %v", serving, got, want)
		}
	}
}

func TestRouters_ReportsGatewayAndClientStatus(t *testing.T) {
	plan := func(revision string) routing.Route {
		return routing.Route{Service: "s", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
	}
	at := func(counter uint64) view.Version { return view.Version{Incarnation: "i", Epoch: 1, Counter: counter} }
	s := &service.Snapshot{Service: "s", Routes: service.Doc[service.Routes]{Version: 20, Value: service.Routes{
		Service: "s", Current: plan("s-00002"), Earlier: []service.PublishedRoute{{Sequence: 10, Route: plan("s-00001")}},
	}}}
	serves := func(serves, persisted uint64, sinceLastSeen time.Duration) *routing.GatewayState {
		return &routing.GatewayState{Connected: sinceLastSeen == 0, Serving: at(serves), Persisted: at(persisted), SinceLastSeen: sinceLastSeen}
	}
	w := &service.ClusterState{
		Observer: service.ReportsOnly{}, Incarnation: "i", Sequence: 30, Gateways: []service.KnownGateway{
			{Gateway: service.Gateway{Name: "g1"}, State: serves(20, 20, 0)},
			{Gateway: service.Gateway{Name: "g2"}, State: serves(20, 10, 0)},
			{Gateway: service.Gateway{Name: "g3"}, State: serves(10, 10, time.Minute), SinceLastSeen: time.Minute},
			{Gateway: service.Gateway{Name: "g4"}, State: &routing.GatewayState{Connected: true, Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 9}, Persisted: at(20)}},
		},
	}
	h := routing.Subscriptions{Subscribers: []routing.Subscription{
		{Role: "gateway", Name: "g1", Connected: true, Version: at(7), Current: true},
		{Role: "service", Name: "web", Connected: true, Version: at(6), Behind: 5 * time.Second},
		{Role: "service", Name: "late", Connected: true, Version: at(5), Behind: time.Minute},
		{Role: "caller", Name: "new", Connected: true, Behind: time.Second},
		{Role: "caller", Name: "left", Version: at(7), SinceLastSeen: 5 * time.Second, ExpectedWithin: 10 * time.Second},
		{Role: "caller", Name: "gone", Version: at(7), SinceLastSeen: time.Minute},
		{Role: "caller", Name: "own", Via: "r1", Connected: true, Version: at(7), Current: true, NackReason: "no instances"},
		{Role: "caller", Name: "job", Via: "r1", Connected: true, Version: at(7), Current: true},
	}}
	const settled = "it applies and saves route version 20 or later, or is retired"
	want := []routing.Router{
		{Role: "gateway", Name: "g1", Serving: at(20), Persisted: at(20), View: at(7), Connected: true, State: routing.SyncCurrent, StatusText: "current"},
		{Role: "gateway", Name: "g2", Serving: at(20), Persisted: at(10), Connected: true, State: routing.SyncCurrent, StatusText: "current", StaleRevisions: []string{"s-00001"}, WaitCondition: settled},
		{Role: "gateway", Name: "g3", Serving: at(10), Persisted: at(10), SinceLastSeen: time.Minute, State: routing.SyncDisconnected, StatusText: "unreachable", StaleRevisions: []string{"s-00001"}, WaitCondition: settled},
		{
			Role: "gateway", Name: "g4", Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 9}, Persisted: at(20), Connected: true,
			State: routing.SyncBehind, StatusText: "serves routes from a previous control-plane database", StaleRevisions: []string{"anything"}, RoutesUnknown: true, WaitCondition: "it applies and saves the current routes, or is retired",
		},
		{Role: "service", Name: "web", View: at(6), Connected: true, State: routing.SyncBehind, StatusText: "behind", WaitCondition: "it acknowledges the newest endpoints, or 10s have passed"},
		{Role: "service", Name: "late", View: at(5), Connected: true, State: routing.SyncBehind, StatusText: "behind; rollouts no longer wait for it"},
		{Role: "caller", Name: "new", Connected: true, State: routing.SyncBehind, StatusText: "no endpoints acknowledged yet", WaitCondition: "it acknowledges the newest endpoints, or 14s have passed"},
		{Role: "caller", Name: "left", View: at(7), SinceLastSeen: 5 * time.Second, State: routing.SyncDisconnected, StatusText: "disconnected", WaitCondition: "it reconnects, or 10s have passed"},
		{Role: "caller", Name: "gone", View: at(7), SinceLastSeen: time.Minute, State: routing.SyncDisconnected, StatusText: "disconnected; rollouts no longer wait for it"},
		{Role: "caller", Name: "own", Via: "r1", View: at(7), Connected: true, State: routing.SyncRejected, StatusText: "endpoint update not fully applied: no instances"},
		{Role: "caller", Name: "job", Via: "r1", View: at(7), Connected: true, State: routing.SyncCurrent, StatusText: "current"},
	}
	if d := cmp.Diff(want, s.Routing().Routers(w, h)); d != "" {
		t.Error(d)
	}
	// The gateways listed as stale are the ones that block stopping the first revision.
	reason, reached := s.Routing().Reachability(w).MayRouteToRevision("s-00001")
	if !reached || reason != "gateway g4 has routes that are not in the store" {
		t.Errorf("reason = %q, want g4's unknown routes", reason)
	}
	w.Gateways = w.Gateways[:3]
	if reason, reached := s.Routing().Reachability(w).MayRouteToRevision("s-00001"); !reached || reason != "gateway g2 may still route to it" {
		t.Errorf("reason = %q, want g2's stale routes", reason)
	}
	w.Gateways = w.Gateways[:1]
	if reason, reached := s.Routing().Reachability(w).MayRouteToRevision("s-00001"); reached {
		t.Errorf("the revision is still reachable: %q", reason)
	}
}
