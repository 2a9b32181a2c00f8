package controller

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// testCache is a storeCache to which the test applies commits directly.
type testCache struct {
	t *testing.T
	*storeCache
	at uint64
}

func (u *testCache) document(kind string, v any) store.Document {
	u.t.Helper()
	body, err := json.Marshal(v)
	if text, ok := v.(string); ok {
		body, err = []byte(text), nil
	}
	if err != nil {
		u.t.Fatal(err)
	}
	u.at++
	return store.Document{Key: store.Key{Kind: kind, Name: "hello"}, Version: u.at, Body: body}
}

func (u *testCache) commit(kind string, v any) {
	u.t.Helper()
	d := u.document(kind, v)
	u.applyCommit(store.Commit{Sequence: u.at, Changes: []store.Change{{Document: d}}})
}

// routesText describes the published routes of hello.
func (u *testCache) routesText() string {
	for _, r := range (State{cache: u.storeCache}).TakeRouteChanges(true).Routes {
		if r.Service == "hello" {
			return service.RouteText(r)
		}
	}
	return "unknown"
}

// Corrupt routes fall back to the last readable version. Without one they are unknown, not empty.
func TestMirror_CorruptRoutesAreNotEmpty(t *testing.T) {
	plan := func(revision string) routing.Route {
		return routing.Route{Service: "hello", Splits: []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}}
	}
	const corrupt = `{"service":`
	u := &testCache{t: t, storeCache: newStoreCache("")}
	u.commit(service.KindDesired.Name, service.Desired{Service: "hello", Generation: 1, Instances: 1})
	u.commit(service.KindCatalog.Name, service.Catalog{Service: "hello"})
	u.commit(service.KindRoutes.Name, service.Routes{Service: "hello", Current: plan("hello-00001")})
	u.commit(service.KindRoutes.Name, corrupt)
	if got := u.routesText(); got != "100% to hello-00001" {
		t.Errorf("routes after corruption = %s, want the last readable ones", got)
	}
	u.commit(service.KindRoutes.Name, corrupt+"{")
	if got := u.routesText(); got != "100% to hello-00001" {
		t.Errorf("routes after a second corruption = %s, want the last readable ones", got)
	}
	s := u.snapshot("hello")
	if problem, reached := s.Routing().Reachability(&service.ClusterState{Observer: service.ReportsOnly{}}).MayRouteToRevision("hello-00001"); !reached {
		t.Errorf("the routed revision is considered unreachable: %s", problem)
	}
	if got := s.Routing().CorruptRoutesMessage(); !strings.Contains(got, "routes of hello (version 5) cannot be read") || !strings.Contains(got, "100% to hello-00001") {
		t.Errorf("unexpected CorruptRoutesMessage: %s", got)
	}

	// The fallback survives a reload within the term. A new leader has none, and treats the routes as
	// unverified.
	all := []store.Document{u.document(service.KindDesired.Name, service.Desired{Service: "hello", Generation: 1, Instances: 1}), u.document(service.KindCatalog.Name, service.Catalog{Service: "hello"}), u.document(service.KindRoutes.Name, corrupt)}
	u.loadDocuments(all, u.at)
	if got := u.routesText(); got != "100% to hello-00001" {
		t.Errorf("routes after a reload = %s, want the last readable ones", got)
	}
	next := &testCache{t: t, storeCache: newStoreCache(""), at: u.at}
	next.loadDocuments(all, u.at)
	if got := next.routesText(); got != "unknown" || !next.snapshot("hello").Routing().RoutesMayBeCorrupt(&service.ClusterState{Observer: service.ReportsOnly{}}) {
		t.Errorf("routes on a new leader = %s, want unknown and unverified", got)
	}
	if got := next.snapshot("hello").Routing().CorruptRoutesMessage(); !strings.Contains(got, "cached routes") {
		t.Errorf("unexpected CorruptRoutesMessage: %s", got)
	}
	// The catalog's traffic also serves as a fallback.
	next.commit(service.KindCatalog.Name, service.Catalog{Service: "hello", Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}}})
	if got := next.routesText(); got != "100% to hello-00001" {
		t.Errorf("routes = %s, want the catalog's", got)
	}
	// A deleted record has no fallback.
	u.at++
	u.applyCommit(store.Commit{Sequence: u.at, Changes: []store.Change{{Document: store.Document{Key: store.Key{Kind: service.KindRoutes.Name, Name: "hello"}}, Deleted: true}}})
	if got := u.routesText(); got != "unknown" || u.snapshot("hello").Routing().CorruptRoutesMessage() != "" {
		t.Errorf("routes after deletion = %s, want unknown", got)
	}
}

func TestAlertSet_KeepsOneAlertForEachRoute(t *testing.T) {
	var alerts condition.Alerts
	alerts.Raise(condition.OrphanedService, "{route}", "httproute/a")
	alerts.Raise(condition.OrphanedService, "{route}", "httproute/b")
	s := &alertSet{log: slog.New(slog.DiscardHandler)}
	if s.replace(alerts...); len(s.list()) != 2 {
		t.Errorf("active alerts = %v, want both", s.list())
	}
}

func (sc *storeCache) loadDocuments(documents []store.Document, sequence uint64) {
	sc.load(sc.tables.Load().Reloaded(documents, sequence))
}

func (sc *storeCache) applyCommit(commit store.Commit) {
	sc.apply(sc.tables.Load().After(commit), commit)
}
