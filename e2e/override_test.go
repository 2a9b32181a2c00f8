//go:build slow

package e2e

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

func TestOverride_TwoReplicas(t *testing.T) {
	t.Parallel()
	r := newHACluster(t)
	run := func(name string, test func(*haCluster)) {
		t.Run(name, func(t *testing.T) {
			sub := *r
			sub.cluster = r.withT(t)
			test(&sub)
		})
	}
	run("concurrent requests", testConcurrentOverrides)
	run("approval", testOverrideApproval)
	run("every protocol and a new leader", testOverrideReachesClients)
}

// addStaticInstances creates a service with n endpoints that get no traffic, and returns their IDs.
func (r *haCluster) addStaticInstances(service string, n int) (ids []string) {
	args := []string{"set", service, noProbes}
	for i := range n {
		args = append(args, fmt.Sprintf("endpoints+=127.0.2.%d:80", i+1))
	}
	r.must(args...)
	eventually(r.t, "all endpoints are in rotation, with unknown health", func() bool {
		return r.run("instances", service).code == 0 && int(query[pb.ListInstancesResponse](r.fixture, "instances", service).GetHealth().GetUnknown()) == n
	})
	for _, x := range query[pb.ListInstancesResponse](r.fixture, "instances", service).GetInstances() {
		ids = append(ids, x.GetId())
	}
	return ids
}

func testConcurrentOverrides(r *haCluster) {
	ids := r.addStaticInstances("db", 20)
	r.must("set", "db", "disruptionBudget.maxUnavailable=1")
	results := make([]result, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			results[i] = r.run(r.via([]replica{r.a, r.b}[i%2], "discovery", "override", "add", "db/"+id, "--for", "1h", "--reason", "bad disk")...)
		})
	}
	wg.Wait()
	if granted := slices.DeleteFunc(slices.Clone(results), func(x result) bool { return x.code != 0 }); len(granted) != 1 {
		r.t.Fatalf("granted %d overrides, want 1: %+v", len(granted), results)
	}
	if all := query[pb.ListOverridesResponse](r.fixture, r.via(r.b, "get", "overrides", "db")...).GetOverrides(); len(all) != 1 {
		r.t.Errorf("overrides = %v, want 1", all)
	}
	var audited []*pb.AuditRecord
	eventually(r.t, "all attempts are audited", func() bool {
		audited = query[pb.ListAuditRecordsResponse](r.fixture, "cluster", "audit", "list", "--service", "db").GetRecords()
		audited = slices.DeleteFunc(audited, func(x *pb.AuditRecord) bool { return x.GetAction() != "AddOverride" })
		return len(audited) >= len(ids)
	})
	outcomes := map[string]int{}
	for _, x := range audited {
		outcomes[fmt.Sprint(x.GetResult(), "/", x.GetReason(), "/", x.GetCommitted())]++
	}
	if want := map[string]int{"ok//true": 1, "exhausted/DisruptionBudgetExceeded/false": 19}; !maps.Equal(outcomes, want) {
		r.t.Errorf("audit records = %v, want %v", outcomes, want)
	}
	for _, id := range ids {
		if !slices.ContainsFunc(audited, func(x *pb.AuditRecord) bool { return strings.Contains(x.GetRequest(), id) }) {
			r.t.Errorf("no audit record names instance %s", id)
		}
	}
}

func testOverrideApproval(r *haCluster) {
	id := r.addStaticInstances("cache", 1)[0]
	// newUser returns a function that runs a command as the user, through the standby.
	newUser := func(name string, flags ...string) func(wantExit int, args ...string) {
		token := strings.TrimSpace(r.must(append([]string{"auth", "add-user", name, "-q"}, flags...)...).stdout)
		w := *r.fixture
		w.enter = []string{"env", "FAIRLEAD_API=https://" + r.b.api, "FAIRLEAD_TOKEN=" + token}
		return func(wantExit int, args ...string) {
			r.t.Helper()
			if got := w.run(args...); got.code != wantExit {
				r.t.Fatalf("%s: %v exited with %d, want %d: %s", name, args, got.code, wantExit, got.all())
			}
		}
	}
	ann, bob := newUser("ann", "--role", "operator", "--service", "cache"), newUser("bob", "--role", "operator")
	deployer, outsider := newUser("dev", "--role", "deployer"), newUser("other", "--role", "operator", "--service", "db")

	add, approve := []string{"discovery", "override", "add", "cache/" + id, "--for", "1h", "--reason", "test"}, []string{"discovery", "override", "approve", "cache/" + id}
	deployer(2, add...)
	ann(1, add...)
	ann(4, append(add, "--exceed-budget")...)
	ann(2, approve...)
	deployer(2, approve...)
	outsider(2, approve...)
	bob(0, approve...)
	eventually(r.t, "the instance is overridden", func() bool {
		return query[pb.ListInstancesResponse](r.fixture, "instances", "cache").GetHealth().GetOverridden() == 1
	})
	want := []string{
		"user/ann AddOverride exhausted", "user/ann AddOverride ok", "user/ann ApproveOverride forbidden", "user/bob ApproveOverride ok",
		"user/dev AddOverride forbidden", "user/dev ApproveOverride forbidden", "user/other ApproveOverride forbidden",
	}
	eventually(r.t, "each attempt is audited under its user's name", func() bool {
		var got []string
		for _, x := range query[pb.ListAuditRecordsResponse](r.fixture, "cluster", "audit", "list", "--service", "cache").GetRecords() {
			if strings.HasSuffix(x.GetAction(), "Override") {
				got = append(got, x.GetActor()+" "+x.GetAction()+" "+x.GetResult())
			}
		}
		return slices.Equal(slices.Sorted(slices.Values(got)), want)
	})
}

func testOverrideReachesClients(r *haCluster) {
	t := r.t
	r.deploy("web", "--instances", "3")
	xds, dns, identity := &xdsCluster{fixture: r.fixture, xds: porttest.Free(t)}, porttest.Free(t), filepath.Join(r.data, "caller")
	r.start("agent", "--name", "a1", "--data", filepath.Join(r.data, "a1"), "--token", r.token("agent"), "--control", r.controlAddrs(),
		"--socket", filepath.Join(r.data, "a1.sock"), "--ops", "127.0.0.1:0", "--xds", xds.xds, "--dns", dns).waitFor("agent is up")
	envoy := xds.startClients([]clientKind{envoyDelta})[0]
	r.must("identity", "caller", "batch", "--out", identity)
	client, err := resolver.Open(t.Context(), resolver.Config{StateDir: t.TempDir(), Services: []string{"web"}, Servers: []string{r.a.api, r.b.api}, IdentityDir: identity})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	leader := r.a
	instances := func() []*pb.InstanceHealth {
		return query[pb.ListInstancesResponse](r.fixture, r.via(leader, "instances", "web")...).GetInstances()
	}
	// awaitRotation waits until every protocol uses exactly the instances outside the slot.
	awaitRotation := func(excludedSlot string) {
		t.Helper()
		ids, addresses := map[string]float64{}, []string{}
		for _, x := range instances() {
			if x.GetSlot() != excludedSlot && x.GetRule() != "exited" {
				ids[x.GetId()], addresses = 1, append(addresses, x.GetAddress())
			}
		}
		envoy.route.waitUses(t, ids)
		for _, gateway := range r.gatewayAddrs() {
			route{gateway.address, "web.localhost"}.waitUses(t, ids)
		}
		for _, address := range r.awaitInstances(dns, "web", len(ids)) {
			if !slices.Contains(addresses, address) {
				t.Errorf("DNS returns %s, want only %v", address, addresses)
			}
		}
		eventually(t, "the resolver uses the same instances", func() bool {
			got, err := client.Resolve("web")
			return err == nil && !slices.ContainsFunc(got.View.Endpoints, func(e view.Endpoint) bool { return e.InRotation() != (ids[e.ID] > 0) })
		})
	}
	awaitRotation("")

	target := r.status("web").Instances[0]
	r.must(r.via(r.b, "discovery", "override", "add", "web/"+target.ID, "--for", "1h", "--reason", "bad disk")...)
	awaitRotation(target.Slot)
	for _, command := range []string{"status web", "explain web", "explain web/" + target.ID, "events web", "discovery history web"} {
		eventually(t, command+" shows the override", func() bool { return strings.Contains(r.must(strings.Fields(command)...).stdout, "bad disk") })
	}

	// From here on, only the other two instances may be in rotation.
	others := slices.DeleteFunc(instances(), func(x *pb.InstanceHealth) bool { return x.GetId() == target.ID })
	isOther := func(id string) bool {
		return slices.ContainsFunc(others, func(x *pb.InstanceHealth) bool { return x.GetId() == id })
	}
	stopWatching := client.Watch(func(v *view.Service) {
		if slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return e.InRotation() && !isOther(e.ID) }) {
			t.Errorf("view %s has the overridden slot in rotation: %+v", v.Version, v.Endpoints)
		}
	})
	defer stopWatching()
	if err := syscall.Kill(target.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the slot's next process is live", func() bool {
		for id := range (route{r.gateway, "web.localhost"}).count(t, 50) {
			if !isOther(id) {
				t.Fatalf("the gateway sent a request to %s", id)
			}
		}
		all := r.status("web").Instances
		return len(all) == 3 && !slices.ContainsFunc(all, func(x instance) bool { return x.ID == target.ID || x.State != "live" })
	})
	awaitRotation(target.Slot)

	before, _ := client.Resolve("web")
	r.a.kill()
	r.waitLeader(r.b)
	leader = r.b
	eventually(t, "the resolver has the new leader's view", func() bool {
		now, _ := client.Resolve("web")
		return now.View.Version.Epoch > before.View.Version.Epoch
	})
	awaitRotation(target.Slot)

	stopWatching()
	r.must(r.via(r.b, "discovery", "override", "remove", "web/"+target.Slot)...)
	awaitRotation("")
}
