// Package scheduler assigns instances to probers, sets probe intervals and receives the results.
package scheduler

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// UnreachableAfter is for how long a prober may say nothing before others look at
	// its targets: it beats each second.
	UnreachableAfter = 5 * time.Second
	// overdue is for how long a prober that is well may say nothing.
	overdue = 2500 * time.Millisecond
	// ReconnectGrace is how long a new term waits for the probers that were there.
	ReconnectGrace = 10 * time.Second
	// ForgetAfter is when a prober that is away is none any more.
	ForgetAfter = time.Hour
	// HandoverTicks is for how many ticks the assignment before is accepted.
	HandoverTicks = 10
	// WatchTicks is the interval in which a prober is to have looked at a target
	// for its picture to count: the longest that there is.
	WatchTicks = slowest
)

// ProberRecord is a prober as the store keeps it: who it is, and what it looks
// at.
type ProberRecord struct {
	Name   string `json:"name"`
	Zone   string `json:"zone"`
	Handle uint32 `json:"handle"` // its number in evidence; never used again
	// Version of the assignment that changed this prober's targets last.
	Version uint64   `json:"version"`
	Targets []string `json:"targets"` // instances, sorted
}

func (r ProberRecord) key() store.Key { return store.Key{Kind: KindProber, Name: r.Name} }

func (r ProberRecord) write() store.Write {
	b, err := json.Marshal(r)
	if err != nil { // it holds nothing that JSON cannot say
		panic("discovery: cannot encode a prober: " + err.Error())
	}
	return store.Write{Key: r.key(), Any: true, Body: b}
}

// KindProber is the store kind of a ProberRecord, keyed by prober name.
const KindProber = "prober"

// Config connects a Scheduler to the tick loop.
type Config struct {
	// Lock guards the Scheduler and Eval. It is held for all callbacks except Commit.
	Lock   sync.Locker
	Eval   *evaluate.Evaluator
	Ingest *evidence.Ingest
	Log    *slog.Logger
	Now    func() time.Time

	Epoch     func() view.Epoch
	Commit    func(context.Context, []store.Write) error
	ReadyPath func(service, revision string) string

	OnAssigned     func(id string)                   // the probers of an instance changed
	OnAvailability func()                            // the result of Available changed
	OnFailure      func(handle uint32, at time.Time) // a probe failed
	OnRefused      func()                            // a connection was refused, which is urgent
}

// Scheduler holds the probers and their targets for one leadership term. Callers must hold
// Config.Lock, except for Run, Close and the methods of ProberStream.
type Scheduler struct {
	cfg    Config
	closed bool

	members map[string]*proberMember // :: prober → member
	handles map[uint32]*proberMember // :: its handle → member
	targets map[string]*Target       // :: instance → what is looked at
	before  map[string]bool          // :: instance whose preceding probers are accepted still
	// forgetting are probers whose records are to be erased, by name.
	forgetting map[string]bool
	version    uint64          // of the newest assignment
	top        uint32          // the highest handle that was given
	unlooked   int             // targets that nobody has room for
	stale      bool            // the whole assignment must be recomputed
	lost       time.Time       // when one was found gone whose targets are to be looked at by others; zero is none
	any        bool            // there is a prober that is not away for long
	picks      map[string]Pick // current assignment by instance; used only by Run
	wake       chan struct{}   // holds one: it is to be computed
	blind      bool            // it was said that no prober is heard

	byHandle  evidence.ByHandle[Target] // the targets, by instance handle
	starting  map[uint32]bool           // handles of targets that are probed at the quick interval
	dirty     map[string]bool           // IDs of targets that changed since the last plan
	lookers   []Node                    // the probers that the current assignment uses
	saturated bool                      // one of them is at capacity
}

// proberMember is a prober that is known.
type proberMember struct {
	ProberRecord
	kept    bool          // the store has its record
	stream  *ProberStream // nil while it is not connected
	heard   time.Time     // when, by this control's clock; its term's begin before that
	until   time.Time     // it counts as heard until then
	gone    bool          // silent for too long: others look at its targets
	lost    bool          // silent for so long that it is none any more
	looked  time.Time     // when its last look was taken in; zero is never
	suspect time.Time     // since when it is doubted; zero is not
}

// change has the assignment computed anew.
func (sc *Scheduler) change() {
	sc.stale = true
	sc.wakeAssigner()
}

// targetChanged schedules the assignment of one target that was added, changed or removed.
func (sc *Scheduler) targetChanged(id string) {
	sc.dirty[id] = true
	sc.wakeAssigner()
}

func (sc *Scheduler) wakeAssigner() { notify.Signal(sc.wake) }

// ProberName returns the name of a prober, or "" if it is unknown.
func (sc *Scheduler) ProberName(handle uint32) string {
	if m := sc.handles[handle]; m != nil {
		return m.Name
	}
	return ""
}

func (sc *Scheduler) enter(m *proberMember) {
	sc.members[m.Name], sc.handles[m.Handle] = m, m
	sc.top = max(sc.top, m.Handle)
}

// sorted are the members, by name.
func (sc *Scheduler) sorted() []*proberMember {
	out := slices.Collect(maps.Values(sc.members))
	slices.SortFunc(out, func(a, b *proberMember) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// New returns a Scheduler that resumes from the documents of KindProber. Stored probers keep their
// targets if they reconnect within ReconnectGrace.
func New(cfg Config, docs []store.Document) *Scheduler {
	now := time.Now()
	sc := &Scheduler{
		cfg: cfg, members: map[string]*proberMember{}, handles: map[uint32]*proberMember{},
		targets: map[string]*Target{}, before: map[string]bool{}, forgetting: map[string]bool{},
		wake: make(chan struct{}, 1), starting: map[uint32]bool{}, dirty: map[string]bool{},
	}
	for _, d := range docs {
		var r ProberRecord
		if err := json.Unmarshal(d.Body, &r); err != nil || r.Name != d.Name || r.Handle == 0 {
			sc.cfg.Log.Warn("the record of a prober cannot be read and is passed over", "record", d.Key, "error", err)
			continue
		}
		sc.enter(&proberMember{ProberRecord: r, kept: true, heard: now, until: now.Add(ReconnectGrace)})
		sc.version = max(sc.version, r.Version)
	}
	sc.count()
	return sc
}

// CheckProbers updates which probers are unreachable or suspect. It is called in each tick.
func (sc *Scheduler) CheckProbers() {
	now := time.Now()
	heard, waver := 0, false
	for _, m := range sc.sorted() {
		switch away := now.After(m.until); {
		case away && !m.gone:
			m.gone = true
			if sc.lost.IsZero() {
				sc.lost = now
			}
			sc.cfg.Log.Warn("alarm: a prober is silent; what it looked at is looked at by others", "prober", m.Name, "zone", m.Zone, "for", now.Sub(m.heard).Round(time.Second))
		case !away && m.gone:
			m.gone = false
			sc.change()
			sc.cfg.Log.Info("a prober is heard again", "prober", m.Name, "zone", m.Zone)
		case away && !m.lost && now.Sub(m.heard) > ForgetAfter:
			sc.forget(m)
		}
		if !m.gone {
			heard++
			waver = waver || now.Sub(m.heard) > overdue
		}
	}
	// Where others are about to be gone as well, it is known only then who is
	// left, and whether anybody is.
	if !sc.lost.IsZero() && (!waver || now.Sub(sc.lost) > UnreachableAfter) {
		sc.lost = time.Time{}
		sc.change()
	}
	sc.blindness(heard)
	sc.suspicion()
}

// forget drops a prober that has been away for long. The record with the highest
// handle stays, so that no handle is given twice.
func (sc *Scheduler) forget(m *proberMember) {
	m.lost = true
	sc.cfg.Log.Info("a prober that was away for long is forgotten", "prober", m.Name, "zone", m.Zone)
	if m.Handle != sc.top {
		delete(sc.members, m.Name)
		delete(sc.handles, m.Handle)
		sc.forgetting[m.Name] = true
		sc.change()
	}
	if sc.count(); !sc.any {
		sc.cfg.OnAvailability()
	}
}

// count notes whether there is a prober, be it heard or not.
func (sc *Scheduler) count() {
	sc.any = false
	for _, m := range sc.members {
		sc.any = sc.any || !m.lost
	}
}

// blindness says once that nobody looks any more, and once that somebody does.
func (sc *Scheduler) blindness(heard int) {
	switch is := heard == 0 && sc.any; {
	case is && !sc.blind:
		sc.blind = true
		sc.cfg.Log.Error("alarm: observation is lost: no prober is heard; nothing is concluded from that", "probers", slices.Sorted(maps.Keys(sc.members)), "instances", len(sc.targets))
	case !is && sc.blind:
		sc.blind = false
		sc.cfg.Log.Info("a prober is heard again: observation goes on")
	}
}

// suspicion finds who is to be doubted from now on, and who no longer is.
func (sc *Scheduler) suspicion() {
	doubted := map[uint32]bool{} // :: prober's handle
	for _, h := range sc.cfg.Ingest.Suspects() {
		doubted[h] = true
	}
	for _, m := range sc.sorted() {
		switch is := doubted[m.Handle]; {
		case is && m.suspect.IsZero():
			m.suspect = sc.cfg.Now()
			sc.cfg.Log.Error("alarm: a prober sees most of its targets fail; what it says against them waits for another's word", "prober", m.Name, "zone", m.Zone, "why", sc.why(m))
		case !is && !m.suspect.IsZero():
			sc.cfg.Log.Info("a prober is doubted no more", "prober", m.Name, "for", sc.cfg.Now().Sub(m.suspect).Round(time.Second))
			m.suspect = time.Time{}
		}
	}
}

func (sc *Scheduler) why(m *proberMember) string {
	failed, of := sc.cfg.Ingest.Seen(m.Handle)
	return fmt.Sprintf("%d of the %d targets that it looked at last failed", failed, of)
}

// ProberState is a prober as a person asks for it.
type ProberState struct {
	Name, Zone string
	Connected  bool
	Silent     time.Duration
	Gone       bool // silent for so long that others look at its targets
	Targets    int
	Borrowed   int       // of the targets stand in another zone, which has none
	Assignment uint64    // version of what it looks at
	Looked     time.Time // zero is never
	Suspect    time.Time // since when; zero is not
	Why        string    // it is suspect
}

// Probers returns the probers, sorted by name, and the number of targets left without one.
func (sc *Scheduler) Probers() (all []ProberState, unassigned int) {
	targets, borrowed := map[uint32]int{}, map[uint32]int{} // :: prober's handle → how many
	for _, x := range sc.targets {
		for _, h := range x.Probers {
			targets[h]++
			if x.borrowed {
				borrowed[h]++
			}
		}
	}
	for _, m := range sc.sorted() {
		s := ProberState{
			Name: m.Name, Zone: m.Zone, Connected: m.stream != nil, Silent: time.Since(m.heard), Gone: m.gone,
			Targets: targets[m.Handle], Borrowed: borrowed[m.Handle], Assignment: m.Version, Looked: m.looked, Suspect: m.suspect,
		}
		if !m.suspect.IsZero() {
			s.Why = sc.why(m)
		}
		all = append(all, s)
	}
	return all, sc.unlooked
}

// Available reports whether any prober is known, even if it is currently unreachable.
func (sc *Scheduler) Available() bool { return sc.any }

// AllUnreachable reports whether there are probers and none of them is reachable.
func (sc *Scheduler) AllUnreachable() bool { return sc.blind }
