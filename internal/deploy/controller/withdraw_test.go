package controller_test

import (
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// pickers are callers who do not acknowledge that instances leave until a test
// lets them, or their time since the publication of that has passed.
type pickers struct {
	mu   sync.Mutex
	told map[string]time.Time // :: instance → when it was said that it leaves
	late time.Duration        // after that its view is published
	done bool
	away bool // no view is published
}

func (p *pickers) ViewReflects(string, uint64) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return "the discovery plane has not begun yet", !p.away
}

func (p *pickers) Withdraw(_ string, instances []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.told == nil {
		p.told = map[string]time.Time{}
	}
	for _, id := range instances {
		if _, again := p.told[id]; !again {
			p.told[id] = time.Now()
		}
	}
}

func (p *pickers) MayPick(_ string, instances []string) (out routing.StaleCallers) {
	p.mu.Lock()
	defer p.mu.Unlock()
	told, leaves := p.told[instances[0]]
	switch published := time.Since(told) - p.late; {
	case p.done:
	case !leaves || published < 0:
		out.Reason = "the view, which names it still"
	case published < routing.Grace:
		out.Add(1, func() string { return "service/web" })
		out.Remaining = routing.Grace - published
	}
	return out
}

func (p *pickers) stayAway(yes bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.away = yes
}

func (p *pickers) publishAfter(late time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.late = late
}

func (p *pickers) let(done bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done = done
}

func TestAStopIsWithdrawnFirstAndWaitsForCallersForFifteenSecondsAtMost(t *testing.T) {
	called(t, 3, func(r *rig, _ *running, p *pickers) {
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		time.Sleep(10 * time.Second)
		if n := len(r.live("hello-00001")); n != 3 {
			t.Fatalf("%d run though a caller has not acknowledged that one leaves", n)
		}
		p.let(true)
		r.within(2*time.Second, "it is stopped once they have", func() bool { return len(r.live("hello-00001")) == 2 })
		p.let(false)
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		time.Sleep(14 * time.Second)
		if n := len(r.live("hello-00001")); n != 2 {
			t.Fatalf("%d run before the time of the last caller has passed", n)
		}
		r.within(4*time.Second, "it is stopped when that has passed", func() bool { return len(r.live("hello-00001")) == 1 })
	})
}

func TestCallersHaveTheirTimeFromThePublicationOfTheViewHoweverLateThatIs(t *testing.T) {
	called(t, 3, func(r *rig, c *running, p *pickers) {
		p.publishAfter(slo.MaxBatchWindow) // as where there is more to send than can be sent
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(time.Second, "its stop waits for the view", func() bool { return waits(c) != "" })
		time.Sleep(slo.MaxBatchWindow + 14*time.Second)
		if n := len(r.live("hello-00001")); n != 3 {
			t.Fatalf("%d run before the time of callers has passed since the view without it was published", n)
		}
		if got := c.PendingStops("hello"); len(got) != 1 || time.Until(got[0].Until) > time.Second {
			t.Errorf("it is said to wait as %+v", got)
		}
		r.within(4*time.Second, "it is stopped when that has passed", func() bool { return len(r.live("hello-00001")) == 2 })
		p.publishAfter(time.Hour)
		r.write("hello", func(d *service.Desired) { d.Instances = 1 })
		r.within(slo.MaxBatchWindow+20*time.Second, "it is stopped though no view is published", func() bool { return len(r.live("hello-00001")) == 1 })
	})
}

func (p *pickers) Changed() <-chan struct{} { return nil }
