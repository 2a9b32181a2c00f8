package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// withUID returns the running instances that have the revision UID.
func (r *fixture) withUID(uid string) []fleet.Instance {
	return slices.DeleteFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.RevisionUID != uid })
}

// forbidTrafficTo fails the test if the gateway may dispatch to an instance with the revision UID
// before stop is called.
func (r *fixture) forbidTrafficTo(service, gateway, uid string) (stop func()) {
	done, finished := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(finished)
		for {
			route, _ := r.gateways.Gateway(gateway).Table().Route(service)
			for _, i := range r.withUID(uid) {
				if slices.ContainsFunc(route.Splits, func(s routing.Split) bool { return !s.Hold && s.Allows(i.Revision, i.RevisionUID) }) {
					r.t.Errorf("slot %s of the deleted service is routable at %s", i.Slot, time.Now().Format(time.StampMilli))
					return
				}
			}
			select {
			case <-done:
				return
			case <-r.finished:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	}()
	return func() { close(done); <-finished }
}

// recreateService deploys a service, deletes it while the given hosts are disconnected, and deploys
// it again under a leader that has not seen them. It returns the old revision UID.
func (r *fixture) recreateService(offline ...string) (old string) {
	r.t.Helper()
	first := r.start(options{})
	r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
	r.awaitServing(10*time.Second, "hello", "hello-00001")
	old = r.revision("hello-00001").UID
	for _, h := range offline {
		r.hosts.Disconnect(h)
	}
	time.Sleep(time.Second)
	r.delete("hello")
	r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
	first.stop()
	for _, h := range offline {
		r.hosts.Forget(h)
	}
	r.start(options{})
	r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"two"}, 2 })
	r.within(20*time.Second, "the revision name is reused", func() bool {
		rev, found := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
		return found && rev.UID != old
	})
	if len(r.withUID(old)) == 0 {
		r.t.Fatal("no instance with the old UID is running")
	}
	return old
}

func (r *fixture) awaitOnlyNewUID(old string) {
	r.t.Helper()
	r.awaitServing(20*time.Second, "hello", "hello-00001") // on the first attempt
	r.within(3*time.Minute, "the instances with the old UID stop", func() bool { return len(r.withUID(old)) == 0 })
	uid := r.revision("hello-00001").UID
	r.within(time.Minute, "the new revision runs", func() bool { return len(r.withUID(uid)) == 2 })
	if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); len(route.Splits) != 1 || !route.Splits[0].Allows("hello-00001", uid) {
		r.t.Errorf("route = %+v, want it to allow the new UID", route)
	}
}

func TestRevisionUID_OldProcessesGetNoTraffic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		old := r.recreateService("b")
		stop := r.forbidTrafficTo("hello", "g1", old)
		r.awaitServing(time.Minute, "hello", "hello-00001")
		r.hosts.Connect("b")
		r.awaitOnlyNewUID(old)
		stop()
	})
}

// All hosts are disconnected when the name is reused, so the new slots land next to old processes
// with the same slot IDs.
func TestRevisionUID_OldProcessesAreNotAdopted(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		old := r.recreateService("a", "b")
		stop := r.forbidTrafficTo("hello", "g1", old)
		r.hosts.Connect("a")
		r.hosts.Connect("b")
		r.awaitOnlyNewUID(old)
		stop()
	})
}

// A process with the old UID drains slowly in a slot that the new revision also uses. Stopping it
// must not stop the new process.
func TestRevisionUID_StoppingStraySparesNewProcess(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if runs(a, "one") {
				return hosttest.Behaviour{DrainFor: 10 * time.Minute}
			}
			return hosttest.Behaviour{}
		})
		first := r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Drain, d.Instances = []string{"one"}, 10*time.Minute, 2
		})
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		old := r.revision("hello-00001").UID
		r.hosts.Disconnect("a")
		r.hosts.Disconnect("b")
		time.Sleep(time.Second)
		r.delete("hello")
		r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
		first.stop()
		r.hosts.Forget("a")
		r.hosts.Forget("b")
		c := r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"two"}, 2 })
		r.within(20*time.Second, "the revision name is reused", func() bool { return r.revision("hello-00001").UID != "" })
		r.hosts.Connect("a")
		r.hosts.Connect("b")
		r.awaitServing(20*time.Second, "hello", "hello-00001")
		present := r.revision("hello-00001").UID
		before := r.withUID(present)
		if present == old || len(before) != 2 || len(r.withUID(old)) == 0 {
			t.Fatalf("instances = %d new and %d old, want 2 and at least 1", len(before), len(r.withUID(old)))
		}
		time.Sleep(5 * time.Minute)
		stops := 0
		for _, c := range r.hosts.Commands() {
			if c.Kind == "stop" {
				stops++
			}
		}
		after := r.withUID(present)
		if stops == 0 || len(after) != 2 || after[0].ID != before[0].ID || after[1].ID != before[1].ID {
			t.Errorf("after %d stops: instances = %+v, want %+v", stops, after, before)
		}
		c.stop()
	})
}

func TestRevisionUID_ExclusiveWaitsForOldProcesses(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(host string, a workload.Assignment) hosttest.Behaviour {
			if host == "b" && a.Slot == "" { // delay Prepare
				return hosttest.Behaviour{CommandDelay: 5 * time.Second}
			}
			return hosttest.Behaviour{}
		})
		first := r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Handover = []string{"one"}, workload.HandoverExclusive
		})
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		old := r.revision("hello-00001").UID
		r.hosts.Disconnect("a")
		time.Sleep(time.Second)
		r.delete("hello")
		r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
		first.stop()
		r.hosts.Forget("a")
		r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Handover = []string{"two"}, workload.HandoverExclusive
		})
		r.within(4*time.Second, "the deploy reaches the install step", func() bool { return r.deploySaga("hello").CurrentStep() == "install" })
		r.hosts.Connect("a")
		if len(r.withUID(old)) != 1 {
			t.Fatal("no instance with the old UID is running")
		}
		present := r.revision("hello-00001").UID
		r.within(10*time.Minute, "the new revision runs", func() bool {
			if len(r.withUID(old)) > 0 && len(r.withUID(present)) > 0 {
				t.Error("old and new instances overlap")
				return true
			}
			return len(r.withUID(present)) == 1
		})
		r.awaitServing(time.Minute, "hello", "hello-00001")
	})
}
