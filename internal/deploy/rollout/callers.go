package rollout

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

var experimentStages = map[service.ExperimentState]judge.Stage{
	service.ExperimentWithdrawn:      judge.Withdrawn,
	service.ExperimentReturned:       judge.Returned,
	service.ExperimentWithdrawnAgain: judge.WithdrawnAgain,
}

// experiment continues the test of whether the revision breaks a caller.
func (r *release) experiment() {
	x := r.Experiment()
	e := r.evidence(experimentStages[x.State])
	e.Elapsed = r.timer(r.Revision+" experiment", r.revision(r.Revision).UID, x)
	e.Callers = judge.Callers{All: []judge.Caller{r.caller(x.Caller)}, Experiments: r.Experiments, CanWithdraw: r.canWithdraw()}
	r.apply(e, judge.Judge(e))
}

// addCallers adds the callers that matter now: all of them soon after the revision's share has changed, and otherwise
// those that it is known to break.
func (r *release) addCallers(e *judge.Evidence) {
	names := map[string]bool{}
	for _, x := range r.Experiments {
		if x.Share == e.Share {
			e.Callers.Experiments = append(e.Callers.Experiments, x)
			names[x.Caller] = x.State == service.ExperimentBlamed
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.CallersBefore)) {
		if names[name] || e.Elapsed < judge.OnsetPeriod {
			e.Callers.All = append(e.Callers.All, r.caller(name))
		}
	}
	e.Callers.CanWithdraw = len(e.Callers.All) > 0 && r.canWithdraw()
}

func (r *release) caller(name string) judge.Caller {
	return judge.Caller{Name: name, Usual: r.CallersBefore[name], Recent: r.observer.Recent(name), SameOwner: r.observer.SameOwner(r.service, name)}
}

// canWithdraw reports whether clients can be sent to the baseline at once, and it has at least half of the instances
// that serve them now.
func (r *release) canWithdraw() bool {
	serving, baseline := r.crashes(r.Revision).slots, r.crashes(r.Baseline)
	if r.share(r.Baseline) > 0 {
		serving += baseline.slots
	}
	trial := r.s.Routing().PublishedTrial()
	return trial.Revision == r.Revision && trial.Baseline == r.Baseline && baseline.healthy > 0 && 2*baseline.healthy >= serving
}

// recordExperiment stores the next state of the running experiment, or adds a new one. It forgets those at other shares.
func (r *release) recordExperiment(next service.Experiment) {
	earlier := slices.DeleteFunc(slices.Clone(r.Experiments), func(x service.Experiment) bool {
		return x.Share != next.Share || x.Caller == next.Caller
	})
	r.Experiments = append(earlier, next)
}
