package service

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Trial names an unverified revision, and the baseline to which proxies send the requests that it fails. The zero
// value is for a service without one.
type Trial struct {
	Revision, Baseline string
	Withdrawn          bool // the baseline gets all of the revision's share, for an [Experiment]
}

// Trial returns the trial that applies while route is published. The route must include its [Routing.StandbySplit].
// There is one exactly while an automatic rollback would return to a running baseline that is as secure as the revision.
func (s Routing) Trial(route routing.Route) Trial {
	for _, split := range route.Splits {
		if split.Percent == 0 || split.Hold {
			continue
		}
		baseline := s.rollbackTarget(split.Revision)
		isRouted := func(p routing.Split) bool { return p.Revision == baseline && p.Role().TakesRescues() }
		if slices.ContainsFunc(route.Splits, isRouted) && s.Revision(baseline).Value.mayAnswerFor(s.Revision(split.Revision).Value) {
			r := &s.Catalog.Value.Rollout
			return Trial{split.Revision, baseline, r.Revision == split.Revision && r.Experiment().Withdraws()}
		}
	}
	return Trial{}
}

// PublishedTrial returns the trial of the published route.
func (s Routing) PublishedTrial() Trial {
	route := s.Routes.Value.Current
	if standby, ok := s.StandbySplit(route); ok {
		route.Splits = append(slices.Clip(route.Splits), standby)
	}
	return s.Trial(route)
}

// rollbackTarget returns the revision to which the named one would be rolled back automatically, or "".
func (s Routing) rollbackTarget(revision string) string {
	c := &s.Catalog.Value
	r := c.Rollout
	if r.Revision != revision { // a deploy publishes its route before it records its rollout
		r = s.RolloutOf(revision).Rollout
		if r.Phase == PhaseWatching {
			r.Baseline = cmp.Or(s.Releases().WorkingPredecessor(revision, r.Baseline, c.Working), r.Baseline)
		}
	}
	if r.Revision != revision || !r.Active() || !*r.Strategy.AutoRollback {
		return ""
	}
	return r.Baseline
}

// mayAnswerFor reports whether r can take a request that was meant for its successor.
func (r Revision) mayAnswerFor(successor Revision) bool {
	protocol := r.Template.EffectiveProtocol()
	return protocol != view.TCP && protocol == successor.Template.EffectiveProtocol() &&
		r.CanShareTraffic(successor) && !successor.Template.Weakens(r.Template)
}

// Mark returns route with the trial's baseline in the splits of its revision.
func (t Trial) Mark(route routing.Route) routing.Route {
	if t == (Trial{}) {
		return route
	}
	route.Splits = slices.Clone(route.Splits)
	if t.Withdrawn {
		t.withdraw(route.Splits)
	}
	for i, split := range route.Splits {
		if split.Revision == t.Revision && split.Percent > 0 {
			route.Splits[i].Baseline = t.Baseline
		}
	}
	return route
}

// withdraw gives the revision's share to the baseline. The revision keeps its tags and sessions.
func (t Trial) withdraw(splits []routing.Split) {
	to := slices.IndexFunc(splits, func(p routing.Split) bool { return p.Revision == t.Baseline && p.Role().TakesRescues() })
	if to < 0 {
		return
	}
	percent := splits[to].Percent
	for i, from := range splits {
		if from.Revision != t.Revision {
			continue
		}
		percent += from.Percent
		if from.Tag == "" {
			splits[i] = from.ReducedTo(routing.Standby)
		} else {
			splits[i].Percent = 0
		}
	}
	splits[to].Percent, splits[to].SessionsOnly = percent, false
}
