package controller_test

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

func newStore(t *testing.T) store.Store {
	s := memory.Open(memory.Options{})
	t.Cleanup(func() { s.Close() })
	return s
}

func TestCollect_WaitsForUnreachableGateway(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").Partition()
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy finishes without g2", func() bool {
			return r.catalog("hello").Latest == "hello-00002"
		})
		if s := r.deploySaga("hello"); !contains(s.Steps[4].Text, "unreachable: g2") {
			t.Errorf("routes step = %q, want it to list g2", s.Steps[4].Text)
		}
		time.Sleep(50 * time.Minute)
		if len(r.live("hello-00001")) != 1 {
			t.Error("collected a revision that a gateway routes to")
		}
		two()
		r.gateways.Gateway("g2").Heal()
		r.within(time.Minute, "the old revision is collected", func() bool { return len(r.live("hello-00001")) == 0 })
		one()
	})
}

func TestGateway_ExpiresOnlyWhileOthersAreReachable(t *testing.T) {
	withCluster(t, 3, func(r *fixture) {
		c := r.start(options{})
		known := func(name string) bool {
			_, ok := get[service.Gateway](r, service.KindGateway.Name, name)
			return ok
		}
		r.within(5*time.Second, "all gateways register", func() bool { return known("g1") && known("g2") && known("g3") })
		for _, g := range []string{"g1", "g2", "g3"} {
			r.gateways.Gateway(g).Partition()
		}
		time.Sleep(3 * time.Hour)
		if !known("g1") || !known("g2") || !known("g3") {
			t.Fatal("a gateway expired while all were unreachable")
		}
		r.gateways.Gateway("g1").Heal()
		r.gateways.Gateway("g2").Heal()
		time.Sleep(50 * time.Minute)
		if !known("g3") {
			t.Fatal("g3 expired in less than an hour")
		}
		if a := c.Alerts(); len(a) != 1 || !c.hasAlert(condition.GatewayUnreachable.Reason, "gateway", "g3") {
			t.Errorf("alerts = %q, want only g3 unreachable", a)
		}
		c.stop()
		time.Sleep(2 * time.Hour)
		c = r.start(options{})
		time.Sleep(30 * time.Minute)
		if !known("g3") {
			t.Fatal("control plane downtime counted toward the expiry of g3")
		}
		r.within(40*time.Minute, "g3 expires", func() bool { return !known("g3") })
		if !known("g1") || !known("g2") {
			t.Error("a reachable gateway expired")
		}
		r.within(2*time.Second, "the alert resolves", func() bool { return len(c.Alerts()) == 0 })
	})
}

func TestRetireGateway_UnblocksCollection(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").Stop()
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy finishes", func() bool { return r.catalog("hello").Latest == "hello-00002" })
		time.Sleep(5 * time.Minute)
		if len(r.live("hello-00001")) != 1 {
			t.Error("collected a revision that a gateway would route to after a restart")
		}
		if err := c.RetireGateway(r.t.Context(), "g2"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Minute, "the old revision is collected", func() bool { return len(r.live("hello-00001")) == 0 })
		if err := c.RetireGateway(r.t.Context(), "g9"); err == nil {
			t.Error("retiring an unknown gateway succeeded")
		}
		if err := r.gateways.Gateway("g1").Deregister(r.t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, ok := get[service.Gateway](r, service.KindGateway.Name, "g1"); ok {
			t.Error("g1 is registered after deregistering")
		}
	})
}

func TestRetireGateway_RejectsConnectedGateway(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if err := c.RetireGateway(r.t.Context(), "g2"); !errors.Is(err, errcode.Conflict) || !strings.Contains(err.Error(), "g2: it is connected") {
			t.Errorf("RetireGateway = %v, want Conflict", err)
		}
		if _, ok := get[service.Gateway](r, service.KindGateway.Name, "g2"); !ok {
			t.Error("a connected gateway was removed")
		}
		r.gateways.Gateway("g2").Stop()
		time.Sleep(6 * time.Second)
		if err := c.RetireGateway(r.t.Context(), "g2"); err != nil {
			t.Errorf("RetireGateway: %v", err)
		}
	})
}

func TestRetireGateway_ResumedGatewayIsReadmitted(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").Partition()
		time.Sleep(6 * time.Second)
		if err := c.RetireGateway(r.t.Context(), "g2"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if _, ok := get[service.Gateway](r, service.KindGateway.Name, "g2"); ok {
			t.Error("g2 was re-registered while unreachable")
		}
		r.gateways.Gateway("g2").HealWithoutReconnect()
		r.within(10*time.Second, "g2 is re-registered", func() bool {
			_, ok := get[service.Gateway](r, service.KindGateway.Name, "g2")
			return ok
		})
		if err := r.gateways.Gateway("g1").Deregister(r.t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if _, ok := get[service.Gateway](r, service.KindGateway.Name, "g1"); ok {
			t.Error("g1 is registered after deregistering")
		}
	})
}

func TestCollect_WaitsForGatewayToPersist(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g1").FailPersist(fmt.Errorf("no space left"))
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		time.Sleep(10 * time.Minute)
		if len(r.live("hello-00001")) != 1 {
			t.Error("collected a revision that a gateway would route to after a restart")
		}
		if a := c.Alerts(); len(a) != 1 || !c.hasAlert(condition.GatewayPersistFailed.Reason, "gateway", "g1") || !contains(a[0].Message, "no space left") {
			t.Errorf("alerts = %q, want only the write failure on g1", a)
		}
		r.gateways.Gateway("g1").Restart()
		r.within(5*time.Second, "the gateway serves its persisted routes", func() bool { return r.available("hello", "g1") })
		r.gateways.Gateway("g1").FailPersist(nil)
		r.deploy("hello", "three")
		r.awaitServing(10*time.Second, "hello", "hello-00003")
		r.within(time.Minute, "both old revisions are collected", func() bool {
			return len(r.live("hello-00001"))+len(r.live("hello-00002")) == 0
		})
	})
}

func TestDeploy_WaitsForJoiningGateway(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g1").SetLag(2 * time.Second)
		r.deploy("hello", "two")
		r.within(10*time.Second, "the routes are published", func() bool {
			return r.deploySaga("hello").Effects["published"] != "" && r.deploySaga("hello").Subject == "hello-00002"
		})
		joined := time.Now()
		r.gateways.AddLagging("g2", 4*time.Second)
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		if time.Since(joined) < 4*time.Second {
			t.Error("the routes step did not wait for the gateway that joined")
		}
	})
}

func TestReconcile_CorruptRecordDoesNotBlockOthers(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		bad := store.Key{Kind: service.KindDesired.Name, Name: "s3"}
		c := r.start(options{})
		for i := range 10 {
			name := fmt.Sprintf("s%d", i)
			if i == 3 {
				r.putRaw(bad, 0, []byte(`{"service": 7}`))
				continue
			}
			r.deploy(name, "one")
		}
		for i := range 10 {
			if i != 3 {
				name := fmt.Sprintf("s%d", i)
				r.awaitServing(10*time.Second, name, name+"-00001")
			}
		}
		if problem := c.NeedsOperator("s3"); !contains(problem, "desired record s3") {
			t.Errorf("NeedsOperator(s3) = %q, want the corrupt record", problem)
		}
		c.stop()
		b := r.start(options{})
		r.within(5*time.Second, "the new leader requests manual action", func() bool { return b.NeedsOperator("s3") != "" })
		r.deploy("s4", "two")
		r.awaitServing(10*time.Second, "s4", "s4-00002")
		d, _ := r.store.Get(r.t.Context(), bad)
		r.put(bad, d.Version, service.Desired{Service: "s3", Generation: 1, Instances: 1, Template: workload.Template{Command: []string{"one"}}})
		r.awaitServing(10*time.Second, "s3", "s3-00001")
		r.within(5*time.Second, "the problem is resolved", func() bool { return b.NeedsOperator("s3") == "" })
	})
}

func TestReconcile_ParksSagaOfNewerVersion(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.deploy("other", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.awaitServing(10*time.Second, "other", "other-00001")
		a.stop()
		s := r.deploySaga("hello")
		doc, _ := r.store.Get(r.t.Context(), store.Key{Kind: service.KindSaga.Name, Name: s.ID})
		s.State, s.DefinitionVersion = saga.Running, 99
		r.put(doc.Key, doc.Version, s)
		b := r.start(options{})
		r.within(10*time.Second, "the new leader requests manual action", func() bool { return contains(b.NeedsOperator("hello"), "version 99") })
		r.deploy("other", "two")
		r.awaitServing(10*time.Second, "other", "other-00002")
		if problem := r.inconsistency("hello"); problem != "" {
			t.Errorf("the service is inconsistent: %s", problem)
		}
	})
}

func TestRepair_RepublishesModifiedRoutes(t *testing.T) {
	for name, body := range map[string]string{
		"edited":     `{"service":"hello","plan":{"service":"hello","hosts":["hello.localhost"],"splits":[{"revision":"hello-00009","percent":100,"group":"hello-00009","allowed":["hello-00009"]}]}}`,
		"emptied":    `{}`,
		"unreadable": `{"service":"hello","plan":[]}`,
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.start(options{})
				r.deploy("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				k := store.Key{Kind: service.KindRoutes.Name, Name: "hello"}
				doc, _ := r.store.Get(r.t.Context(), k)
				r.putRaw(k, doc.Version, []byte(body))
				r.within(3*time.Second, "the routes are repaired", func() bool {
					d, _ := r.store.Get(r.t.Context(), k)
					return d.Version > doc.Version+1 && r.inconsistency("hello") == ""
				})
				c.stop()
				doc, _ = r.store.Get(r.t.Context(), k)
				r.putRaw(k, doc.Version, []byte(body))
				r.start(options{})
				r.awaitServing(10*time.Second, "hello", "hello-00001")
			})
		})
	}
}

func TestRepair_ReassignsLostSlots(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		e := a.Epoch()
		a.stop()
		r.loseSlot(e, "a", "hello-00001.0")
		if len(r.live("hello-00001")) != 0 {
			t.Fatal("the slot is still running")
		}
		r.start(options{})
		r.within(10*time.Second, "the slot is reassigned", func() bool { return len(r.live("hello-00001")) == 1 })
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n != 1 {
			t.Errorf("revisions = %d, want 1", n)
		}
	})
}

func TestRepair_FailureDoesNotBlockOthers(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		for i := range 5 {
			r.deploy(fmt.Sprintf("s%d", i), fmt.Sprintf("r%d", i))
		}
		for i := range 5 {
			r.awaitServing(10*time.Second, fmt.Sprintf("s%d", i), fmt.Sprintf("s%d-00001", i))
		}
		e := a.Epoch()
		a.stop()
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if a.Service == "s0" {
				return hosttest.Behaviour{RejectReason: "not here"}
			}
			return hosttest.Behaviour{}
		})
		for i := range 5 {
			name := fmt.Sprintf("s%d-00001", i)
			r.loseSlot(e, r.revision(name).Slots[0].Host, name+".0")
		}
		r.start(options{})
		for i := 1; i < 5; i++ {
			r.awaitServing(10*time.Second, fmt.Sprintf("s%d", i), fmt.Sprintf("s%d-00001", i))
		}
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		r.awaitServing(40*time.Second, "s0", "s0-00001")
	})
}
func contains(s, part string) bool { return strings.Contains(s, part) }

// loseSlot stops a slot on the host, bypassing the controller.
func (r *fixture) loseSlot(e view.Epoch, host, slot string) {
	r.t.Helper()
	if err := r.hosts.Stop(r.t.Context(), e, host, r.stopCommand(slot)); err != nil {
		r.t.Fatal(err)
	}
	r.within(time.Minute, slot+" is gone", func() bool { return !r.runsOn(host, slot) })
}

func TestLostHost_InstancesAreReplacedThenStopped(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.Disconnect("b")
		time.Sleep(20 * time.Second)
		if slots := r.revision("hello-00001").Slots; slots[0].Host == slots[1].Host {
			t.Fatal("slots moved before the host's lease expired")
		}
		r.within(30*time.Second, "both instances run on host a", func() bool {
			n := 0
			for _, i := range r.live("hello-00001") {
				if i.Host == "a" {
					n++
				}
			}
			return n == 2
		})
		r.hosts.Connect("b")
		r.within(30*time.Second, "the leftover instances on host b stop", func() bool {
			return len(r.live("hello-00001")) == 2 && len(r.revision("hello-00001").Leaving) == 0
		})
	})
}

func TestDelete_StopsStraysWhenHostReconnects(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.Disconnect("b")
		time.Sleep(time.Second)
		r.delete("hello")
		r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
		r.hosts.Connect("b")
		if len(r.live("hello-00001")) != 1 {
			t.Fatal("the instance stopped while its host was disconnected")
		}
		r.within(2*time.Minute, "the stray is stopped", func() bool { return len(r.live("hello-00001")) == 0 })
	})
}

func TestCollect_FinishesWhenHostReconnects(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.hosts.Disconnect("b")
		r.within(60*time.Second, "the first revision is retired", func() bool {
			rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
			return rev.State == service.RevisionRetired
		})
		if rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001"); len(rev.Leaving) == 0 {
			t.Fatal("no slot is waiting for the disconnected host")
		}
		r.hosts.Connect("b")
		r.within(60*time.Second, "the leftover instances on host b stop", func() bool {
			rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
			return len(r.live("hello-00001")) == 0 && len(rev.Leaving) == 0
		})
	})
}

// admit registers a host, as its attach stream would.
func (r *fixture) admit(c *replica, name string) {
	r.t.Helper()
	if _, err := c.AdmitHost(r.t.Context(), fleet.Host{Name: name, Zone: "z2"}, view.Epoch{}); err != nil {
		r.t.Fatal(err)
	}
}

func TestRetireHost_ReleasesItsSlots(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "b")
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if err := c.RetireHost(r.t.Context(), "b"); errcode.CodeOf(err) != errcode.Conflict {
			t.Errorf("RetireHost(connected) = %v, want Conflict", err)
		}
		if err := c.RetireHost(r.t.Context(), "z"); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("RetireHost(unknown) = %v, want NotFound", err)
		}
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.hosts.Disconnect("b")
		time.Sleep(time.Second)
		if err := c.RetireHost(r.t.Context(), "b"); errcode.CodeOf(err) != errcode.Unavailable {
			t.Errorf("RetireHost(just disconnected) = %v, want Unavailable", err)
		}
		time.Sleep(2 * time.Minute)
		old := r.revision("hello-00001")
		if old.State != service.RevisionRetired || len(old.Leaving) == 0 {
			t.Fatalf("revision = %+v, want retired with leaving slots", old)
		}
		if err := c.RetireHost(r.t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Minute, "no slot waits for the host", func() bool {
			return len(r.revision("hello-00001").Leaving) == 0 && len(r.revision("hello-00002").Leaving) == 0
		})
		c.stop() // the retirement must survive a restart
		c = r.start(options{})
		time.Sleep(time.Minute)
		if slots := r.revision("hello-00002").Slots; len(slots) != 2 || slots[0].Host != "a" || slots[1].Host != "a" {
			t.Errorf("slots = %+v, want 2 on host a", slots)
		}
		r.hosts.Connect("b")
		r.admit(c, "b")
		r.within(2*time.Minute, "the leftover instances on host b stop", func() bool {
			return len(r.live("hello-00001")) == 0 && len(r.live("hello-00002")) == 2
		})
	})
}

func TestRetireHost_NewLeaderMovesSlotsPromptly(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.within(time.Second, "the replica is the leader", c.Leading)
		r.admit(c, "b")
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.Disconnect("a")
		r.hosts.Disconnect("b") // with no other host to take over
		time.Sleep(time.Minute)
		if err := c.RetireHost(r.t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		c.stop()
		r.hosts.Connect("a")
		r.start(options{})
		r.within(20*time.Second, "both slots move to host a, before the lease would expire", func() bool {
			slots := r.revision("hello-00001").Slots
			return len(slots) == 2 && slots[0].Host == "a" && slots[1].Host == "a"
		})
	})
}

func TestRetireGateway_CanceledReadmissionIsNotLogged(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		var resumed atomic.Bool
		p := &faultStore{at: 1, mode: crashBefore, from: func(a store.Transaction) bool {
			return resumed.Load() && writes(service.KindGateway.Name, "g2")(a)
		}}
		log := &logBuffer{}
		c := r.start(options{
			wrap: func(s store.Store) store.Store { p.Store = s; return p },
			edit: func(c *controller.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) },
		})
		p.kill = c.cancel
		time.Sleep(time.Second)
		r.gateways.Gateway("g2").Partition()
		time.Sleep(6 * time.Second)
		if err := c.RetireGateway(r.t.Context(), "g2"); err != nil {
			r.t.Fatal(err)
		}
		resumed.Store(true)
		r.gateways.Gateway("g2").HealWithoutReconnect()
		r.within(10*time.Second, "the readmission is interrupted", func() bool { return p.count() > 0 })
		<-c.done
		if log.has("re-registered") {
			r.t.Error("a failed readmission was logged as successful")
		}
	})
}

// A process that exits at once is never seen running, but its host keeps starting it.
func TestDelete_StopsCrashLoopingStray(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.Disconnect("b")
		time.Sleep(time.Second)
		r.delete("hello")
		r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
		var starts atomic.Int32
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			starts.Add(1)
			return hosttest.Behaviour{NeverListens: true, ExitAfter: time.Nanosecond, EarlyExits: 5}
		})
		r.hosts.Kill(r.live("hello-00001")[0].ID)
		time.Sleep(time.Minute)
		r.hosts.Connect("b")
		time.Sleep(3 * time.Minute)
		before := starts.Load()
		if time.Sleep(2 * time.Minute); before == 0 || starts.Load() != before {
			t.Errorf("the host started the stray %d times, and then %d more", before, starts.Load()-before)
		}
	})
}
