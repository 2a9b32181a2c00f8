package evaluate

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// History is a service's retained evidence and settings, the input to a replay.
type History struct {
	Service       string
	Ticks         []evidence.Tick // in order, with only this service's rows
	Members       []InstanceHistory
	Contract      eligibility.Contract // in effect at To
	PastContracts []PastContract       // oldest first
	Guard         assemble.GuardPolicy
	// From and To are the first and last ticks to report. In a dry run, the proposed contract takes
	// effect at From.
	From, To int64
}

// PastContract is a contract that was replaced at tick Until.
type PastContract struct {
	Until    int64
	Contract eligibility.Contract
}

// contractAt returns the contract that was in effect at tick n.
func (p *History) contractAt(n int64) eligibility.Contract {
	for _, e := range p.PastContracts {
		if n < e.Until {
			return e.Contract
		}
	}
	return p.Contract
}

// InstanceHistory is one instance's part of a [History].
type InstanceHistory struct {
	Row          registry.Instance
	RegisteredAt int64 // tick
	// State is the recorded state at or before From. If nil, the instance is replayed from its
	// registration.
	State *eligibility.State
	Facts []Fact // in order
}

// Fact records an instance's registration and operator override at one second (Tick) of a replay.
type Fact struct {
	Tick            int64
	Row             registry.Instance
	OperatorEjected bool
}

// ReplayResult lists a replay's verdict changes, and when zones ran short of healthy instances.
type ReplayResult struct {
	Transitions []Transition
	Trips       []Trip
}

// Trip records the tick at which too few of a zone's instances were left healthy during a replay.
type Trip struct {
	Tick int64
	view.ZoneStatus
}

// DryRun replays the history as if contract c had been in effect.
func DryRun(p History, c eligibility.Contract) ReplayResult {
	return runReplay(replayer{History: p, proposed: &c})
}

// Replay replays the history with the contracts that were in effect at the time.
func Replay(p History) ReplayResult { return runReplay(replayer{History: p}) }

func runReplay(run replayer) ReplayResult {
	run.setUp()
	for n := run.start; n <= run.To; n++ {
		run.step(n)
	}
	return run.out
}

// replayer runs a service's recorded evidence through a new Evaluator.
type replayer struct {
	History
	proposed        *eligibility.Contract // proposed contract, or nil for a plain replay
	eval            *Evaluator
	start           int64
	ticks           map[int64]evidence.Tick     // keyed by tick
	registrations   map[int64][]InstanceHistory // keyed by tick
	facts           map[int64][]Fact            // keyed by tick
	dependencyIndex []int                       // each proposed dependency's index in the evidence, or -1
	out             ReplayResult
}

// setUp indexes the history by tick and creates the evaluator.
func (t *replayer) setUp() {
	t.ticks, t.registrations, t.facts = map[int64]evidence.Tick{}, map[int64][]InstanceHistory{}, map[int64][]Fact{}
	t.start = t.From
	for _, x := range t.Ticks {
		t.ticks[x.Number], t.start = x, min(t.start, x.Number)
	}
	for _, m := range t.Members {
		at := max(m.RegisteredAt, t.start)
		if m.State != nil {
			at = t.start
		}
		t.registrations[at] = append(t.registrations[at], m)
		for _, f := range m.Facts {
			t.facts[f.Tick] = append(t.facts[f.Tick], f)
		}
	}
	t.eval = New(view.Version{Epoch: 1}, view.Epoch{Number: 1}, t.start-1)
	t.applyContract(t.start)
	t.eval.SetRoute(t.route())
}

// applyContract switches to the health contract, past or proposed, that applies at second n.
func (t *replayer) applyContract(n int64) {
	original := t.contractAt(n)
	if t.proposed == nil || n < t.From {
		t.eval.SetService(t.Service, original, t.Guard)
		return
	}
	t.dependencyIndex = t.dependencyIndex[:0] // evidence lists dependencies in the original contract's order
	for _, d := range t.proposed.Dependencies {
		t.dependencyIndex = append(t.dependencyIndex, slices.IndexFunc(original.Dependencies, func(x eligibility.Dependency) bool { return x.Name == d.Name }))
	}
	if n == t.From {
		t.eval.SetService(t.Service, *t.proposed, t.Guard)
	}
}

// route returns a route for the replay, under which each revision's healthy fraction is checked
// separately. Retired revisions do not look unhealthy: exited and stopping instances do not count.
func (t *replayer) route() routetable.Route {
	r := routetable.Route{Service: t.Service}
	seen := map[string]bool{}
	for _, m := range t.Members {
		if name := m.Row.Revision; !seen[name] {
			seen[name] = true
			r.Splits = append(r.Splits, routetable.Split{Revision: name, Group: name, Allowed: []string{name}})
		}
	}
	slices.SortFunc(r.Splits, func(a, b routetable.Split) int { return cmp.Compare(a.Revision, b.Revision) })
	return r
}

// step replays second n and adds its verdict changes and shortages of healthy instances to t.out.
func (t *replayer) step(n int64) {
	for _, m := range t.registrations[n] {
		t.eval.SetInstance(m.Row, m.State)
	}
	if n == t.From && t.proposed != nil || slices.ContainsFunc(t.PastContracts, func(e PastContract) bool { return e.Until == n }) {
		t.applyContract(n)
	}
	for _, f := range t.facts[n] {
		t.eval.SetInstance(f.Row, nil)
		t.eval.SetOperatorEjected(f.Row.Handle, f.OperatorEjected)
	}
	tick := t.ticks[n]
	tick.Number = n
	if n >= t.From && t.proposed != nil {
		tick = t.reorderDependencies(tick)
	}
	changes := t.eval.Advance(tick)
	trips := t.trips(n)
	if n >= t.From {
		t.out.Transitions = append(t.out.Transitions, changes...)
		t.out.Trips = append(t.out.Trips, trips...)
	}
}

// trips returns the zones that fell below their minimum fraction of healthy instances at second n.
func (t *replayer) trips(n int64) (out []Trip) {
	for _, name := range t.eval.Touched() {
		for _, m := range t.eval.Publish(name, true).Tripped {
			out = append(out, Trip{n, m})
		}
	}
	return out
}

// reorderDependencies returns a copy of tick with self-reported dependencies in the proposed
// contract's order.
func (t *replayer) reorderDependencies(tick evidence.Tick) evidence.Tick {
	rows := slices.Clone(tick.Rows)
	for i, r := range rows {
		if r.Self == nil || len(r.Self.Dependencies) == 0 {
			continue
		}
		self := *r.Self
		self.Dependencies = make([]eligibility.Permille, len(t.dependencyIndex))
		for k, at := range t.dependencyIndex {
			if at >= 0 && at < len(r.Self.Dependencies) {
				self.Dependencies[k] = r.Self.Dependencies[at]
			}
		}
		rows[i].Self = &self
	}
	tick.Rows = rows
	return tick
}

// Registration is an instance and the tick at which it was added.
type Registration struct {
	registry.Instance
	RegisteredAt int64
}

// Registrations returns a service's instances and when each was added, sorted by numeric ID.
func (e *Evaluator) Registrations(name string) (out []Registration) {
	for _, x := range e.instancesOf(name) {
		out = append(out, Registration{x.row, x.state.RegisteredAt})
	}
	slices.SortFunc(out, func(a, b Registration) int { return cmp.Compare(a.Handle, b.Handle) })
	return out
}

// Rebuild adds the registry's instances with their last recorded states and replays the later ticks.
// With all ticks, this reproduces the previous verdicts. If the newest were lost, the recorded
// verdicts apply until new evidence arrives.
func Rebuild(e *Evaluator, rows []registry.Instance, recorded map[uint32]*eligibility.State, ticks []evidence.Tick) {
	slices.SortFunc(ticks, func(a, b evidence.Tick) int { return cmp.Compare(a.Number, b.Number) })
	for _, row := range rows {
		e.SetInstance(row, recorded[row.Handle])
	}
	for _, t := range ticks {
		e.Advance(t)
	}
}
