package service

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/view"
)

func TestTheTableOfWhoMayRouteSaysOfEachByWhatAndUntilWhen(t *testing.T) {
	plan := func(revision string) routetable.Route {
		return routetable.Route{Service: "s", Splits: []routetable.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
	}
	at := func(counter uint64) view.Version { return view.Version{Incarnation: "i", Epoch: 1, Counter: counter} }
	s := &Snapshot{Service: "s", Routes: Doc[Routes]{Version: 20, Value: Routes{
		Service: "s", Plan: plan("s-00002"), Earlier: []PublishedPlan{{Sequence: 10, Plan: plan("s-00001")}},
	}}}
	serves := func(serves, persisted uint64, silent time.Duration) *routing.GatewayState {
		return &routing.GatewayState{Connected: silent == 0, Serving: at(serves), Persisted: at(persisted), SinceLastSeen: silent}
	}
	w := &World{Incarnation: "i", Sequence: 30, Gateways: []KnownGateway{
		{Gateway: Gateway{Name: "g1"}, State: serves(20, 20, 0)},
		{Gateway: Gateway{Name: "g2"}, State: serves(20, 10, 0)},
		{Gateway: Gateway{Name: "g3"}, State: serves(10, 10, time.Minute), SinceLastSeen: time.Minute},
		{Gateway: Gateway{Name: "g4"}, State: &routing.GatewayState{Connected: true, Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 9}, Persisted: at(20)}},
	}}
	h := routing.Subscriptions{Rows: []routing.Subscription{
		{Role: "gateway", Name: "g1", Connected: true, Version: at(7), Current: true},
		{Role: "service", Name: "web", Connected: true, Version: at(6), Behind: 5 * time.Second},
		{Role: "service", Name: "late", Connected: true, Version: at(5), Behind: time.Minute},
		{Role: "caller", Name: "new", Connected: true, Behind: time.Second},
		{Role: "caller", Name: "left", Version: at(7), SinceLastSeen: 5 * time.Second, ExpectedWithin: 10 * time.Second},
		{Role: "caller", Name: "gone", Version: at(7), SinceLastSeen: time.Minute},
		{Role: "caller", Name: "own", Via: "r1", Connected: true, Version: at(7), Current: true, NackReason: "it names no instance"},
		{Role: "caller", Name: "job", Via: "r1", Connected: true, Version: at(7), Current: true},
	}}
	const settled = "it acknowledges table 20 or later, served and on its disk, or is retired"
	want := []routing.Router{
		{Role: "gateway", Name: "g1", Serving: at(20), Persisted: at(20), View: at(7), Connected: true, State: routing.SyncCurrent, StatusText: "current"},
		{Role: "gateway", Name: "g2", Serving: at(20), Persisted: at(10), Connected: true, State: routing.SyncCurrent, StatusText: "current", MayRoute: []string{"s-00001"}, StaleUntil: settled},
		{Role: "gateway", Name: "g3", Serving: at(10), Persisted: at(10), SinceLastSeen: time.Minute, State: routing.SyncDisconnected, StatusText: "behind", MayRoute: []string{"s-00001"}, StaleUntil: settled},
		{
			Role: "gateway", Name: "g4", Serving: view.Version{Incarnation: "other", Epoch: 1, Counter: 9}, Persisted: at(20), Connected: true,
			State: routing.SyncBehind, StatusText: "has not acknowledged the routes yet", MayRoute: []string{"anything"}, StaleUntil: "it serves and keeps a table of this store, or is retired",
		},
		{Role: "service", Name: "web", View: at(6), Connected: true, State: routing.SyncBehind, StatusText: "behind", StaleUntil: "it acknowledges the newest view, or 10s have passed"},
		{Role: "service", Name: "late", View: at(5), Connected: true, State: routing.SyncBehind, StatusText: "behind, and nobody waits for it any more"},
		{Role: "caller", Name: "new", Connected: true, State: routing.SyncBehind, StatusText: "has acknowledged no view yet", StaleUntil: "it acknowledges the newest view, or 14s have passed"},
		{Role: "caller", Name: "left", View: at(7), SinceLastSeen: 5 * time.Second, State: routing.SyncDisconnected, StatusText: "left", StaleUntil: "it is back, or 10s have passed"},
		{Role: "caller", Name: "gone", View: at(7), SinceLastSeen: time.Minute, State: routing.SyncDisconnected, StatusText: "left, and nobody waits for it"},
		{Role: "caller", Name: "own", Via: "r1", View: at(7), Connected: true, State: routing.SyncRejected, StatusText: "picks otherwise: it names no instance"},
		{Role: "caller", Name: "job", Via: "r1", View: at(7), Connected: true, State: routing.SyncCurrent, StatusText: "current"},
	}
	if d := cmp.Diff(want, s.Routers(w, h)); d != "" {
		t.Error(d)
	}
	// Whom the table names is whom the stop of the first revision waits for.
	reason, reached := s.Reachability(w).Revision("s-00001")
	if !reached || reason != "gateway g4 holds routes that this store does not know" {
		t.Errorf("a stop waits for %q", reason)
	}
	w.Gateways = w.Gateways[:3]
	if reason, reached := s.Reachability(w).Revision("s-00001"); !reached || reason != "gateway g2 may still route to it" {
		t.Errorf("a stop waits for %q", reason)
	}
	w.Gateways = w.Gateways[:1]
	if reason, reached := s.Reachability(w).Revision("s-00001"); reached {
		t.Errorf("a stop waits for %q", reason)
	}
}
