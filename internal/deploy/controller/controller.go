package controller

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/watchcache"
	"github.com/fairlead-platform/fairlead/view"
)

// Config of a Control. Store, Hosts and Gateways are required.
type Config struct {
	Store    store.Store
	Hosts    Hosts
	Gateways Gateways
	// Callers pick instances by views; nil means that nobody does.
	Callers Callers
	// Verdicts of instances, which new ones wait for; nil is none.
	Verdicts Verdicts
	// Dwell is how long an instance must be live without a break to be ready; zero means 3 s.
	Dwell time.Duration
	// Warm is for how long the revision that led the traffic before is kept
	// running, so that going back is one write; zero means 10 min, negative none.
	Warm time.Duration
	// DigestKey keys the digests of templates; empty means the store's incarnation.
	DigestKey string
	// SetGateways is given the known gateways, and the epoch that they are known
	// under, whenever either changes; hosts dial them. It must not block. Nil is nobody.
	SetGateways func(view.Epoch, []service.Gateway)
	// Logger; nil discards.
	Logger *slog.Logger
	// Metrics registry; nil registers nowhere.
	Metrics *prometheus.Registry
	// Rand is the source of random parts of identities; nil means crypto/rand.
	Rand io.Reader
}

// Intervals that are the same everywhere.
const (
	passEvery     = 2 * time.Second
	memberEvery   = time.Second
	recordEvery   = 10 * time.Second
	commandWait   = 15 * time.Second
	prepareWait   = 2 * time.Minute
	publishWait   = 30 * time.Second
	absenceRule   = time.Hour
	hostGone      = 30 * time.Second
	pollsFor      = 10 * time.Second
	hostPatience  = 10 * time.Second
	reportWait    = 5 * time.Second
	doubtFor      = 5 * time.Second
	defaultDwell  = 3 * time.Second
	defaultWarm   = 10 * time.Minute
	settleEvery   = 100 * time.Millisecond
	firstPause    = time.Second
	longestPause  = 30 * time.Second
	eraseAtOnce   = 100
	retryOfUnsure = 100 * time.Millisecond
)

// Control is the deploy controller. It works while its replica is the leader; see [Control.Task].
type Control struct {
	cfg     Config
	elector *leader.Elector
	metrics *metrics
	ids     *idGenerator
	latest  atomic.Pointer[term] // may have ended, or not have started yet
	// restoreAlert outlives the term, because the next term cannot detect the same restore.
	restoreAlert *alertSet
}

// New returns a controller whose Task must be run by elector.
func New(elector *leader.Elector, cfg Config) *Control {
	cfg.Dwell = cmp.Or(cfg.Dwell, defaultDwell)
	cfg.Warm = cmp.Or(cfg.Warm, defaultWarm)
	cfg.Verdicts = cmp.Or[Verdicts](cfg.Verdicts, trusting{})
	cfg.Callers = cmp.Or[Callers](cfg.Callers, nobodyCalls{})
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Rand = cmp.Or(cfg.Rand, rand.Reader)
	if cfg.DigestKey == "" {
		cfg.DigestKey = cfg.Store.Incarnation()
	}
	if cfg.SetGateways == nil {
		cfg.SetGateways = func(view.Epoch, []service.Gateway) {}
	}
	return &Control{
		cfg: cfg, elector: elector, metrics: newMetrics(cfg.Metrics),
		ids:          &idGenerator{rand: cfg.Rand, entropy: ulid.Monotonic(cfg.Rand, 0)},
		restoreAlert: &alertSet{log: cfg.Logger},
	}
}

// Task returns the leader task that runs the controller.
func (c *Control) Task() leader.Task {
	return leader.Task{
		Index: func(lead *leader.Term) watchcache.Index {
			t := c.newTerm(lead)
			c.latest.Store(t)
			return t
		},
		Run: func(ctx context.Context, _ *leader.Term) { c.latest.Load().run(ctx) },
	}
}

// current returns the running term, or nil if this replica is not leading.
func (c *Control) current() *term {
	if t := c.latest.Load(); t != nil && t.lead == c.elector.Term() {
		return t
	}
	return nil
}

// awaitTerm is like current, but waits briefly during start-up and fails instead of returning nil.
func (c *Control) awaitTerm(ctx context.Context) (*term, error) {
	c.elector.AwaitTerm(ctx)
	if t := c.current(); t != nil {
		return t, nil
	}
	return nil, cmp.Or(ctx.Err(), c.elector.NotLeading())
}

// NeedsOperator says what only a person can settle about the service; empty when nothing.
func (c *Control) NeedsOperator(name string) string {
	if t := c.current(); t != nil {
		return t.reconciler.needsOperator(name)
	}
	return ""
}

// RetryAt is when a saga that waits is tried again, by this leader's own clock;
// zero where it knows of no wait.
func (c *Control) RetryAt(id string) time.Time {
	if t := c.current(); t != nil {
		return t.clocks.until(id)
	}
	return time.Time{}
}

// AssessHosts sets the placement inputs of w that depend on the leader's clocks and verdicts. It
// does nothing on a standby.
func (c *Control) AssessHosts(w *service.World) {
	if t := c.current(); t != nil {
		own := t.cluster.world()
		w.Gone, w.Load, w.Poor = own.Gone, own.Load, own.Poor
	}
}

// Stops of a service that wait until callers have acknowledged that instances
// leave; none where this control does not lead.
func (c *Control) Stops(name string) []service.StopWait {
	if t := c.current(); t != nil {
		return t.stops.of(name)
	}
	return nil
}

// Standings is the one table of who may route by what, of every service of the
// store and of those named beside them; hold says who holds a service's view. Nil
// is not known: this control does not lead.
func (c *Control) Standings(beside []string, hold func(service string) routing.Holding) []routing.Standing {
	t := c.current()
	if t == nil {
		return nil
	}
	all := map[string]*service.Snapshot{}
	for _, name := range beside {
		all[name] = &service.Snapshot{Service: name}
	}
	for _, s := range t.mirror.all() {
		all[s.Service] = s
	}
	w := t.cluster.world()
	out := make([]routing.Standing, 0, len(all))
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, all[name].Standing(w, hold(name)))
	}
	return out
}
