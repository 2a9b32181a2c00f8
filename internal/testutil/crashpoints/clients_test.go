package crashpoints_test

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/view"
)

// clients simulates a fast and a slow client that pick instances from published views and cache them
// across controller crashes. They receive views only in operations with discovery enabled.
type clients struct {
	*gatewaytest.Caller // observes the hosts' messages to gateways
	w                   *cluster

	mu           sync.Mutex
	started      time.Time
	all          []*picker
	waitingSince map[string]time.Time // when a stop started waiting for a view without the instance, by instance
}

type picker struct {
	name   string
	delay  time.Duration // from publication until the client applies a view
	cached *viewclient.CacheEntry
}

func newClients(w *cluster) *clients {
	return &clients{Caller: w.caller, w: w, started: time.Now(), waitingSince: map[string]time.Time{}, all: []*picker{{name: "quick", delay: 100 * time.Millisecond}, {name: "slow", delay: 3 * time.Second}}}
}

// OnWithdraw records a violation if a client can still pick the instance, unless the stop has already
// waited the maximum time for a view to be published, or a successor takes over its address.
func (c *clients) OnWithdraw(instance string) {
	c.Caller.OnWithdraw(instance)
	if _, ok := c.w.handedOver.Load(instance); ok {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if since, waits := c.waitingSince[instance]; waits && time.Since(since) >= slo.MaxBatchWindow+routing.AckGracePeriod {
		return
	}
	for _, p := range c.all {
		if p.cached == nil {
			continue
		}
		if e, _ := p.cached.Received().Endpoint(instance); e.InRotation() {
			fmt.Fprintf(&c.w.violations, "at %s: instance %s is withdrawn, but client %s can still pick it from view %s\n", time.Now().Format(time.StampMilli), instance, p.name, p.cached.Received().Version)
		}
	}
}

// deliver applies a view to a client unless it has a newer one.
func (c *clients) deliver(p *picker, v *view.Service) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if next, err := p.cached.Apply(viewdiff.NewChange(nil, v), time.Since(c.started)); err == nil {
		p.cached = next
	}
}

// waitRecorder records when a stop starts waiting for a view to be published.
type waitRecorder struct {
	*engine.Engine
	c *clients
}

func (a waitRecorder) StaleCallers(service string, instances []string) routing.StaleCallers {
	p := a.Engine.StaleCallers(service, instances)
	a.c.mu.Lock()
	defer a.c.mu.Unlock()
	for _, id := range instances {
		if _, waits := a.c.waitingSince[id]; p.Reason == "" {
			delete(a.c.waitingSince, id)
		} else if !waits {
			a.c.waitingSince[id] = time.Now()
		}
	}
	return p
}

// publisher delivers one controller's views to the clients, which connect shortly after it starts.
type publisher struct {
	c       *clients
	started time.Time
	recent  []publishedView // oldest first
	closed  bool
}

type publishedView struct {
	view *view.Service
	at   time.Duration
}

var _ engine.Publisher = (*publisher)(nil)

// reconnectDelay is how long clients take to connect to a new controller.
const reconnectDelay = 2 * time.Second

func (b *publisher) BeginTerm(view.Epoch) {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	if b.started.IsZero() {
		b.started = time.Now()
	}
}

func (b *publisher) Publish(v *view.Service, _ viewdiff.ChangeKind) {
	if v.Name == view.DirectoryName {
		return
	}
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	if b.closed || v.Name != name {
		return
	}
	b.recent = append(b.recent, publishedView{v, time.Since(b.c.started)})
	for _, p := range b.c.all {
		time.AfterFunc(max(p.delay, reconnectDelay-time.Since(b.started)), func() { b.c.deliver(p, v) })
	}
}

func (b *publisher) StaleCallers(_ string, instances []string) (out routing.StaleCallers) {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	var since publishedView // the view that ended traffic to the instances
	for _, p := range slices.Backward(b.recent) {
		if slices.ContainsFunc(p.view.Endpoints, func(e view.Endpoint) bool { return e.InRotation() && slices.Contains(instances, e.ID) }) {
			break
		}
		since = p
	}
	switch left := since.at + routing.AckGracePeriod - time.Since(b.c.started); {
	case time.Since(b.started) < reconnectDelay:
		out.Reason = "clients that have not reconnected"
	case len(b.recent) == 0 && b.c.all[0].cached != nil:
		out.Reason = "clients with a view from a previous leader"
	case len(b.recent) == 0:
	case since.view == nil:
		out.Reason = "a view that still includes the instance"
	case left <= 0:
	default:
		out.RemainingWait = left
		for _, p := range b.c.all {
			if received := p.cached.Received(); received == nil || received.Version.Compare(since.view.Version) == view.Older {
				out.Add(1, func() string { return p.name })
			}
		}
	}
	return out
}

func (b *publisher) EndTerm() {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	b.closed = true
}

func (b *publisher) Forget(string) {
	b.c.mu.Lock()
	defer b.c.mu.Unlock()
	b.recent = nil
}

func (b *publisher) SampleLoad() slo.Load                        { return slo.Load{} }
func (b *publisher) SetShedding(time.Duration, string)           {}
func (b *publisher) SlowPropagationByService() map[string]string { return nil }
