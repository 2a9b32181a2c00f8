package evaluate

import (
	"cmp"
	"iter"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// History holds a service's recorded evidence and settings, from which past verdicts are recomputed.
type History struct {
	Service       string
	Ticks         []evidence.Tick // this service's evidence, oldest first
	Instances     []InstanceHistory
	Contract      eligibility.Contract // health contract in effect at LastTick
	PastContracts []PastContract       // oldest first
	FractionGuard policy.FractionGuard
	// FirstTick and LastTick bound the period for which results are reported, inclusively.
	FirstTick, LastTick int64
}

// PastContract is a health contract that a service used before its current one.
type PastContract struct {
	ReplacedAt int64 // tick number
	Contract   eligibility.Contract
}

// contractAt returns the health contract that was in effect at the given tick.
func (h *History) contractAt(tick int64) eligibility.Contract {
	for _, e := range h.PastContracts {
		if tick < e.ReplacedAt {
			return e.Contract
		}
	}
	return h.Contract
}

// InstanceHistory holds an instance's initial state in a [History], and its later changes.
type InstanceHistory struct {
	Instance     registry.Instance
	RegisteredAt int64 // tick number
	// State is the last state recorded up to History.FirstTick. If nil, the instance is replayed from
	// its registration.
	State     *eligibility.State
	Snapshots []InstanceSnapshot // oldest first
}

// InstanceSnapshot is an instance's registry record and operator override at a past tick.
type InstanceSnapshot struct {
	Tick            int64
	Instance        registry.Instance
	OperatorEjected bool
}

// ReplayResult lists a replay's verdict changes, and when zones ran short of healthy instances.
type ReplayResult struct {
	Transitions      []Transition
	GuardActivations []GuardActivation
}

// GuardActivation records when a zone's healthy fraction fell below the fraction guard's minimum.
type GuardActivation struct {
	Tick int64
	view.ZoneStatus
}

// Replay recomputes a service's past verdicts, using the health contracts in effect at the time. If
// proposed is not nil, it is a dry run in which that contract applies from past.FirstTick.
func Replay(past History, proposed *eligibility.Contract) ReplayResult {
	r := replayer{History: past, proposed: proposed}
	r.setUp()
	for n := r.startTick; n <= r.LastTick; n++ {
		r.step(n)
	}
	return r.result
}

// Trace replays the history of a single instance. It yields the instance's evidence at every multiple of
// step, at each change of its verdict, and at the last tick.
func Trace(past History, step int64) iter.Seq2[int64, eligibility.EvidenceSummary] {
	return func(yield func(int64, eligibility.EvidenceSummary) bool) {
		r := replayer{History: past}
		r.setUp()
		for n := r.startTick; n <= r.LastTick; n++ {
			changes := len(r.result.Transitions)
			r.step(n)
			if n < r.FirstTick || n%step != 0 && n != r.LastTick && changes == len(r.result.Transitions) {
				continue
			}
			for s := range r.eval.Health(r.Service).Statuses(true) {
				if !yield(n, s.Explanation.Summary) || s.Gone {
					return
				}
			}
		}
	}
}

// replayer runs a service's recorded evidence through a new Evaluator.
type replayer struct {
	History
	proposed        *eligibility.Contract // health contract to try in a dry run; otherwise nil
	eval            *Evaluator
	startTick       int64
	evidenceByTick  map[int64]evidence.Tick
	addedByTick     map[int64][]InstanceHistory
	snapshotsByTick map[int64][]InstanceSnapshot
	dependencyIndex []int // for each dependency in proposed, its index in self-reports, or -1
	result          ReplayResult
}

// setUp indexes the history by tick and creates the evaluator.
func (rp *replayer) setUp() {
	rp.evidenceByTick, rp.addedByTick, rp.snapshotsByTick = map[int64]evidence.Tick{}, map[int64][]InstanceHistory{}, map[int64][]InstanceSnapshot{}
	rp.startTick = rp.FirstTick
	for _, x := range rp.Ticks {
		rp.evidenceByTick[x.Number], rp.startTick = x, min(rp.startTick, x.Number)
	}
	for _, m := range rp.Instances {
		at := max(m.RegisteredAt, rp.startTick)
		if m.State != nil {
			at = rp.startTick
		}
		rp.addedByTick[at] = append(rp.addedByTick[at], m)
		for _, f := range m.Snapshots {
			rp.snapshotsByTick[f.Tick] = append(rp.snapshotsByTick[f.Tick], f)
		}
	}
	rp.eval = New(view.Version{Epoch: 1}, view.Epoch{Number: 1}, rp.startTick-1)
	rp.applyContract(rp.startTick)
	rp.eval.SetRoute(rp.routeByRevision())
}

// applyContract gives the evaluator the health contract that applies at the given tick.
func (rp *replayer) applyContract(tick int64) {
	original := rp.contractAt(tick)
	if rp.proposed == nil || tick < rp.FirstTick {
		rp.eval.SetService(rp.Service, original, rp.FractionGuard)
		return
	}
	rp.dependencyIndex = rp.dependencyIndex[:0] // evidence lists dependencies in the original contract's order
	for _, d := range rp.proposed.Dependencies {
		i := slices.IndexFunc(original.Dependencies, func(x eligibility.Dependency) bool { return x.Name == d.Name })
		rp.dependencyIndex = append(rp.dependencyIndex, i)
	}
	if tick == rp.FirstTick {
		rp.eval.SetService(rp.Service, *rp.proposed, rp.FractionGuard)
	}
}

// routeByRevision returns a route that gives each revision its own request group, so that the
// fraction guard checks each revision separately.
func (rp *replayer) routeByRevision() routing.Route {
	r := routing.Route{Service: rp.Service}
	seen := map[string]bool{} // retired revisions are harmless: exited and stopping instances do not count
	for _, m := range rp.Instances {
		if name := m.Instance.Revision; !seen[name] {
			seen[name] = true
			r.Splits = append(r.Splits, routing.Split{Revision: name, Group: name, Allowed: []string{name}})
		}
	}
	slices.SortFunc(r.Splits, func(a, b routing.Split) int { return cmp.Compare(a.Revision, b.Revision) })
	return r
}

// step replays one tick and adds its transitions and fraction guard activations to rp.result.
func (rp *replayer) step(tickNumber int64) {
	for _, m := range rp.addedByTick[tickNumber] {
		rp.eval.SetInstance(m.Instance, m.State)
	}
	if tickNumber == rp.FirstTick && rp.proposed != nil ||
		slices.ContainsFunc(rp.PastContracts, func(e PastContract) bool { return e.ReplacedAt == tickNumber }) {
		rp.applyContract(tickNumber)
	}
	for _, f := range rp.snapshotsByTick[tickNumber] {
		rp.eval.SetInstance(f.Instance, nil)
		rp.eval.SetOperatorEjected(f.Instance.NumericID, f.OperatorEjected)
	}
	tick := rp.evidenceByTick[tickNumber]
	tick.Number = tickNumber
	if tickNumber >= rp.FirstTick && rp.proposed != nil {
		tick = rp.reorderDependencies(tick)
	}
	changes := rp.eval.Advance(tick)
	var published PublishResult
	if rp.eval.TakeIfDirty(rp.Service) {
		published = rp.eval.Publish(rp.Service, true)
	}
	if tickNumber >= rp.FirstTick {
		rp.result.Transitions = append(rp.result.Transitions, changes...)
		for _, zone := range published.ActivatedGuards {
			rp.result.GuardActivations = append(rp.result.GuardActivations, GuardActivation{tickNumber, zone})
		}
	}
}

// reorderDependencies returns a copy of the evidence, adapted for a dry run. Self-reports list
// dependencies by position, so they must follow the order of the health contract being tried.
func (rp *replayer) reorderDependencies(tick evidence.Tick) evidence.Tick {
	rows := slices.Clone(tick.Instances)
	for i, r := range rows {
		if r.Self == nil || len(r.Self.Dependencies) == 0 {
			continue
		}
		self := *r.Self
		self.Dependencies = make([]eligibility.Permille, len(rp.dependencyIndex))
		for k, at := range rp.dependencyIndex {
			if at >= 0 && at < len(r.Self.Dependencies) {
				self.Dependencies[k] = r.Self.Dependencies[at]
			}
		}
		rows[i].Self = &self
	}
	tick.Instances = rows
	return tick
}
