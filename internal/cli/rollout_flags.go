package cli

import (
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// strategyFlags override the service's rollout strategy for one deploy.
type strategyFlags struct {
	Canary         *string        `placeholder:"5,25,50" help:"Move traffic to the new revision in these steps, in percent, and roll back if it is worse than the previous one. Like the flags that follow, it applies to this deploy only."`
	PauseAt        *string        `placeholder:"25" help:"Canary steps that wait for 'fairlead promote' after they have passed."`
	StepDuration   *time.Duration `placeholder:"DURATION" help:"Minimum time at each canary step. Default: 1m."`
	MinRequests    *int32         `placeholder:"N" help:"Requests that each revision must serve for a canary step to pass. Default: 100."`
	StepTimeout    *time.Duration `placeholder:"DURATION" help:"Time until a canary step without a result is inconclusive. Default: five step durations."`
	OnInconclusive string         `placeholder:"ACTION" help:"Action for an inconclusive canary step: pause, promote or rollback. Default: pause."`
	Gate           []string       `placeholder:"'QUERY < N'" sep:"none" help:"Condition that each canary step must meet, besides those in the manifest: a Prometheus query, a comparison and a number. The query can use $$service, $$revision and $$baseline. Repeatable."`
	SlowStart      bool           `help:"Move traffic to the new revision in the steps of the service's slow start."`
	NoCanary       bool           `help:"Ignore the canary and slow start in the service's manifest."`
	MaxSurge       *string        `placeholder:"25%|N" help:"Limit on extra instances during the rollout. Default: both revisions run at full size."`

	AutoRollback *bool `negatable:"" help:"Roll back a revision that crashes or fails requests at full traffic. Default: on, except for an exclusive handover."`

	RollbackOnLatency *bool `negatable:"" help:"Also roll back if the new revision is slower outside a canary step. Default: slowness only raises an alert."`

	WarmUp *time.Duration `placeholder:"DURATION" help:"How long latency is not judged after the new revision gains traffic or instances. Default: 30s."`
}

// override returns the settings that the flags replace. The caller validates the combined strategy.
func (f strategyFlags) override() (s service.Strategy, err error) {
	// A Strategy cannot distinguish these values from omitted ones.
	switch {
	case f.StepDuration != nil && *f.StepDuration <= 0, f.StepTimeout != nil && *f.StepTimeout <= 0:
		return s, naming.Invalidf("use a duration such as 30s", "--step-duration and --step-timeout must be positive")
	case f.WarmUp != nil && *f.WarmUp <= 0:
		return s, naming.Invalidf("for the shortest warm-up, use 1s", "--warm-up must be positive")
	case f.MinRequests != nil && *f.MinRequests < 1:
		return s, naming.Invalidf("to continue without requests, use --on-inconclusive promote", "--min-requests must be at least 1")
	case f.MaxSurge != nil && *f.MaxSurge == "":
		return s, naming.Invalidf("use a count such as 2, or a percentage such as 25%", "--max-surge is empty")
	case f.NoCanary && (f.Canary != nil || f.SlowStart):
		return s, naming.Invalidf("choose one", "cannot combine --no-canary with --canary or --slow-start")
	}
	s = service.Strategy{
		OnInconclusive: service.InconclusivePolicy(f.OnInconclusive), SlowStart: f.SlowStart, Gates: f.Gate,
		AutoRollback: f.AutoRollback, RollbackOnLatency: f.RollbackOnLatency, Immediate: f.NoCanary,
	}
	setIfGiven(&s.StepDuration, f.StepDuration)
	setIfGiven(&s.WarmUp, f.WarmUp)
	setIfGiven(&s.StepTimeout, f.StepTimeout)
	setIfGiven((*string)(&s.MaxSurge), f.MaxSurge)
	if f.MinRequests != nil {
		s.MinRequests = int(*f.MinRequests)
	}
	if err := parseIfGiven(&s.Canary, "--canary", f.Canary, parsePercents); err != nil {
		return s, err
	}
	err = parseIfGiven(&s.PauseAt, "--pause-at", f.PauseAt, parsePercents)
	return s, err
}

func parsePercents(text string) (percents []int, _ error) {
	for item := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(item), "%"))
		if err != nil {
			return nil, naming.Invalidf("list whole percentages, such as 5,25,50", "invalid percentage %q", item)
		}
		percents = append(percents, n)
	}
	return percents, nil
}

// followFlags belong to the commands that follow a rollout after its deploy.
type followFlags struct {
	Wait   waitFlag `xor:"wait" help:"Wait for the rollout, as by default. A duration after the flag limits the wait. Default: 2m for the new revision to start, or longer if its ready timeout requires it, and no limit for the steps that follow."`
	NoWait bool     `xor:"wait" help:"Return without waiting for the operation to finish."`
	Verify bool     `help:"Also wait out the rollback window. Exit with 1 after a rollback, and with 4 if too few requests arrived to verify."`
}

// Validate rejects flags that contradict each other.
func (f followFlags) Validate() error {
	if f.Verify && f.NoWait {
		return naming.Invalidf("choose one", "cannot combine --verify with --no-wait")
	}
	return nil
}

// operation returns an operation on the named service that follows its rollout.
func (f followFlags) operation(name, verb string, generation int32) operation {
	return operation{
		service: name, verb: verb, generation: generation,
		wait: waitFlags{Wait: f.Wait, NoWait: f.NoWait}, follow: true, verify: f.Verify,
	}
}

var errNotVerifiable = naming.Invalidf("turn it on with --auto-rollback or fairlead.rollout.autoRollback, or omit --verify",
	"cannot use --verify: automatic rollback is off, so no revision would be watched")

// checkVerifiable returns an error if --verify would have no result to wait for.
func (f followFlags) checkVerifiable(s service.Strategy, t workload.Template) error {
	if f.Verify && !isWatched(s, t) {
		return errNotVerifiable
	}
	return nil
}

// isWatched reports whether a new revision's requests can roll it back.
func isWatched(s service.Strategy, t workload.Template) bool {
	watched := !t.Exclusive()
	setIfGiven(&watched, s.AutoRollback)
	return watched
}
