package rollout

import "github.com/fairlead-platform/fairlead/internal/deploy/judge"

// addAccusation adds the convictions of callers' proxies, unless a gateway has one. Only gateways are trusted, so the
// word of one caller among others is enough only if the same people run both.
func (r *release) addAccusation(e *judge.Evidence) {
	a := r.observer.Accusation(r.service, r.Revision, r.Baseline)
	switch {
	case len(a.Accusers) == 0, e.Conviction.Revision != "":
	case !a.Corroborated && !r.observer.SameOwner(r.service, a.Accusers[0]):
		e.Accusation = judge.Accusation{Caller: a.Accusers[0], Conviction: a.Conviction}
	case !a.Lapsed:
		e.Conviction = a.Conviction
	}
}
