package controller

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// randomRouteRecord returns a change to one of the records that decide a service's route.
func randomRouteRecord(t *testing.T, random *rand.Rand, version uint64) store.Change {
	name, either := fmt.Sprint("s", random.IntN(5)), func() bool { return random.IntN(2) == 0 }
	k, value := store.Key{Name: name}, any(nil)
	switch random.IntN(6) {
	case 0:
		k.Kind, value = service.KindRoutes.Name, service.Routes{Current: routing.Route{Service: name, Deleted: either()}, Withheld: either()}
	case 1:
		k.Kind, value = policy.KindExposure.Name, policy.Exposure{Service: name, External: either(), ClusterLocal: either(), Concurrency: 1}
	case 2:
		k.Kind, value = policy.Kind.Name, map[string][]string{"allowedCallers": {"service/web"}}
	case 3:
		k.Kind, value = service.KindDesired.Name, service.Desired{Service: name, Instances: 1}
	case 4:
		k, value = store.Key{Kind: authz.KindMode.Name, Name: "region"}, "corrupt, which denies"
	case 5:
		s := rules.Set{Name: "httproute." + name, Rules: []rules.Rule{{Name: fmt.Sprint(version)}}}
		if either() {
			s.Listeners = []rules.Listener{rules.HTTP}
		}
		if either() {
			s.Services = []string{"s0", fmt.Sprint("s", 1+random.IntN(4))}
		}
		if either() {
			s.Rules[0].Protection, s.Rules[0].Backends = &rules.Protection{}, []rules.Backend{{Service: "s0"}}
		}
		k, value = store.Key{Kind: rules.Kind.Name, Name: s.Name}, s
	}
	body, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return store.Change{Document: store.Document{Key: k, Version: version, Body: body}, Deleted: random.IntN(3) == 0}
}

func TestRouteChanges_MatchFullLoad(t *testing.T) {
	random, cache, stored := rand.New(rand.NewPCG(1, 1)), newStoreCache(""), map[store.Key]store.Document{}
	var gateways, discovery *routing.Table
	for version := uint64(1); version <= 1000; version++ {
		change := randomRouteRecord(t, random, version)
		if stored[change.Key] = change.Document; change.Deleted {
			delete(stored, change.Key)
		}
		if cache.applyCommit(store.Commit{Sequence: version, Changes: []store.Change{change}}); random.IntN(3) == 0 {
			continue
		}
		gateways = gateways.With(view.Epoch{}, cache.takeGatewayRoutes())
		discovery = discovery.With(view.Epoch{}, State{cache: cache}.TakeRouteChanges(false))
		loaded := newStoreCache("")
		loaded.loadDocuments(slices.Collect(maps.Values(stored)), version)
		if diff := cmp.Diff(gateways.With(view.Epoch{}, loaded.takeGatewayRoutes()).Routes(), gateways.Routes()); diff != "" {
			t.Fatalf("commit %d: the gateways' routes differ:\n%s", version, diff)
		}
		if diff := cmp.Diff(discovery.With(view.Epoch{}, State{cache: loaded}.TakeRouteChanges(true)).Routes(), discovery.Routes()); diff != "" {
			t.Fatalf("commit %d: discovery's routes differ:\n%s", version, diff)
		}
		for _, name := range []string{"s0", "s1"} {
			if got, want := cache.attachedRules(name), loaded.attachedRules(name); got != want {
				t.Fatalf("commit %d: the rules of %s are %s, want %s", version, name, got, want)
			}
			if want := loaded.isGuarded(name, nil); cache.isGuarded(name, nil) != want {
				t.Fatalf("commit %d: isGuarded(%s) is not %t", version, name, want)
			}
		}
	}
}

func TestRouteChanges_ListOnlyChangedServices(t *testing.T) {
	cache := steadyTerm(t, 100).cache
	take := func() [2]routing.Changes {
		return [2]routing.Changes{cache.takeGatewayRoutes(), State{cache: cache}.TakeRouteChanges(false)}
	}
	take()
	key := store.Key{Kind: policy.KindExposure.Name, Name: cache.serviceSnapshots()[0].Service}
	cache.applyCommit(store.Commit{Sequence: 1 << 20, Changes: []store.Change{{Document: store.Document{Key: key, Version: 1 << 20, Body: []byte("{}")}}}})
	for _, c := range take() {
		if c.Full || len(c.Routes) != 1 || len(c.Unrouted) != 0 {
			t.Errorf("full %v, %d routes and %d unrouted services; want one route", c.Full, len(c.Routes), len(c.Unrouted))
		}
	}
}

func TestRouteChanges_CallersIgnoreTheHostNamesOfGateways(t *testing.T) {
	for listeners, matchesName := range map[string]bool{`["http"]`: true, `[]`: false} {
		body := `{"name": "httproute.a", "hosts": ["a.example"], "listeners": ` + listeners + `, "services": ["web"], "rules": [{"matches": [{}]}]}`
		cache := newStoreCache("")
		cache.loadDocuments([]store.Document{{Key: store.Key{Kind: rules.Kind.Name, Name: "httproute.a"}, Version: 1, Body: []byte(body)}}, 1)
		if sets, err := rules.Decode(cache.attachedRules("web")); err != nil || len(sets) != 1 || (len(sets[0].Hosts) == 0) != matchesName {
			t.Errorf("with the listeners %s, callers get %s (error: %v)", listeners, cache.attachedRules("web"), err)
		}
		for _, r := range cache.takeGatewayRoutes().Routes {
			if sets, err := rules.Decode(r.Rules); err != nil || !slices.Equal(sets[0].Hosts, []string{"a.example"}) {
				t.Errorf("gateways get %s (error: %v)", r.Rules, err)
			}
		}
	}
}

func TestRouteChanges_CorruptRulesAreNotWithdrawn(t *testing.T) {
	const body = `{"name": "httproute.a", "listeners": ["http"], "services": ["web"], "rules": [{"matches": [{}]}]}`
	valid := store.Document{Key: store.Key{Kind: rules.Kind.Name, Name: "httproute.a"}, Version: 1, Body: []byte(body)}
	corrupt := store.Document{Key: valid.Key, Version: 2, Body: []byte("{")}
	cache := newStoreCache("")
	cache.takeGatewayRoutes()
	State{cache: cache}.TakeRouteChanges(false)
	cache.applyCommit(store.Commit{Sequence: 1, Changes: []store.Change{{Document: valid}}})
	published, attached := cache.takeGatewayRoutes().Routes, cache.attachedRules("web")
	if touched := (State{cache: cache}).TakeRouteChanges(false).Unrouted; len(published) != 1 || published[0].Validate() != nil ||
		attached == "" || !slices.Equal(touched, []string{"web"}) {
		t.Fatalf("published %v, attached %q, and touched the views of %v", published, attached, touched)
	}
	cache.loadDocuments([]store.Document{corrupt}, 2)
	if got := cache.takeGatewayRoutes().Routes; !cmp.Equal(got, published) || cache.attachedRules("web") != attached {
		t.Errorf("a corrupt record is published as %v", got)
	}
	// Gateways keep their rules if an entry is invalid, but not if it is missing.
	next := newStoreCache("")
	next.loadDocuments([]store.Document{corrupt}, 2)
	if got := next.takeGatewayRoutes().Routes; len(got) != 1 || got[0].Validate() == nil {
		t.Errorf("a new leader publishes %v, want an invalid entry", got)
	}
	// A gateway without previous rules needs to know what to refuse.
	next.rules.recompile = func(name string, _ []store.Document) *rules.Set {
		return &rules.Set{Name: name, Rules: []rules.Rule{{Matches: []rules.Match{{}}, Protection: &rules.Protection{Maintenance: "Soon"}}}}
	}
	next.loadDocuments([]store.Document{corrupt}, 2)
	if got := next.takeGatewayRoutes().Routes; len(got) != 1 || got[0].Validate() == nil || rules.DenyProtected(got[0].Rules) == "" {
		t.Errorf("a new leader publishes %v, want an invalid entry that shows the protection", got)
	}
}

func TestIsGuarded_ByAHostNameThatAnotherRouteCloses(t *testing.T) {
	cache := newStoreCache("")
	put := func(name, rule string) {
		body := `{"name": "` + name + `", "listeners": ["http"], "hosts": ["a.test"], "rules": [{"matches": [{}], ` + rule + `}]}`
		cache.applyCommit(store.Commit{Changes: []store.Change{{Document: store.Document{Key: store.Key{Kind: rules.Kind.Name, Name: name}, Body: []byte(body)}}}})
	}
	put("httproute.api", `"backends": [{"service": "api"}]`)
	for _, protection := range []string{`{"users": {"a": "b"}}`, "null"} {
		put("httproute.web", `"protection": `+protection)
		if want := protection != "null"; cache.isGuarded("api", nil) != want || cache.isGuarded("docs", []string{"a.test/docs"}) != want ||
			cache.isGuarded("docs", []string{"b.test/docs"}) {
			t.Errorf("wrong result with the protection %s", protection)
		}
	}
	put("httproute.web", `"matches": [{"path": "/admin"}], "protection": {"users": {"a": "b"}}`)
	if cache.isGuarded("api", nil) || cache.isGuarded("docs", []string{"a.test/docs"}) || !cache.isGuarded("docs", []string{"a.test/admin/docs"}) {
		t.Error("wrong result with a protected path")
	}
}
