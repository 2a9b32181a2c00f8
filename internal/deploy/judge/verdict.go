package judge

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Outcome is the kind of a [Verdict].
type Outcome string

const (
	Pass    Outcome = "pass"    // the stage is over, and found no fault
	Fail    Outcome = "fail"    // the release is worse than its baseline
	Wait    Outcome = "wait"    // it is too early to say
	Unknown Outcome = "unknown" // the evidence is ambiguous or missing, and waiting has not helped
)

// Need is what would settle an [Unknown] verdict.
type Need string

const (
	NeedsRequests      Need = "requests"
	NeedsCheck         Need = "check"          // a comparison with the baseline, which has no traffic now
	NeedsOlderBaseline Need = "older baseline" // the baseline is unverified, and may have the same fault
	NeedsExperiment    Need = "experiment"     // or its next period, because a caller fails
	NeedsOperator      Need = "operator"
)

// Verdict is the judgment of a release.
type Verdict struct {
	Outcome Outcome
	Need    Need // set only for Unknown
	Reason  alert.Reason
	// Message explains the verdict in sentences. Cause is set instead if the explanation depends on the change that
	// follows. It is a clause, such as "error rate 12.0% against 0.1% on web-00001".
	Message, Cause string
	// Experiment is the state of the experiment that the verdict begins, continues or rests on.
	Experiment service.Experiment
}

func pass(reason alert.Reason, format string, args ...any) Verdict {
	return Verdict{Outcome: Pass, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

func fail[Code ~string](reason Code, cause string) Verdict {
	return Verdict{Outcome: Fail, Reason: alert.Reason(reason), Cause: cause}
}

func wait(reason alert.Reason, format string, args ...any) Verdict {
	return Verdict{Outcome: Wait, Reason: reason, Message: fmt.Sprintf(format, args...)}
}

func unknown(need Need, reason alert.Reason, format string, args ...any) Verdict {
	return Verdict{Outcome: Unknown, Need: need, Reason: reason, Message: fmt.Sprintf(format, args...)}
}
