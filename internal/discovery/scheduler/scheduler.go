// Package scheduler assigns instances to probers, sets probe intervals and receives the results.
package scheduler

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// UnreachableAfter is how long a prober may send nothing before its targets are reassigned.
	UnreachableAfter = 5 * time.Second
	// heartbeatOverdue is the longest expected gap between messages from a healthy prober.
	heartbeatOverdue = 2500 * time.Millisecond
	// ReconnectGrace is how long a new leader waits for known probers to reconnect.
	ReconnectGrace = 10 * time.Second
	// ForgetAfter is how long an unreachable prober stays registered.
	ForgetAfter = time.Hour
	// HandoverTicks is how many seconds results from a target's previous probers are still accepted.
	HandoverTicks = 10
	// ResultTTLTicks is how many seconds a probe result stays valid: the longest probe interval.
	ResultTTLTicks = 10
)

// ProberRecord is the stored identity and state of a prober. The assignment follows from the records of
// all probers, so a change of targets needs no write.
type ProberRecord struct {
	Name      string `json:"name"`
	Zone      string `json:"zone"`
	NumericID uint32 `json:"handle"` // never reused
	// Version is the assignment version that last changed the record.
	Version uint64 `json:"version"`
	// Inactive marks an unreachable prober whose targets went to others.
	Inactive bool `json:"inactive,omitempty"`
	// Expired marks a prober that was removed. Its record remains to reserve NumericID.
	Expired bool `json:"expired,omitempty"`
}

// KindProber holds the registered probers, by name.
var KindProber = kind.Define(kind.Of[ProberRecord]{Name: "prober", Uncached: true})

// Config connects a Scheduler to the rest of discovery.
type Config struct {
	Discarded *outcome.Discards
	Log       *slog.Logger
	Now       func() time.Time

	Epoch          func() view.Epoch
	Commit         func(context.Context, []store.Write) error
	ReadinessCheck func(service, revision string) fleet.NetworkCheck

	OnAvailability func() // called when Scheduler.HasProbers changes; it must not wait for the Scheduler
}

// Scheduler assigns targets, the instances to probe, to probers while this replica leads. It is safe for
// concurrent use. The methods that withdrawals depend on never wait for its lock, for which all probers' streams compete.
type Scheduler struct {
	cfg         Config
	probeBytes  atomic.Uint64
	anyProbers  atomic.Bool // see HasProbers
	byNumericID sync.Map    // a copy of probersByNumericID, for reading names and isSuspect

	updatesMu sync.Mutex
	updates   []func() // changes of targets that wait for mu

	mu       sync.Mutex // take it with lock
	closed   bool
	lastTick int64

	probers            map[string]*registeredProber // by name
	probersByNumericID map[uint32]*registeredProber
	targets            map[uint32]*Target // by numeric instance ID
	handovers          map[*Target]handover
	deliveries         []delivery // a buffer for ProberStream.Submit
	// pendingDeletes names the probers whose records must be deleted.
	pendingDeletes       map[string]bool
	version              uint64        // of the newest assignment
	maxProberID          uint32        // highest numeric prober ID issued
	probersChanged       bool          // the records or the assignment may be out of date
	reassignPendingSince time.Time     // when a prober became unreachable; zero once reassigned
	wake                 chan struct{} // wakes Run
	noProberReachable    bool

	settings      map[serviceZone]*probeSettings // the latest, so that targets can share them
	starting      map[*Target]bool               // targets probed at StartupInterval
	activeProbers []Node                         // the probers that the current assignment uses, sorted
	picker        picker                         // assigns targets to activeProbers
	waiting       map[*Target]bool               // targets for which no prober had room
	numProbed     int                            // targets with a prober
}

type registeredProber struct {
	ProberRecord
	stored       bool          // the record is in the store
	stream       *ProberStream // nil while disconnected
	lastSeen     time.Time     // local clock; initially when this leader started
	deadline     time.Time     // the prober is unreachable after this time
	left         bool          // see ProberStream.Leave
	unreachable  bool          // its targets go to other probers
	health       *eligibility.ProberHealth
	isSuspect    atomic.Bool // see judge
	trustedAt    int64       // the tick from which its failures count again
	results      int         // received in this tick
	lastProbe    time.Time   // zero if no result has arrived
	suspectSince time.Time   // zero unless most of its probes fail, or it has lost a network
	cutOffSince  time.Time   // zero unless all of its probes fail
	newlySilent  int         // targets that have stopped answering it since any target last answered

	targets   map[uint32]bool // by numeric ID; true if the target is in another zone
	crossZone int             // number of true values in targets

	lostNetworks map[netip.Prefix]int64 // the tick from which its failures count again in each
}

func newProber(r ProberRecord) *registeredProber {
	return &registeredProber{
		ProberRecord: r, targets: map[uint32]bool{}, health: eligibility.NewProberHealth(ResultTTLTicks),
		lostNetworks: map[netip.Prefix]int64{},
	}
}

// lock takes sc.mu, and applies the updates that were waiting for it.
func (sc *Scheduler) lock() {
	sc.mu.Lock()
	sc.applyUpdatesLocked()
}

func (sc *Scheduler) applyUpdatesLocked() {
	sc.updatesMu.Lock()
	updates := sc.updates
	sc.updates = nil
	sc.updatesMu.Unlock()
	for _, apply := range updates {
		apply()
	}
}

// update calls apply with sc.mu held, but does not wait for that. Later calls of any method see its effect.
func (sc *Scheduler) update(apply func()) {
	if sc.mu.TryLock() {
		defer sc.mu.Unlock()
		sc.applyUpdatesLocked()
		apply()
		return
	}
	sc.updatesMu.Lock()
	defer sc.updatesMu.Unlock()
	if sc.updates = append(sc.updates, apply); len(sc.updates) == 1 {
		go func() {
			sc.lock()
			defer sc.mu.Unlock()
		}()
	}
}

// scheduleFullPlan makes Run store the probers and, if they differ, reassign all instances.
func (sc *Scheduler) scheduleFullPlan() {
	sc.probersChanged = true
	notify.Signal(sc.wake)
}

// ProberName returns the name of the prober with the given numeric ID, or "" if it is unknown.
func (sc *Scheduler) ProberName(numericID uint32) string {
	if m, ok := sc.byNumericID.Load(numericID); ok {
		return m.(*registeredProber).Name
	}
	return ""
}

func (sc *Scheduler) addProber(m *registeredProber) {
	sc.probers[m.Name], sc.probersByNumericID[m.NumericID] = m, m
	sc.byNumericID.Store(m.NumericID, m)
	sc.maxProberID = max(sc.maxProberID, m.NumericID)
}

func (sc *Scheduler) sortedProbers() []*registeredProber {
	return slices.SortedFunc(maps.Values(sc.probers), func(a, b *registeredProber) int { return cmp.Compare(a.Name, b.Name) })
}

// New returns a Scheduler that resumes from the documents of KindProber. Stored probers keep their
// targets if they reconnect within ReconnectGrace.
func New(cfg Config, docs []store.Document, lastTick int64) *Scheduler {
	now := time.Now()
	sc := &Scheduler{
		cfg: cfg, probers: map[string]*registeredProber{}, probersByNumericID: map[uint32]*registeredProber{},
		targets: map[uint32]*Target{}, handovers: map[*Target]handover{}, pendingDeletes: map[string]bool{},
		wake: make(chan struct{}, 1), starting: map[*Target]bool{}, waiting: map[*Target]bool{},
		settings: map[serviceZone]*probeSettings{}, lastTick: lastTick,
	}
	for _, d := range docs {
		var r ProberRecord
		if err := json.Unmarshal(d.Body, &r); err != nil || r.Name != d.Name || r.NumericID == 0 {
			sc.cfg.Log.Warn("skipping a corrupt prober record", "record", d.Key, "error", err)
			continue
		}
		m := newProber(r)
		if m.stored, m.lastSeen, m.unreachable = true, now, r.Expired || r.Inactive; !m.unreachable {
			m.deadline = now.Add(ReconnectGrace)
		}
		sc.addProber(m)
		sc.version = max(sc.version, r.Version)
	}
	sc.anyProbers.Store(sc.hasProbers())
	sc.activeProbers = sc.reachableProbers()
	sc.picker = newPicker(sc.activeProbers, MaxTargets)
	return sc
}

// CheckProbers flags probers that are unreachable or whose probes mostly fail. Call it every tick.
func (sc *Scheduler) CheckProbers() {
	sc.lock()
	defer sc.mu.Unlock()
	now := time.Now()
	reachable, anyOverdue := 0, false
	probers := sc.sortedProbers()
	anyConnected := slices.ContainsFunc(probers, func(m *registeredProber) bool { return m.stream != nil && !m.left })
	for _, m := range probers {
		switch timedOut := now.After(m.deadline); {
		case timedOut && m.left && anyConnected && !m.Expired:
			m.unreachable = true
			sc.expireProber(m)
		case timedOut && !m.unreachable:
			m.unreachable = true
			if sc.reassignPendingSince.IsZero() {
				sc.reassignPendingSince = now
			}
			sc.cfg.Log.Warn("alert: prober is unreachable; reassigning its targets", "prober", m.Name, "zone", m.Zone, "for",
				now.Sub(m.lastSeen).Round(time.Second))
		case !timedOut && m.unreachable:
			m.unreachable = false
			sc.scheduleFullPlan()
			sc.cfg.Log.Info("prober is reachable again", "prober", m.Name, "zone", m.Zone)
		case timedOut && !m.Expired && now.Sub(m.lastSeen) > ForgetAfter:
			sc.expireProber(m)
		}
		if !m.unreachable {
			reachable++
			anyOverdue = anyOverdue || now.Sub(m.lastSeen) > heartbeatOverdue
		}
	}
	// Delay reassignment while other probers are overdue, since they may be about to fail too.
	if !sc.reassignPendingSince.IsZero() && (!anyOverdue || now.Sub(sc.reassignPendingSince) > UnreachableAfter) {
		sc.reassignPendingSince = time.Time{}
		sc.scheduleFullPlan()
	}
	sc.updateAllUnreachable(reachable)
	sc.updateSuspects()
}

// expireProber removes a prober that has left, or has been unreachable for longer than ForgetAfter.
func (sc *Scheduler) expireProber(m *registeredProber) {
	m.Expired, m.stored = true, false
	sc.cfg.Log.Info("removing a prober that has stopped, or has been unreachable for too long", "prober", m.Name, "zone", m.Zone)
	if m.NumericID != sc.maxProberID { // keep the highest ID stored, so that IDs are not reused
		delete(sc.probers, m.Name)
		delete(sc.probersByNumericID, m.NumericID)
		sc.byNumericID.Delete(m.NumericID)
		sc.pendingDeletes[m.Name] = true
	}
	sc.scheduleFullPlan()
	sc.updateAvailability()
}

func (sc *Scheduler) updateAvailability() {
	if now := sc.hasProbers(); sc.anyProbers.Swap(now) != now {
		sc.cfg.OnAvailability()
	}
}

// updateAllUnreachable recomputes the result of AllUnreachable and logs any change.
func (sc *Scheduler) updateAllUnreachable(numReachable int) {
	switch none := numReachable == 0 && sc.hasProbers(); {
	case none && !sc.noProberReachable:
		sc.noProberReachable = true
		sc.cfg.Log.Error("alert: all probers are unreachable; missing probe results do not eject instances", "probers",
			slices.Sorted(maps.Keys(sc.probers)), "instances", len(sc.targets))
	case !none && sc.noProberReachable:
		sc.noProberReachable = false
		sc.cfg.Log.Info("a prober is reachable again; probing has resumed")
	}
}

// updateSuspects marks the probers that fail most probes or have lost a network as suspect, and logs changes.
func (sc *Scheduler) updateSuspects() {
	for _, m := range sc.sortedProbers() {
		if !m.health.ReachesNone(sc.lastTick + 1) {
			m.cutOffSince = time.Time{}
		} else if m.cutOffSince.IsZero() {
			m.cutOffSince = sc.cfg.Now()
		}
		sc.findLostNetworks(m)
		switch suspect := m.health.Suspect(sc.lastTick+1) || len(m.lostNetworks) > 0; {
		case suspect && m.suspectSince.IsZero():
			m.suspectSince = sc.cfg.Now()
			sc.cfg.Log.Error("alert: prober is suspect; its failures now require confirmation",
				"prober", m.Name, "zone", m.Zone, "reason", sc.describeProbeFailures(m))
		case !suspect && !m.suspectSince.IsZero():
			sc.cfg.Log.Info("prober is no longer suspect", "prober", m.Name, "for", sc.cfg.Now().Sub(m.suspectSince).Round(time.Second))
			m.suspectSince = time.Time{}
		}
	}
}

// suspicionTicks is how long a prober's failures are disregarded after it was last suspect. When its network
// recovers, probes that began earlier are still timing out, or waiting for the end of their tick.
const suspicionTicks = 4

// judge updates the result of IsSuspect.
func (m *registeredProber) judge(tick int64) {
	if m.health.Suspect(tick) {
		m.trustedAt = tick + suspicionTicks
	}
	m.isSuspect.Store(tick < m.trustedAt)
}

// IsSuspect reports whether most targets of the prober with the given numeric ID are failing, or just were.
func (sc *Scheduler) IsSuspect(prober uint32) bool {
	m, ok := sc.byNumericID.Load(prober)
	return ok && m.(*registeredProber).isSuspect.Load()
}

func (sc *Scheduler) describeProbeFailures(m *registeredProber) string {
	failed, total := m.health.Counts(sc.lastTick + 1)
	text := fmt.Sprintf("%d of %d recently probed targets failed", failed, total)
	if len(m.lostNetworks) > 0 {
		first := slices.MinFunc(slices.Collect(maps.Keys(m.lostNetworks)), netip.Prefix.Compare)
		text += fmt.Sprintf(", including all in %s, where requests succeed", first)
	}
	return text
}

// ProberState describes a prober for operators.
type ProberState struct {
	Name, Zone        string
	Connected         bool
	SinceLastSeen     time.Duration
	Unreachable       bool // its targets go to other probers
	Targets           int
	CrossZone         int       // number of targets in other zones
	AssignmentVersion uint64    // increases whenever the set of probers changes
	LastProbe         time.Time // zero if no result has arrived
	SuspectSince      time.Time // zero unless most of its probes fail, or it has lost a network
	SuspectReason     string
	// CutOff is set if it has reached no target for cutOffDelay. With few targets, that does not make it suspect.
	CutOff bool
}

// cutOffDelay gives sources and clients the time to confirm that a prober's targets are down.
const cutOffDelay = 30 * time.Second

// Probers returns the probers, sorted by name, and the number of targets left without one.
func (sc *Scheduler) Probers() (probers []ProberState, unassigned int) {
	sc.lock()
	defer sc.mu.Unlock()
	for _, m := range sc.sortedProbers() {
		if m.Expired {
			continue
		}
		s := ProberState{
			Name: m.Name, Zone: m.Zone, Connected: m.stream != nil, SinceLastSeen: time.Since(m.lastSeen), Unreachable: m.unreachable,
			Targets: len(m.targets), CrossZone: m.crossZone, AssignmentVersion: sc.version, LastProbe: m.lastProbe, SuspectSince: m.suspectSince,
			CutOff: !m.cutOffSince.IsZero() && sc.cfg.Now().Sub(m.cutOffSince) >= cutOffDelay,
		}
		if !m.suspectSince.IsZero() {
			s.SuspectReason = sc.describeProbeFailures(m)
		}
		probers = append(probers, s)
	}
	if len(sc.activeProbers) > 0 {
		unassigned = len(sc.waiting)
	}
	return probers, unassigned
}

// HasProbers reports whether any prober is registered, even if it is currently unreachable.
func (sc *Scheduler) HasProbers() bool { return sc.anyProbers.Load() }

func (sc *Scheduler) hasProbers() bool {
	for _, m := range sc.probers {
		if !m.Expired {
			return true
		}
	}
	return false
}

// EverHadProbers reports whether a prober has ever joined the cluster. The record of the newest one
// is kept even after it expires.
func (sc *Scheduler) EverHadProbers() bool {
	sc.lock()
	defer sc.mu.Unlock()
	return len(sc.probers) > 0
}

// AllUnreachable reports whether there are probers and none of them is reachable.
func (sc *Scheduler) AllUnreachable() bool {
	sc.lock()
	defer sc.mu.Unlock()
	return sc.noProberReachable
}

// AnyRegistered returns what [Scheduler.HasProbers] would, given the documents of KindProber.
func AnyRegistered(docs []store.Document) bool {
	return slices.ContainsFunc(docs, func(d store.Document) bool {
		r, err := KindProber.Decode(d.Body)
		return err == nil && !r.Expired
	})
}
