package api

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// sourcesFixture changes the sources of the service hello.
type sourcesFixture struct {
	*fixture
	health map[string]policy.SourceHealth
}

func newSourcesFixture(t *testing.T) sourcesFixture {
	w := sourcesFixture{newFixture(t, memory.Open(memory.Options{})), map[string]policy.SourceHealth{}}
	w.configure(func(c *Config) { c.Discovery = &fakeDiscovery{sourceHealth: w.health} })
	return w
}

// vm returns a static source as JSON.
func vm(name string, weight int) string {
	return fmt.Sprintf(`{"name": %q, "weight": %d, "static": {"endpoints": [{"address": "%s.example:80"}]}}`, name, weight, name)
}

func listing(sources ...string) string { return `"sources": [` + strings.Join(sources, ", ") + `]` }

func (w sourcesFixture) declare(name, fields string) error {
	spec := &pb.ServiceSettings{}
	if err := protojson.Unmarshal([]byte("{"+fields+"}"), spec); err != nil {
		w.t.Fatal(err)
	}
	return w.set(name, spec)
}

func (w sourcesFixture) healthy(names ...string) {
	for _, name := range names {
		w.health[name] = policy.SourceHealth{Instances: 1, Healthy: 1}
	}
}

func (w sourcesFixture) move(name string, percent int32) error {
	_, err := w.services.SetTraffic(w.ctx, &pb.SetTrafficRequest{Service: "hello", Traffic: []*pb.TrafficTarget{{Revision: name, Percent: percent}}})
	return errcode.FromConnect(err)
}

// wantShares fails the test unless a step succeeded, and left the given shares and phase.
func (w sourcesFixture) wantShares(step string, err error, want string) {
	w.t.Helper()
	if err != nil {
		w.t.Fatalf("%s: %v", step, err)
	}
	r, err := w.services.GetRollout(w.ctx, &pb.GetRolloutRequest{Service: "hello"})
	var got string
	for _, s := range r.GetSourceTraffic().GetSources() {
		got += fmt.Sprintf("%s=%d ", s.GetName(), s.GetPercent())
	}
	if got = strings.TrimSpace(got + r.GetSourceTraffic().GetRollout().GetPhase()); got != want || err != nil {
		w.t.Fatalf("%s: got %s, %v; want %s", step, got, err, want)
	}
}

func errorOf[T any](_ T, err error) error { return errcode.FromConnect(err) }

func TestSources_BadInputChangesNothing(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), vm("b", 0))), "a=100 b=0")
	if err := w.declare("other", listing(vm("c", 1))+`, "aliases": ["Shop.Example.com"]`); err != nil {
		t.Fatal(err)
	}
	w.healthy("a")
	w.health["b"] = policy.SourceHealth{Instances: 1, Unhealthy: 1}
	w.put(service.KindHostName.Name, "host.example.com", service.HostNameClaim{Service: "other"})
	w.put(service.KindHostName.Name, "path.example.com/api", service.HostNameClaim{Service: "other"})
	w.put(rules.Kind.Name, "http.other", rules.Set{Name: "http.other", Hosts: []string{"route.example.com"}, Listeners: []rules.Listener{rules.Internal}})
	before, valid := w.dumpStore(), listing(vm("a", 1), vm("b", 0))
	for name, fields := range map[string]string{
		"overlap":              listing(vm("a", 1), strings.Replace(vm("a", 0), `"a"`, `"b"`, 1)),
		"no weight":            listing(vm("a", 0), vm("b", 0)),
		"unhealthy target":     listing(vm("a", 1), vm("b", 1)),
		"empty target":         listing(vm("a", 0), `{"name": "r", "weight": 1, "registered": {}}`),
		"unknown orchestrator": listing(vm("a", 1), `{"name": "pods", "kubernetes": {"source": "nowhere"}}`),
		"unknown port":         listing(vm("a", 1), `{"name": "r", "registered": {}, "ports": {"admin": "81"}}`),
		"also endpoints":       valid + `, "endpoints": [{"address": "x.example:80"}]`,
		"taken alias":          valid + `, "aliases": ["shop.example.com"]`,
		"alias is a host name": valid + `, "aliases": ["host.example.com"]`,
		"alias has a path":     valid + `, "aliases": ["path.example.com"]`,
		"alias of a route":     valid + `, "aliases": ["route.example.com"]`,
		"reserved alias":       valid + `, "aliases": ["web.service.consul"]`,
		"slow start":           valid + `, "sourceRollout": {"slowStart": true}`,
		"repeated port":        valid + `, "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 80}]`,
	} {
		if err := w.declare("hello", fields); err == nil || errcode.CodeOf(err) == errcode.Internal || w.dumpStore() != before {
			t.Fatalf("%s: got %v, or the store changed", name, err)
		}
	}
	for name, percent := range map[string]int32{"a": 90, "b": 100, "c": 100} {
		if err := w.move(name, percent); errcode.CodeOf(err) != errcode.Invalid || w.dumpStore() != before {
			t.Errorf("traffic %s=%d: got %v, or the store changed", name, percent, err)
		}
	}
}

func TestSources_MoveCommands(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	const steps = `, "sourceRollout": {"canary": [10, 50]}`
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), vm("b", 0))+steps), "a=100 b=0")
	w.healthy("a", "b")
	target := listing(vm("a", 0), vm("b", 1)) + steps
	w.wantShares("new weights", w.declare("hello", target), "a=90 b=10 Progressing")
	w.wantShares("promote", errorOf(w.services.PromoteService(w.ctx, &pb.PromoteServiceRequest{Service: "hello"})), "a=50 b=50 Progressing")
	w.wantShares("pause", errorOf(w.services.PauseService(w.ctx, &pb.PauseServiceRequest{Service: "hello"})), "a=50 b=50 Progressing")
	if _, move, err := newDeps(w.config).lists.Get(w.ctx, "hello"); err != nil || !move.Paused {
		t.Errorf("the move is not paused: %v", err)
	}
	w.wantShares("the same manifest", w.declare("hello", target), "a=50 b=50 Progressing")
	if err := w.declare("hello", listing(vm("b", 1))); !errcode.HasReason(err, "MoveUnfinished") {
		t.Errorf("removing the baseline: %v", err)
	}
	w.wantShares("abort", errorOf(w.services.AbortService(w.ctx, &pb.AbortServiceRequest{Service: "hello"})), "a=100 b=0 RolledBack")
	w.wantShares("the same manifest after a rollback", w.declare("hello", target), "a=100 b=0 RolledBack")
	w.wantShares("retry", errorOf(w.services.RetryService(w.ctx, &pb.RetryServiceRequest{Service: "hello"})), "a=90 b=10 Progressing")
	w.wantShares("back to the baseline, at once", w.move("a", 100), "a=100 b=0")
	w.wantShares("traffic", w.move("b", 100), "a=90 b=10 Progressing")
	full := &pb.PromoteServiceRequest{Service: "hello", Full: true}
	w.wantShares("promote fully", errorOf(w.services.PromoteService(w.ctx, full)), "a=0 b=100 Watching")
	w.wantShares("rollback", errorOf(w.services.RollbackService(w.ctx, &pb.RollbackServiceRequest{Service: "hello"})), "a=100 b=0 RolledBack")
}

func TestSources_DeploymentJoinsOnlyIfListed(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1))), "a=100")
	w.healthy("a")
	if _, err := w.deploy(&pb.DeployRequest{Service: "hello"}); err == nil {
		t.Fatal("a deploy took the name")
	}
	w.wantShares("list", w.declare("hello", listing(vm("a", 1), `{"name": "hosts", "weight": 0, "deployed": {}}`)), "a=100 hosts=0")
	w.wantShares("deploy", errorOf(w.deploy(&pb.DeployRequest{Service: "hello"})), "a=100 hosts=0")
	if err := w.declare("hello", listing(vm("a", 1))); errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("omitting the deployment: %v", err)
	}
	if err := w.declare("hello", ""); !errcode.HasReason(err, "SourceInUse") {
		t.Errorf("omitting the sources: %v", err)
	}
	w.wantShares("delete the deployment", errorOf(w.delete("hello")), "a=100 hosts=0")
}

func TestSources_DeleteKeepsServingAddressesOfAMixedService(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), `{"name": "agents", "weight": 0, "registered": {}}`)), "a=100 agents=0")
	w.healthy("a")
	if err := w.remove("service/hello"); !errcode.HasReason(err, "SourceInUse") {
		t.Errorf("deleting the service: %v", err)
	}
}

func TestSources_ListingChangesNoAccessUnasked(t *testing.T) {
	t.Parallel()
	w, deployed := newSourcesFixture(t), `{"name": "hosts", "weight": 1, "deployed": {}}`
	w.mustDeploy(&pb.DeployRequest{Service: "hello"})
	if err := w.declare("hello", listing(deployed, vm("a", 0))); !errcode.HasReason(err, "NotExposed") {
		t.Errorf("listing the sources of a public service: %v", err)
	}
	w.wantShares("with an exposure", w.declare("hello", listing(deployed, vm("a", 0))+`, "exposure": {}`), "hosts=100 a=0")
	w.wantShares("without it", w.declare("hello", listing(deployed)), "hosts=100")
	if err := w.declare("hello", ""); !errcode.HasReason(err, "Public") {
		t.Errorf("deleting the list of a private service: %v", err)
	}
}

// fixedClients reports the same clients for every service.
type fixedClients struct {
	noViews
	listed       routing.Subscriptions
	disconnected int
}

func (f fixedClients) Subscriptions(context.Context, string, int) routing.Subscriptions {
	return f.listed
}

func (f fixedClients) Propagation(string) (slo.Report, bool) {
	return slo.Report{Disconnected: f.disconnected}, false
}

func TestSources_MoveToHostsKeepsFixedPorts(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	sources := listing(vm("a", 1), `{"name": "hosts", "weight": 0, "deployed": {}}`)
	w.wantShares("create", w.declare("hello", sources+`, "ports": [{"name": "http", "port": 80}, {"name": "admin", "port": 81}]`), "a=100 hosts=0")
	w.healthy("a", "hosts")
	if err := w.move("hosts", 100); !errcode.HasReason(err, "FixedPortInUse") {
		t.Errorf("with a further port: %v", err)
	}
	w.wantShares("one port", w.declare("hello", sources), "a=100 hosts=0")
	for _, unknown := range []fixedClients{
		{disconnected: 1}, {listed: routing.Subscriptions{Omitted: 1}}, {listed: routing.Subscriptions{UnreachableRelays: []string{"relay/r1"}}},
	} {
		w.configure(func(c *Config) { c.Views = unknown })
		if err := w.move("hosts", 100); !errcode.HasReason(err, "ClientsUnknown") {
			t.Errorf("with %+v: %v", unknown, err)
		}
	}
	dns := routing.Subscription{Role: "agent", Name: "a1/dns", Via: "r1", Library: "dns"}
	w.configure(func(c *Config) {
		c.Views = fixedClients{listed: routing.Subscriptions{Subscribers: []routing.Subscription{dns}}}
	})
	if err := w.declare("hello", listing(vm("a", 0), `{"name": "hosts", "weight": 1, "deployed": {}}`)); !errcode.HasReason(err, "FixedPortInUse") {
		t.Errorf("with DNS clients: %v", err)
	}
	if err := w.declare("hello", listing(`{"name": "hosts", "deployed": {}}`)); !errcode.HasReason(err, "FixedPortInUse") {
		t.Errorf("without weights: %v", err)
	}
	w.configure(func(c *Config) { c.Views = noViews{} })
	w.wantShares("without either", w.move("hosts", 100), "a=0 hosts=100 Watching")
}

func TestSources_WrongHealthCheckExcusesNoMove(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), vm("b", 0))), "a=100 b=0")
	dead, answering := policy.SourceHealth{Instances: 1, Unhealthy: 1}, policy.SourceHealth{Instances: 1, Unhealthy: 1, Answering: 1}
	for _, current := range []policy.SourceHealth{answering, dead} { // DNS clients do not report that it answers
		w.health["a"], w.health["b"] = current, dead
		for _, err := range []error{
			w.move("b", 100), w.declare("hello", listing(vm("b", 1))),
			w.declare("hello", listing(vm("c", 1))), w.declare("hello", listing(vm("a", 0), vm("c", 1))), // never checked
		} {
			if !errcode.HasReason(err, "NoHealthyInstances") {
				t.Errorf("moving from %+v to a dead source: %v", current, err)
			}
		}
	}
	force := &pb.SetTrafficRequest{Service: "hello", Force: true, Traffic: []*pb.TrafficTarget{{Revision: "b", Percent: 100}}}
	for _, tc := range []struct {
		a, b    policy.SourceHealth
		refused bool
	}{{answering, dead, false}, {dead, dead, false}, {dead, answering, true}} {
		w.health["a"], w.health["b"] = answering, dead
		w.wantShares("force", errorOf(w.services.SetTraffic(w.ctx, force)), "a=0 b=100 Watching")
		w.health["a"], w.health["b"] = tc.a, tc.b
		if _, err := w.services.RollbackService(w.ctx, &pb.RollbackServiceRequest{Service: "hello"}); (err != nil) != tc.refused {
			t.Errorf("%+v: rollback = %v", tc, err)
		}
	}
}

func TestSources_IdleSourceDoesNotBlockARepair(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	agents := func(revision string) string {
		return `{"name": "agents", "weight": 1, "registered": {"revision": "` + revision + `"}}`
	}
	w.wantShares("create", w.declare("hello", listing(agents("v1"), vm("b", 0))), "agents=100 b=0")
	w.healthy("b")
	w.wantShares("select another revision", w.declare("hello", listing(agents("v3"), vm("b", 0))), "agents=100 b=0")
}

func TestSources_ReplacedSourceIsNoRollbackTarget(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), vm("b", 0))), "a=100 b=0")
	w.healthy("a", "b")
	w.wantShares("move", w.move("b", 100), "a=0 b=100 Watching")
	untried := strings.Replace(vm("a", 0), "a.example", "c.example", 1)
	w.wantShares("other addresses", w.declare("hello", listing(untried, vm("b", 100))), "a=0 b=100")
	if err := errorOf(w.services.RollbackService(w.ctx, &pb.RollbackServiceRequest{Service: "hello"})); err == nil {
		t.Error("the traffic returned to addresses that never had any")
	}
}

func TestSources_UnknownHealthIsNotHealthy(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), vm("b", 0))), "a=100 b=0")
	unknown := policy.SourceHealth{Instances: 1, Healthy: 1, Unknown: 1}
	for _, current := range []policy.SourceHealth{{Instances: 1, Healthy: 1}, unknown} { // DNS clients report nothing
		w.health["a"], w.health["b"] = current, unknown
		for _, err := range []error{w.move("b", 100), w.declare("hello", listing(vm("a", 9), vm("b", 1))), w.declare("hello", listing(vm("b", 1)))} {
			if !errcode.HasReason(err, "HealthUnknown") {
				t.Errorf("moving from %+v to an unchecked source: %v", current, err)
			}
		}
	}
	if traffic, _ := newDeps(w.config).lists.Status(w.ctx, "hello"); traffic.Sources[1].Healthy != 0 || traffic.Sources[1].Unknown != 1 {
		t.Errorf("status = %v", traffic)
	}
	force := &pb.SetTrafficRequest{Service: "hello", Force: true, Traffic: []*pb.TrafficTarget{{Revision: "b", Percent: 100}}}
	w.wantShares("force", errorOf(w.services.SetTraffic(w.ctx, force)), "a=0 b=100 Watching")
	w.wantShares("rollback", errorOf(w.services.RollbackService(w.ctx, &pb.RollbackServiceRequest{Service: "hello"})), "a=100 b=0 RolledBack")
	w.health["a"] = policy.SourceHealth{Instances: 1, Unhealthy: 1}
	w.wantShares("away from a failed source", w.move("b", 100), "a=0 b=100 Watching")
}

func TestSources_NewAddressesNeedAProber(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		probers []scheduler.ProberState
		refused bool
	}{
		"none":         {nil, true},
		"disconnected": {[]scheduler.ProberState{{}}, true},
		"suspect":      {[]scheduler.ProberState{{Connected: true, SuspectSince: time.Now()}}, true},
		"cut off":      {[]scheduler.ProberState{{Connected: true, CutOff: true}}, true},
		"one works":    {[]scheduler.ProberState{{}, {Connected: true}}, false},
	} {
		w := newSourcesFixture(t)
		w.configure(func(config *Config) {
			config.Discovery = &fakeDiscovery{sourceHealth: w.health, probers: c.probers, observing: true}
		})
		w.wantShares("create", w.declare("hello", listing(vm("a", 1))), "a=100")
		w.healthy("a")
		w.wantShares("without traffic", w.declare("hello", listing(vm("a", 1), vm("b", 0))), "a=100 b=0")
		if err := w.declare("hello", listing(vm("a", 7), vm("c", 3))); errcode.HasReason(err, "HealthUnknown") != c.refused || !c.refused && err != nil {
			t.Errorf("%s: %v, want refused = %v", name, err, c.refused)
		}
	}
}

func TestMTLS_IsNotTurnedOnUnderClientsThatCannotUseIt(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	request := &pb.DeployRequest{Service: "web", Template: &pb.Template{Command: []string{"sleep"}}}
	w.mustDeploy(request)
	request.ExpectedGeneration, request.Template.Mtls = 1, true
	static := &pb.ServiceSettings{Endpoints: []*pb.StaticEndpoint{{Address: porttest.Free(t)}}, Policy: &pb.ServicePolicy{Mtls: true}}
	for _, library := range []string{"gRPC Go 1.76 (xDS)", "consul", "node proxy"} {
		w.configure(func(c *Config) {
			c.Views = fixedClients{listed: routing.Subscriptions{Subscribers: []routing.Subscription{{Name: "a1/shop", Library: library}}}}
		})
		apply := &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{request}, DryRun: true, Force: true}
		if _, err := w.resources.ApplyResources(w.ctx, apply); err != nil {
			t.Errorf("%s, forced: %v", library, err)
		}
		apply.Force = false
		_, applyErr := w.resources.ApplyResources(w.ctx, apply)
		_, deployErr := w.services.Deploy(w.ctx, request)
		for _, err := range []error{errcode.FromConnect(applyErr), errcode.FromConnect(deployErr), w.set("static", static)} {
			if refused := library != "node proxy"; errcode.HasReason(err, "PlaintextClients") != refused || !refused && err != nil {
				t.Errorf("%s: %v", library, err)
			}
		}
	}
}

func TestMTLS_SourceDoesNotGetTrafficFromClientsThatCannotUseIt(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	hosts := func(weight string) string { return `{"name": "hosts", "weight": ` + weight + `, "deployed": {}}` }
	w.wantShares("create", w.declare("hello", listing(vm("a", 1), hosts("0"))), "a=100 hosts=0")
	w.healthy("a", "hosts")
	w.put(service.KindDesired.Name, "hello", service.Desired{Service: "hello", Generation: 1, Template: workload.Template{MTLS: true}})
	w.configure(func(c *Config) {
		c.Views = fixedClients{listed: routing.Subscriptions{Subscribers: []routing.Subscription{{Name: "a1/shop", Library: "consul"}}}}
	})
	for name, err := range map[string]error{
		"traffic":         w.move("hosts", 100),
		"weights":         w.declare("hello", listing(vm("a", 9), hosts("1"))),
		"the only source": w.declare("hello", listing(`{"name": "hosts", "deployed": {}}`)),
	} {
		if !errcode.HasReason(err, "PlaintextClients") {
			t.Errorf("%s: %v", name, err)
		}
	}
	w.wantShares("another change", w.declare("hello", listing(vm("a", 1), vm("b", 0), hosts("0"))), "a=100 b=0 hosts=0")
}

func TestMTLS_TrafficDoesNotMoveToItWhileClientsAreUnknown(t *testing.T) {
	t.Parallel()
	w := newSourcesFixture(t)
	w.seedTwoRevisions()
	w.put(service.KindRevision.Name, "hello-00001", service.Revision{
		Name: "hello-00001", Service: "hello", Number: 1, State: service.RevisionServing, Template: workload.Template{Command: []string{"one"}, MTLS: true},
	})
	w.configure(func(c *Config) { c.Views = fixedClients{disconnected: 1} }) // as after an election
	split := &pb.SetTrafficRequest{Service: "hello", Traffic: []*pb.TrafficTarget{{Revision: "hello-00001", Percent: 10}, {Percent: 90}}}
	_, trafficErr := w.services.SetTraffic(w.ctx, split)
	_, rollbackErr := w.services.RollbackService(w.ctx, &pb.RollbackServiceRequest{Service: "hello"})
	if !errcode.HasReason(trafficErr, "ClientsUnknown") || !errcode.HasReason(rollbackErr, "ClientsUnknown") {
		t.Errorf("traffic: %v; rollback: %v", trafficErr, rollbackErr)
	}
	split.Force = true
	if _, err := w.services.SetTraffic(w.ctx, split); err != nil {
		t.Errorf("forced: %v", err)
	}
}
