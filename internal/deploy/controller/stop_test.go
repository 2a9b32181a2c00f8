package controller_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

// fakeCallers keep using withdrawn instances until the test acknowledges the removal or the grace
// period expires.
type fakeCallers struct {
	mu           sync.Mutex
	withdrawnAt  map[string]time.Time // keyed by instance
	publishDelay time.Duration        // from withdrawal to publication of the view
	acknowledged bool
	unavailable  bool // no view is published
}

func (p *fakeCallers) ViewReflects(string, uint64) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return "discovery is still starting", !p.unavailable
}

func (p *fakeCallers) Withdraw(_ string, instances []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.withdrawnAt == nil {
		p.withdrawnAt = map[string]time.Time{}
	}
	for _, id := range instances {
		if _, again := p.withdrawnAt[id]; !again {
			p.withdrawnAt[id] = time.Now()
		}
	}
}

func (p *fakeCallers) Reinstate(_, instance string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.withdrawnAt, instance)
}

func (p *fakeCallers) isWithdrawn(instance string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, withdrawn := p.withdrawnAt[instance]
	return withdrawn
}

func (p *fakeCallers) StaleCallers(_ string, instances []string) (out routing.StaleCallers) {
	p.mu.Lock()
	defer p.mu.Unlock()
	withdrawnAt, leaves := p.withdrawnAt[instances[0]]
	switch published := time.Since(withdrawnAt) - p.publishDelay; {
	case p.acknowledged:
	case !leaves || published < 0:
		out.Reason = "the current endpoint list, which still includes the instance"
	case published < routing.AckGracePeriod:
		out.Add(1, func() string { return "service/web" })
		out.RemainingWait = routing.AckGracePeriod - published
	}
	return out
}

func (p *fakeCallers) setUnavailable(yes bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unavailable = yes
}

func (p *fakeCallers) publishAfter(late time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publishDelay = late
}

func (p *fakeCallers) setAcknowledged(done bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.acknowledged = done
}

func TestStop_WaitsForCallersUpToGracePeriod(t *testing.T) {
	withCallers(t, 3, func(r *fixture, _ *replica, p *fakeCallers) {
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		time.Sleep(10 * time.Second)
		if n := len(r.live("hello-00001")); n != 3 {
			t.Fatalf("live instances before the acknowledgement = %d, want 3", n)
		}
		p.setAcknowledged(true)
		r.within(2*time.Second, "the instance stops", func() bool { return len(r.live("hello-00001")) == 2 })
		p.setAcknowledged(false)
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		time.Sleep(14 * time.Second)
		if n := len(r.live("hello-00001")); n != 2 {
			t.Fatalf("live instances within the grace period = %d, want 2", n)
		}
		r.within(4*time.Second, "the instance stops after the grace period", func() bool { return len(r.live("hello-00001")) == 1 })
	})
}

func TestStop_GracePeriodStartsAtPublication(t *testing.T) {
	withCallers(t, 3, func(r *fixture, c *replica, p *fakeCallers) {
		p.publishAfter(slo.MaxBatchWindow) // as under overload
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(time.Second, "the stop waits for the view", func() bool { return pendingCallers(c) != "" })
		time.Sleep(slo.MaxBatchWindow + 14*time.Second)
		if n := len(r.live("hello-00001")); n != 3 {
			t.Fatalf("live instances within the grace period = %d, want 3", n)
		}
		if got := c.PendingStops("hello"); len(got) != 1 || time.Until(got[0].Until) > time.Second {
			t.Errorf("PendingStops = %+v, want one that expires within 1s", got)
		}
		r.within(4*time.Second, "the instance stops after the grace period", func() bool { return len(r.live("hello-00001")) == 2 })
		p.publishAfter(time.Hour)
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		r.within(slo.MaxBatchWindow+20*time.Second, "the instance stops without a published view", func() bool { return len(r.live("hello-00001")) == 1 })
	})
}

func TestStop_InterruptedRestartReinstatesTheProcessThatItKeeps(t *testing.T) {
	withCallers(t, 1, func(r *fixture, _ *replica, p *fakeCallers) {
		old := r.live(rev1)[0]
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		r.within(time.Minute, "the old process is withdrawn", func() bool { return p.isWithdrawn(old.ID) })
		for _, i := range r.live(rev1) {
			if i.ID != old.ID {
				r.hosts.FailReadiness(i)
			}
		}
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(2*time.Second, "it returns, although callers are slow", func() bool { return !p.isWithdrawn(old.ID) })
		time.Sleep(time.Minute)
		if got := r.hosts.Running(); len(got) != 1 || got[0].ID != old.ID || p.isWithdrawn(old.ID) {
			t.Errorf("running: %+v, withdrawn: %v; want only %s, in the view", got, p.isWithdrawn(old.ID), old.ID)
		}
	})
}

func TestStop_RepeatedRestartsLeaveAProcessInTheView(t *testing.T) {
	withCallers(t, 1, func(r *fixture, _ *replica, p *fakeCallers) {
		old := r.live(rev1)[0]
		restart := func() { r.write("hello", func(d *service.Desired) { d.RestartGeneration++ }) }
		restart()
		r.within(time.Minute, "a replacement runs", func() bool { return len(r.hosts.Running()) == 2 })
		running := r.hosts.Running()
		next := running[slices.IndexFunc(running, func(i fleet.Instance) bool { return i.ID != old.ID })]
		restart()
		r.within(time.Minute, "the replacement is withdrawn", func() bool { return p.isWithdrawn(next.ID) })
		time.Sleep(3 * time.Second) // it becomes ready meanwhile
		restart()
		for range 1200 {
			if !slices.ContainsFunc(r.live(rev1), func(i fleet.Instance) bool { return !p.isWithdrawn(i.ID) }) {
				t.Fatalf("no process is in the view: %+v", r.live(rev1))
			}
			time.Sleep(50 * time.Millisecond)
		}
	})
}

func (p *fakeCallers) Changed() <-chan struct{} { return nil }
