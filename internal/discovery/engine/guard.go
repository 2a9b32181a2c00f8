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

// GuardState describes, for operators, a zone (or several merged small zones) with too few healthy
// instances, and any decision on ejecting the unhealthy ones.
type GuardState struct {
	assemble.TrippedGuard
	Mode  assemble.GuardMode
	Since time.Time // for display only
	By    string    // the operator who decided
}

// GuardDecision accepts or declines ejections that await an operator's approval. An empty Group or
// Zone matches all.
type GuardDecision struct {
	Group, Zone string
	Decision    assemble.Decision
	By          string // the operator's identity
}

// trip records that a zone has too few healthy instances. If ejections need an operator's approval,
// it is stored, so that the retained instances and the decision survive a leader change.
type trip struct {
	Group    string            `json:"group"`
	Zone     string            `json:"zone,omitempty"`
	Since    time.Time         `json:"since"`
	Retained []string          `json:"retained"` // IDs of the instances kept in rotation
	Decision assemble.Decision `json:"decision,omitempty"`
	By       string            `json:"by,omitempty"`
	Covers   []string          `json:"covers,omitempty"` // IDs whose ejection was accepted; empty means all
	pending  bool              // the decision is recorded but not applied yet
}

// storedTrips is the store document that lists a service's zones with too few healthy instances.
type storedTrips struct {
	Trips []trip `json:"trips"`
}

// guardTracker records when zones fell below their minimum fraction of healthy instances, and whether
// operators approved ejecting the unhealthy ones.
type guardTracker struct {
	eval     *evaluate.Evaluator
	policy   func(service string) policy.Policy
	records  *history.Writer
	now      func() time.Time
	log      *slog.Logger
	services map[string]serviceTrips // only those with such a zone
}

// serviceTrips tracks the zones in which one service has too few healthy instances.
type serviceTrips struct {
	trips  []trip
	stored string // the document last queued for the store, or empty
}

// states describes each zone in which the named service has too few healthy instances.
func (gt *guardTracker) states(name string) (out []GuardState) {
	mode := cmp.Or(gt.policy(name).Guard.Mode, assemble.ServeAll)
	for _, g := range gt.eval.TrippedGuards(name) {
		s := GuardState{TrippedGuard: g, Mode: mode}
		for _, x := range gt.services[name].trips {
			samePool := x.Group == g.Group && x.Zone == g.Zone
			if samePool && x.pending {
				s.Decision = x.Decision
			}
			if samePool {
				s.Since = x.Since
			}
			if x.Group == g.Group && (samePool || s.By == "") && s.Decision != assemble.Undecided && x.Decision == s.Decision {
				s.By = x.By // the decision may have been inherited from another zone
			}
		}
		out = append(out, s)
	}
	return out
}

// update refreshes and returns a service's zones with too few healthy instances, dating new ones.
func (gt *guardTracker) update(name string) []GuardState {
	old := gt.services[name].trips
	states := gt.states(name)
	if len(old) == 0 && len(states) == 0 {
		return nil
	}
	var trips []trip
	for i, s := range states {
		if s.Since.IsZero() {
			states[i].Since = gt.now().UTC()
		}
		s = states[i]
		pending := slices.ContainsFunc(old, func(x trip) bool { return x.pending && x.Group == s.Group && x.Zone == s.Zone })
		trips = append(trips, trip{Group: s.Group, Zone: s.Zone, Since: s.Since, Retained: s.Retained, Decision: s.Decision, By: s.By, Covers: s.Covers, pending: pending})
	}
	gt.set(name, trips)
	return states
}

// set replaces the list of a service's zones that have too few healthy instances. It also stores the
// list if ejections need an operator's approval.
func (gt *guardTracker) set(name string, trips []trip) {
	key := store.Key{Kind: KindGuard, Name: name}
	stored := ""
	if len(trips) > 0 && gt.policy(name).Guard.Mode == assemble.HoldForOperator {
		stored = string(encode(storedTrips{trips}))
	}
	switch stored {
	case gt.services[name].stored:
	case "":
		gt.records.Post(deleteWrite(key))
	default:
		gt.records.Post(store.Write{Key: key, Unconditional: true, Body: []byte(stored)})
	}
	if gt.services[name] = (serviceTrips{trips, stored}); len(trips) == 0 {
		delete(gt.services, name)
	}
}

// restore loads the stored zones with too few healthy instances, and operators' decisions on them.
func (gt *guardTracker) restore(docs []store.Document) {
	for _, d := range docs {
		var x storedTrips
		if err := json.Unmarshal(d.Body, &x); err != nil {
			gt.log.Warn("skipping a corrupt fraction guard record; no instances are removed as a result", "record", d.Key, "error", err)
			continue
		}
		gt.services[d.Name] = serviceTrips{x.Trips, string(d.Body)}
		for _, p := range x.Trips {
			gt.eval.Restore(d.Name, assemble.TrippedGuard{ZoneStatus: view.ZoneStatus{Group: p.Group, Zone: p.Zone}, Retained: p.Retained, Decision: p.Decision, Covers: p.Covers})
		}
	}
}

// recordDecision queues an operator's decision on ejections, and its audit record, for writing to the
// store. It returns the zones to which the decision applies.
func (gt *guardTracker) recordDecision(name string, d GuardDecision) (decided []GuardState, err error) {
	if mode := gt.policy(name).Guard.Mode; mode != assemble.HoldForOperator {
		return nil, errcode.New(errcode.Invalid, "to require approval, set guard.mode to hold: fairlead policy set "+name+" -f FILE", "no decision is needed: the fraction guard of service %s is in mode %s", name, cmp.Or(mode, assemble.ServeAll))
	}
	var trips []trip
	var changes []history.FieldChange
	for _, x := range gt.services[name].trips {
		s := GuardState{TrippedGuard: assemble.TrippedGuard{ZoneStatus: view.ZoneStatus{Group: x.Group, Zone: x.Zone}}}
		if d.matches(s) {
			changes = append(changes, history.FieldChange{Field: x.Group + "/" + x.Zone, Old: string(x.Decision), New: string(d.Decision)})
			x.Decision, x.By, x.Covers, x.pending = d.Decision, d.By, nil, true
			decided = append(decided, s)
		}
		trips = append(trips, x)
	}
	if len(decided) == 0 {
		return nil, errcode.New(errcode.NotFound, "run `fairlead instances "+name+"` to list tripped guards", "service %s has no tripped fraction guard that matches the group and zone", name)
	}
	gt.set(name, trips)
	change := history.PolicyChange{Service: name, At: gt.now().UTC(), By: d.By, Kind: "guard", Changes: changes}
	gt.records.Post(store.Write{Key: store.Key{Kind: history.KindPolicyChange, Name: name + "." + ulid.Make().String()}, Unconditional: true, Body: encode(change)})
	return decided, nil
}

// Guards describes each zone in which the named service has too few healthy instances.
func (e *Engine) Guards(name string) (out []GuardState) {
	e.withTerm(func(t *term) { out = t.guards.states(name) })
	return out
}

const decisionWriteTimeout = 5 * time.Second

// DecideGuard stores and then applies an operator's decision on ejections that await approval. If the
// write times out, it applies the decision anyway and returns an error.
func (e *Engine) DecideGuard(ctx context.Context, name string, d GuardDecision) ([]GuardState, error) {
	t := e.currentTerm()
	if t == nil {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "cannot apply the decision: discovery is still starting")
	}
	t.mu.Lock()
	decided, err := t.guards.recordDecision(name, d)
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if written, queued := t.records.Queue(nil); queued {
		ctx, cancel := context.WithTimeout(ctx, decisionWriteTimeout)
		defer cancel()
		select {
		case <-written:
		case <-ctx.Done():
			err = errcode.New(errcode.Unavailable, "check that the store is reachable; `fairlead health history "+name+"` shows the decision once it is recorded", "the decision for service %s was applied but is not stored yet", name)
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
	t.requestFlush()
	return slices.DeleteFunc(t.guards.states(name), func(s GuardState) bool { return !d.matches(s) }), err
}

func (d GuardDecision) matches(s GuardState) bool {
	return (d.Group == "" || d.Group == s.Group) && (d.Zone == "" || d.Zone == s.Zone)
}
