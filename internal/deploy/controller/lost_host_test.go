package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// queueing reports whether the gateway queues the service's requests.
func (r *fixture) queueing(name, gateway string) bool {
	route, _ := r.gateways.Gateway(gateway).Table().Route(name)
	return len(route.Splits) == 1 && route.Splits[0].Hold
}

// The host is lost while the old instance is draining.
func TestExclusive_HandoverWaitsUntilTheLostHostIsRetired(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{DrainFor: 25 * time.Second}
		})
		c := r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		at := r.live("hello-00001")[0].Host
		r.admit(c, at)
		r.deployExclusive("hello", "two")
		r.within(time.Second, "requests are queued", func() bool { return r.queueing("hello", "g1") })
		queued := time.Now()
		routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
		if until, err := time.Parse(time.RFC3339, r.deploySaga("hello").Effects[service.EffectQueueUntil]); err != nil || until.Before(queued.Add(30*time.Second)) || time.Since(routes.At) > time.Second {
			t.Errorf("queueing from %s until %s (%v), want at least 30s from now", routes.At, until, err)
		}
		r.hosts.PowerOff(at)
		r.within(45*time.Second, "the handover fails", func() bool { return r.deploySaga("hello").Code == service.FailureHostUnreachable })
		if took := time.Since(queued); took < 29*time.Second {
			t.Errorf("the host was declared lost after %s, before its lease expired", took)
		}
		if s := r.deploySaga("hello"); s.State != saga.Compensating || len(r.hosts.Running()) > 0 || !strings.Contains(s.Error, "fairlead cluster hosts retire "+at) {
			t.Errorf("%s: %s", s.State, s.Error)
		}
		if err := c.RetireHost(r.t.Context(), at); err != nil {
			t.Fatal(err)
		}
		r.awaitFailure(time.Minute, service.WorkDeploy, saga.Failed, service.FailureHandoverUndone)
		r.retry("hello")
		r.awaitServing(time.Minute, "hello", "hello-00003")
	})
}

// The new instance's host is lost before the instance is ready. It may still be running, so the old
// revision cannot restart until the host is retired.
func TestExclusive_UndoResumesWhenHostIsRetired(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		makeReleaseTwoUnready(r)
		c := r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 10*time.Minute
		})
		r.within(30*time.Second, "the new instance starts", func() bool { return len(r.processesOf("hello")) == 1 && r.deploySaga("hello").CurrentStep() == "ready" })
		at := r.revision("hello-00002").Slots[0].Host
		r.admit(c, at)
		r.hosts.Disconnect(at)
		r.within(40*time.Second, "the undo fails", func() bool { return r.deploySaga("hello").Effects["undo"] != "" })
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "lost contact with host "+at+", which runs instance hello-00002.0") || !strings.Contains(s.Effects["undo"], "fairlead cluster hosts retire "+at) {
			t.Errorf("%s; %s", s.Error, s.Effects["undo"])
		}
		time.Sleep(20 * time.Minute) // let the backoff grow
		if s := r.deploySaga("hello"); s.State != saga.Compensating || s.Backoff < 5*time.Minute {
			t.Errorf("state = %s, backoff = %s; want compensating, at least 5m", s.State, s.Backoff)
		}
		stopOverlapCheck()
		r.hosts.PowerOff(at)
		if err := c.RetireHost(r.t.Context(), at); err != nil {
			t.Fatal(err)
		}
		r.within(15*time.Second, "the old revision serves again", func() bool { return !r.queueing("hello", "g1") && r.available("hello", "g1") })
	})
}

func TestRetryAt_IsAccurateAfterRestart(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.breakRelease("two", hostError)
		a := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 5*time.Second
		})
		r.within(20*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		time.Sleep(20 * time.Second)
		a.stop()
		b := r.start(options{})
		s := r.deploySaga("hello")
		var shown time.Time
		r.within(5*time.Second, "the new leader reports a retry time", func() bool { shown = b.RetryAt(s.ID); return !shown.IsZero() })
		if !shown.After(s.RetryAt.Add(10 * time.Second)) {
			t.Errorf("RetryAt = %s, want over 10s after the stored %s", shown, s.RetryAt)
		}
		r.within(time.Minute, "the second attempt starts", func() bool { return r.deploySaga("hello").Attempt == 2 })
		if late := time.Since(shown); late < 0 || late > 3*time.Second {
			t.Errorf("the retry started %s after RetryAt, want 0s to 3s", late)
		}
	})
}

func TestRestore_AlertResolvesWhenGatewaysSync(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").Partition()
		peerEpoch := view.Epoch{Incarnation: r.store.Incarnation(), Number: 7, Nonce: "another"}
		if _, err := c.AdmitHost(r.t.Context(), fleet.Host{Name: "c", Zone: "z3"}, peerEpoch); err != nil {
			t.Fatal(err)
		}
		older := func() bool { return c.hasAlert(condition.StoreRestored.Reason) }
		time.Sleep(time.Minute)
		if !older() {
			t.Error("the alert resolved while a gateway was unreachable")
		}
		r.gateways.Gateway("g2").Heal()
		r.within(10*time.Second, "the alert resolves", func() bool { return !older() })
		events := 0
		for _, e := range list[alert.Event](r, alert.KindEvent.Name, "hello") {
			if e.Kind == "store" && strings.Contains(e.Text, "host c has followed a leader (epoch 7)") {
				events++
			}
		}
		if events != 1 {
			t.Errorf("restore events = %d, want 1", events)
		}
	})
}

func TestDelete_StopsInstancesAsSoonAsTheirHostReturns(t *testing.T) {
	for _, volume := range []string{localVolume, networkVolume} { // only the latter's deletion waits for the host
		for _, absence := range []time.Duration{20 * time.Second, 50 * time.Second, 10 * time.Minute} {
			t.Run(fmt.Sprint(volume, "/", absence), func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					r.hosts.SetVolumes("a", volume)
					r.start(options{})
					r.write("db", func(d *service.Desired) { d.Template = volumeTemplate(volume) })
					r.awaitServing(time.Minute, "db", "db-00001")
					r.hosts.Disconnect("a")
					r.delete("db")
					time.Sleep(absence)
					r.hosts.Connect("a")
					r.within(6*time.Second, "the instance stops", func() bool { return len(r.hosts.Running()) == 0 })
				})
			})
		}
	}
}

func TestExclusive_NewVolumeReplacesOneThatWasLostInAHandover(t *testing.T) {
	for _, abort := range []bool{false, true} {
		withCluster(t, 2, func(r *fixture) {
			r.hosts.SetVolumes("a", "old")
			r.hosts.SetVolumes("b", "new")
			c := r.start(options{})
			r.write("db", func(d *service.Desired) { d.Template, d.Instances = volumeTemplate("old"), 1 })
			r.awaitServing(10*time.Second, "db", "db-00001")
			r.admit(c, "a")
			r.write("db", func(d *service.Desired) { d.Template.Command = []string{"two"} })
			r.within(10*time.Second, "the new process runs", func() bool { return len(r.live("db-00002")) == 1 })
			r.hosts.PowerOff("a")
			time.Sleep(time.Minute)
			if abort {
				if err := r.abort("db"); err != nil {
					r.t.Fatal(err)
				}
			}
			if err := c.RetireHost(r.t.Context(), "a"); err != nil {
				r.t.Fatal(err)
			}
			time.Sleep(time.Minute)
			r.write("db", func(d *service.Desired) { d.Template = volumeTemplate("new") })
			r.awaitServing(20*time.Second, "db", "db-00003")
		})
	}
}

// Only the host's process may be down, and its instance the only one that serves.
func TestLostHost_NewLeaderKeepsAnInstanceWhoseReplacementCannotStart(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", rev1)
		r.breakHosts(hostFaults["exits"], "a", "b")
		r.hosts.PowerOff(r.live(rev1)[0].Host)
		r.within(2*time.Minute, "a replacement is placed", func() bool { return len(r.revision(rev1).Leaving) > 0 })
		c.stop()
		c = r.start(options{})
		time.Sleep(2 * time.Minute)
		all, _ := c.AllServiceAlerts("")
		stopping, alerts := c.State().StoppingSlots("hello"), all["hello"]
		if len(stopping) > 0 || len(alerts) != 1 || alerts[0].Reason != condition.InstancesUnsupervised.Reason {
			t.Errorf("stopping slots = %v, alerts = %v\n%s", stopping, alerts, r.dump())
		}
	})
}
