package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// GuardState is one request group in one zone, or in several small ones, whose
// fraction guard has tripped.
type GuardState struct {
	assemble.Guarded
	Mode  assemble.GuardMode
	Since time.Time // shown, never decided by
	By    string    // who decided
}

// GuardDecision is a person's, about trips that wait for one: of one group and
// zone, or of all where they are empty.
type GuardDecision struct {
	Group, Zone string
	Decision    assemble.Decision
	By          string
}

// trip is one that lasts, as the store keeps it where a person decides: so that
// who was in rotation before it, and what was decided, outlive a leader.
type trip struct {
	Group    string            `json:"group"`
	Zone     string            `json:"zone,omitempty"`
	Since    time.Time         `json:"since"`
	Kept     []string          `json:"kept"`
	Decision assemble.Decision `json:"decision,omitempty"`
	By       string            `json:"by,omitempty"`
	Covers   []string          `json:"covers,omitempty"`
	pending  bool              // the decision is recorded, and not in force yet
}

type tripDoc struct {
	Trips []trip `json:"trips"`
}

// guardTracker records when fraction guards tripped and what operators decided about them.
type guardTracker struct {
	eval     *evaluate.Evaluator
	policy   func(service string) policy.Policy
	records  *history.Writer
	now      func() time.Time
	log      *slog.Logger
	services map[string]serviceTrips // only those with a tripped guard
}

type serviceTrips struct {
	trips  []trip
	stored string // the document last queued for the store, or empty
}

// states are a service's tripped guards.
func (gt *guardTracker) states(name string) (out []GuardState) {
	mode := cmp.Or(gt.policy(name).Guard.Mode, assemble.ServeAll)
	for _, g := range gt.eval.Guarded(name) {
		s := GuardState{Guarded: g, Mode: mode}
		for _, x := range gt.services[name].trips {
			here := x.Group == g.Group && x.Zone == g.Zone
			if here && x.pending {
				s.Decision = x.Decision
			}
			if here {
				s.Since = x.Since
			}
			if x.Group == g.Group && (here || s.By == "") && s.Decision != assemble.Undecided && x.Decision == s.Decision {
				s.By = x.By // of a decision that came along with a zone, who took it there
			}
		}
		out = append(out, s)
	}
	return out
}

// update keeps since when each guard of a service has tripped, and records
// it where a person decides.
func (gt *guardTracker) update(name string) []GuardState {
	was := gt.services[name].trips
	states := gt.states(name)
	if len(was) == 0 && len(states) == 0 {
		return nil
	}
	var trips []trip
	for i, s := range states {
		if s.Since.IsZero() {
			states[i].Since = gt.now().UTC()
		}
		s = states[i]
		pending := slices.ContainsFunc(was, func(x trip) bool { return x.pending && x.Group == s.Group && x.Zone == s.Zone })
		trips = append(trips, trip{Group: s.Group, Zone: s.Zone, Since: s.Since, Kept: s.Kept, Decision: s.Decision, By: s.By, Covers: s.Covers, pending: pending})
	}
	gt.set(name, trips)
	return states
}

// set replaces the trips of a service, and stores them if they await an operator.
func (gt *guardTracker) set(name string, trips []trip) {
	key := store.Key{Kind: KindGuard, Name: name}
	stored := ""
	if len(trips) > 0 && gt.policy(name).Guard.Mode == assemble.HoldForPerson {
		stored = string(encode(tripDoc{trips}))
	}
	switch stored {
	case gt.services[name].stored:
	case "":
		gt.records.Post(erase(key))
	default:
		gt.records.Post(store.Write{Key: key, Any: true, Body: []byte(stored)})
	}
	if gt.services[name] = (serviceTrips{trips, stored}); len(trips) == 0 {
		delete(gt.services, name)
	}
}

// restore has the guards of services remember what an earlier leader
// recorded.
func (gt *guardTracker) restore(docs []store.Document) {
	for _, d := range docs {
		var x tripDoc
		if err := json.Unmarshal(d.Body, &x); err != nil {
			gt.log.Warn("trips of a guard cannot be read: nobody is withdrawn for that", "record", d.Key, "error", err)
			continue
		}
		gt.services[d.Name] = serviceTrips{x.Trips, string(d.Body)}
		for _, p := range x.Trips {
			gt.eval.Restore(d.Name, assemble.Guarded{ZoneMark: view.ZoneMark{Group: p.Group, Zone: p.Zone}, Kept: p.Kept, Decision: p.Decision, Covers: p.Covers})
		}
	}
}

// recordDecision has it written, with the history of the service.
func (gt *guardTracker) recordDecision(name string, d GuardDecision) (decided []GuardState, err error) {
	if mode := gt.policy(name).Guard.Mode; mode != assemble.HoldForPerson {
		return nil, errcode.New(errcode.Invalid, "a policy with guard.mode hold has a person decide: fairlead policy set "+name+" -f FILE", "nothing waits for a person: the guard of service %s is in mode %s", name, cmp.Or(mode, assemble.ServeAll))
	}
	var trips []trip
	var changes []history.FieldChange
	for _, x := range gt.services[name].trips {
		s := GuardState{Guarded: assemble.Guarded{ZoneMark: view.ZoneMark{Group: x.Group, Zone: x.Zone}}}
		if d.about(s) {
			changes = append(changes, history.FieldChange{Field: x.Group + "/" + x.Zone, Old: string(x.Decision), New: string(d.Decision)})
			x.Decision, x.By, x.Covers, x.pending = d.Decision, d.By, nil, true
			decided = append(decided, s)
		}
		trips = append(trips, x)
	}
	if len(decided) == 0 {
		return nil, errcode.New(errcode.NotFound, "`fairlead instances "+name+"` shows what waits", "no guard of service %s has tripped there", name)
	}
	gt.set(name, trips)
	change := history.Policy{Service: name, At: gt.now().UTC(), By: d.By, What: "guard", Changes: changes}
	gt.records.Post(store.Write{Key: store.Key{Kind: history.KindPolicy, Name: name + "." + ulid.Make().String()}, Any: true, Body: encode(change)})
	return decided, nil
}

// Guards of a service that have tripped.
func (p *Plane) Guards(name string) (out []GuardState) {
	p.locked(func(t *term) { out = t.guards.states(name) })
	return out
}

// decideWait is how long a decision waits to be on disk.
const decideWait = 5 * time.Second

// Decide takes a person's decision about trips that wait for one. It is on disk
// before it is in force, unless the store does not answer: then the error says
// that it is in force only.
func (p *Plane) Decide(ctx context.Context, name string, d GuardDecision) ([]GuardState, error) {
	t := p.current()
	if t == nil {
		return nil, errcode.New(errcode.Unavailable, "ask again in a few seconds", "nothing is decided yet: this control has only just begun to observe")
	}
	t.mu.Lock()
	decided, err := t.guards.recordDecision(name, d)
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if written, some := t.records.Queue(nil); some {
		ctx, cancel := context.WithTimeout(ctx, decideWait)
		defer cancel()
		select { // on disk, or too late
		case <-written:
		case <-ctx.Done():
			err = errcode.New(errcode.Unavailable, "look whether the store answers; `fairlead health history "+name+"` shows the decision once it is recorded", "the decision about service %s is in force, and not on disk yet", name)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range decided {
		t.eval.Decide(name, s.Group, s.Zone, d.Decision)
	}
	for i := range t.guards.services[name].trips {
		t.guards.services[name].trips[i].pending = false
	}
	t.hurry()
	var out []GuardState
	for _, s := range t.guards.states(name) {
		if d.about(s) {
			out = append(out, s)
		}
	}
	return out, err
}

func (d GuardDecision) about(s GuardState) bool {
	return (d.Group == "" || d.Group == s.Group) && (d.Zone == "" || d.Zone == s.Zone)
}
