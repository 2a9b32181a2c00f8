package rollout

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// CallersFinding returns what the proxies of a service's callers hold against a revision: a conviction, a mere
// accusation, or neither. Only gateways are trusted, so the word of one caller among others is enough only if the same
// people run both.
func CallersFinding(o Observer, service, revision, baseline string) (conviction routing.Conviction, accusation judge.Accusation) {
	a := o.Accusation(service, revision, baseline)
	switch {
	case len(a.Accusers) == 0:
	case !a.Corroborated && !o.SameOwner(service, a.Accusers[0]):
		accusation = judge.Accusation{Caller: a.Accusers[0], Conviction: a.Conviction}
	case !a.Lapsed:
		conviction = a.Conviction
	}
	return conviction, accusation
}
