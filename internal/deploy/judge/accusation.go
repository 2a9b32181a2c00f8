package judge

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Accusation is a conviction by one caller of another owner, which no other caller confirms.
type Accusation struct {
	Caller     string
	Conviction routing.Conviction
}

// accused holds a release that such a caller has convicted. Its breaker hides the failures from the error rates, and
// it needs the baseline to stay.
func accused(e Evidence) Verdict {
	a := e.Accusation
	if a.Caller == "" {
		return abstain
	}
	return unknown(NeedsOperator, service.ReasonSuspected,
		"%s is not rolled back on the word of its caller %s alone, which reports that %s. To undo it, run `fairlead rollback %s`.",
		e.Release, a.Caller, a.Conviction, e.Service)
}
