package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// populateAllStates creates one service in each state that must survive a control plane outage.
func populateAllStates(r *fixture) {
	r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		if runs(a, "broken") {
			return hostError
		}
		return hosttest.Behaviour{ReadyAfter: time.Second}
	})
	for _, name := range []string{"steady", "warm", "deploying", "failing", "paused", "lagging", "deleted"} {
		r.write(name, func(d *service.Desired) { d.Instances, d.Template.Command = 2, []string{"one"} })
		r.awaitServing(20*time.Second, name, name+"-00001")
	}
	r.deploy("warm", "two")
	r.awaitServing(20*time.Second, "warm", "warm-00002")
	r.gateways.Gateway("g2").Partition()
	r.deploy("lagging", "two")
	r.within(20*time.Second, "the deploy finishes without g2", func() bool { return r.catalog("lagging").Latest == "lagging-00002" })
	r.write("failing", func(d *service.Desired) {
		d.Template.Command, d.Template.ReadyTimeout = []string{"broken"}, 5*time.Second
	})
	r.within(20*time.Second, "the attempt fails", func() bool { return r.deploySaga("failing").State == saga.Waiting })
	r.deploy("paused", "two")
	r.within(20*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("paused").CurrentStep() == "ready" })
	r.update("paused", service.Pause)
	r.within(20*time.Second, "the deploy pauses before routes", func() bool { return r.deploySaga("paused").CurrentStep() == "routes" })
	r.deploy("deploying", "two")
	r.within(20*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("deploying").CurrentStep() == "ready" })
	r.delete("deleted")
}

// storedNames lists the gateways, hosts and revisions in the store.
func (r *fixture) storedNames() []string {
	var out []string
	for _, g := range list[service.Gateway](r, service.KindGateway.Name, "") {
		out = append(out, "gateway "+g.Name)
	}
	for _, h := range list[fleet.Host](r, service.KindHost.Name, "") {
		out = append(out, "host "+h.Name)
	}
	for _, v := range list[service.Revision](r, service.KindRevision.Name, "") {
		if v.Service != "deleted" {
			out = append(out, "revision "+v.Name)
		}
	}
	slices.Sort(out)
	return out
}

// processes lists the running instances, except those of the deleted service and the failing
// revision.
func (r *fixture) processes() []string {
	var out []string
	for _, i := range r.hosts.Running() {
		if i.Service != "deleted" && i.Revision != "failing-00002" {
			out = append(out, i.ID+" of "+i.Revision)
		}
	}
	slices.Sort(out)
	return out
}

func TestController_LongOutageLosesNothing(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		a := r.start(options{warm: 30 * time.Minute})
		populateAllStates(r)
		one, two := r.forbidOutage("steady", "g1"), r.forbidOutage("lagging", "g2")
		known, processes := r.storedNames(), r.processes()
		a.stop()
		r.hosts.Disconnect("b")
		time.Sleep(2 * time.Hour)
		if now := r.processes(); !slices.Equal(now, processes) {
			t.Errorf("processes changed during the outage from\n%q\nto\n%q", processes, now)
		}
		b := r.start(options{warm: 30 * time.Minute})
		time.Sleep(20 * time.Second) // host b reconnects late
		r.hosts.Connect("b")
		r.within(time.Minute, "the deploy is finished", func() bool { return r.catalog("deploying").Latest == "deploying-00002" })
		time.Sleep(10 * time.Minute)
		if now := r.storedNames(); !slices.Equal(now, known) {
			t.Errorf("records changed from\n%q\nto\n%q", known, now)
		}
		for _, p := range processes {
			if !slices.Contains(r.processes(), p) && !strings.Contains(p, "deploying-00002") { // its slot on b had no traffic yet and was moved
				t.Errorf("%s was stopped", p)
			}
		}
		r.checkAllStatesResume(b)
		one()
		two()
	})
}

// checkAllStatesResume checks that each service from populateAllStates continues where it left off.
func (r *fixture) checkAllStatesResume(c *replica) {
	r.t.Helper()
	if s := r.deploySaga("paused"); s.Subject != "paused-00002" || !s.Open() || s.Attempt != 1 {
		r.t.Errorf("paused saga = %+v, want open in attempt 1", s)
	}
	if s := r.deploySaga("failing"); s.Subject != "failing-00002" || !s.Open() || s.Attempt < 2 || s.Attempt > 20 {
		r.t.Errorf("failing saga = %+v, want open in attempt 2 to 20", s)
	}
	if alerts := c.Alerts(); !c.hasAlert(condition.GatewayUnreachable.Reason, "gateway", "g2") {
		r.t.Errorf("alerts = %q, want g2 unreachable", alerts)
	}
	choice, err := r.rollback("warm", "")
	if err != nil || !choice.Warm {
		r.t.Errorf("rollback = %+v, %v; want a warm revision", choice, err)
	}
	r.gateways.Gateway("g2").Heal()
	r.awaitPrimary(10*time.Second, "warm", "warm-00001")
	r.update("paused", service.Resume)
	r.awaitServing(30*time.Second, "paused", "paused-00002")
	r.awaitServing(10*time.Second, "lagging", "lagging-00002")
	r.within(10*time.Minute, "the deletion is finished", func() bool { return r.recordCount("deleted") == 0 })
	r.within(time.Hour, "the unused revision is collected", func() bool { return len(r.live("lagging-00001")) == 0 })
}
