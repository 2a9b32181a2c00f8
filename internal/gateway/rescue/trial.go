// Package rescue keeps a bad release from its users, and finds out whether it is one.
//
// While a revision is on [Trial], its baseline still runs. A request that the revision fails, and that is safe to
// repeat, is tried on both in random order, and the client gets the first success. The requests for a path that keeps
// failing, safe or not, are divided between the two at random. In both cases chance alone decides which side sees
// a request, so the results show whether the revision is the cause. Once they convict it, the breaker sends its
// traffic to the baseline.
//
// A request that stalls is hedged, and a rehearsal can convict the revision before any client has met it. Both draw on
// the service's [Memory].
//
// The package uses no I/O or goroutines, and its clock and chance are given to it.
package rescue

import (
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const (
	// maxPaths limits the paths with a record of their own. Further ones share one.
	maxPaths = 64
	// A path may have budgetBurst rescues in a row that help nobody, and after that one for every failuresPerRescue
	// failures. An outage of both sides therefore adds at most three attempts for that many failures.
	budgetBurst, failuresPerRescue = 10, 20
	// streakToDivide is how many failures in a row divide a path's requests.
	streakToDivide = 3
	// revisionShare is the part of a divided path's requests that stays with the revision. It is small so that few
	// fail, and each of those that do is strong evidence.
	revisionShare = 0.25
)

// Config describes a [Trial].
type Config struct {
	Revision, Baseline string
	// FalseConvictions bounds the probability that the trial convicts an innocent revision, however long it lasts.
	FalseConvictions float64
	Now              func() time.Time
	// Random returns a number in [0, 1).
	Random func() float64
}

// Trial is what one proxy knows about an unverified revision. It is safe for concurrent use.
type Trial struct {
	cfg Config
	// alert is set while requests that succeed matter too: during the rehearsal, while the breaker is open, or if a path has a streak.
	alert atomic.Bool
	// holding is set once a request that cannot be hedged has stalled on the revision.
	holding atomic.Bool

	mu         sync.Mutex
	rehearsing bool
	lostPages  []Path // sorted
	paths      map[Path]*pathRecord
	streaks    int // paths whose streak is not zero
	tests      tests
	overall    signTest
	rescued    uint64
	unrescued  uint64
	conviction *routing.Conviction // nil while the breaker is closed
	reopens    time.Time
}

// pathRecord exists once a request for the path has failed.
type pathRecord struct {
	path   Path
	budget float64 // in rescues
	// unhelpful is set if the latest rescue has helped nobody.
	unhelpful bool
	// streak counts the revision's latest failures in a row that could not be repeated, or that the baseline answered.
	streak int
	// onlyInRevision is set once the baseline has shown that it lacks the path, whose requests are then never divided.
	onlyInRevision bool
	test           signTest
	domains        domains
	// The latest statuses of a failure of the revision, and of a success of the baseline.
	status, baselineStatus string
}

// compared reports whether the revision has failed the path, and the baseline has served it.
func (r *pathRecord) compared() bool { return r.status != "" && r.baselineStatus != "" }

// earn adds to the path's budget.
func (r *pathRecord) earn(rescues float64) { r.budget = min(r.budget+rescues, budgetBurst) }

// NewTrial returns a trial without evidence.
func NewTrial(cfg Config) *Trial {
	return &Trial{cfg: cfg, paths: map[Path]*pathRecord{}, tests: tests{errorRate: cfg.FalseConvictions}}
}

// Sides returns the names of the revision and its baseline.
func (t *Trial) Sides() (revision, baseline string) { return t.cfg.Revision, t.cfg.Baseline }

// Conviction returns the finding against the revision while the breaker is open.
func (t *Trial) Conviction() (_ routing.Conviction, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.breakerOpenLocked() {
		return routing.Conviction{}, false
	}
	c := *t.conviction
	c.Rescued, c.Unrescued, c.Holding = t.rescued, t.unrescued, t.holding.Load()
	return c, true
}

// breakerOpenLocked reports whether the revision stands convicted. Once that lapses, it is tried afresh.
func (t *Trial) breakerOpenLocked() bool {
	if t.conviction != nil && !t.cfg.Now().Before(t.reopens) {
		clear(t.paths)
		t.conviction, t.overall, t.streaks = nil, signTest{}, 0
		t.updateAlertLocked()
	}
	return t.conviction != nil
}

// recordLocked returns the record of a path, which it adds if necessary.
func (t *Trial) recordLocked(p Path) *pathRecord {
	if r := t.findLocked(p); r != nil {
		return r
	}
	if len(t.paths) >= maxPaths {
		p = otherPaths
	}
	t.paths[p] = &pathRecord{path: p, budget: budgetBurst}
	return t.paths[p]
}

// findLocked returns the record that covers a path, or nil.
func (t *Trial) findLocked(p Path) *pathRecord {
	if r := t.paths[p]; r != nil {
		return r
	}
	return t.paths[otherPaths]
}

func (t *Trial) setStreakLocked(r *pathRecord, n int) {
	if r.streak > 0 {
		t.streaks--
	}
	if n > 0 {
		t.streaks++
	}
	r.streak = n
	t.updateAlertLocked()
}

func (t *Trial) updateAlertLocked() {
	t.alert.Store(t.rehearsing || t.streaks > 0 || t.conviction != nil)
}

// weighLocked adds an observation about a path, and opens the breaker if that convicts the revision. The test of all
// paths together finds a release that breaks everything soonest. That of each path is not diluted by others, which
// may fail at random on both sides.
func (t *Trial) weighLocked(r *pathRecord, o observation) {
	if t.conviction != nil {
		return
	}
	t.overall.add(o, &t.tests)
	r.test.add(o, &t.tests)
	decisive := &t.overall
	if r.test.convicts() {
		decisive = &r.test
	}
	if !o.adverse || !decisive.convicts() || !r.domains.implicateRevision() {
		return
	}
	example := t.exampleLocked(r)
	t.conviction = &routing.Conviction{
		Revision: t.cfg.Revision, Baseline: t.cfg.Baseline,
		Request: string(example.path), Status: example.status, BaselineStatus: example.baselineStatus,
		Adverse: decisive.adverse, Comparisons: decisive.observations, Rehearsed: t.rehearsing,
		ID: math.Float64bits(t.cfg.Random()),
	}
	t.reopens = t.cfg.Now().Add(routing.BreakerPeriod)
	t.updateAlertLocked()
}

// exampleLocked returns the path that a conviction names: the latest, unless only others have been compared.
func (t *Trial) exampleLocked(latest *pathRecord) *pathRecord {
	if latest.compared() {
		return latest
	}
	for _, p := range slices.Sorted(maps.Keys(t.paths)) {
		if r := t.paths[p]; r.compared() {
			return r
		}
	}
	return latest
}

// Domain is what can fail apart from its revision: a host, or an instance if the revision is on one host.
type Domain struct {
	Name string
	Only bool // the revision has no other
}

// MachineOf returns the name of the host at an endpoint's address, for a client that knows no other.
func MachineOf(address string) string {
	return address[:max(0, strings.LastIndexByte(address, ':'))]
}

// domains summarizes where a revision has failed.
type domains struct {
	first   Domain
	several bool
}

func (d *domains) add(x Domain) {
	switch {
	case x.Name == "": // the request reached no instance
	case d.first.Name == "", d.first.Name == x.Name:
		d.first = x
	default:
		d.several = true
	}
}

// implicateRevision reports whether one bad host or instance cannot explain the failures.
func (d domains) implicateRevision() bool { return d.several || d.first.Only }
