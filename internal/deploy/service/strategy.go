package service

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Strategy specifies how a new revision takes over the traffic. With the zero value, it gets all traffic
// as soon as it is ready, and is rolled back if it crashes or fails requests. Its slices are never modified.
type Strategy struct {
	// Canary lists the percentages of the traffic at which the revision is compared with the baseline.
	Canary []int `json:"canary,omitempty"`
	// PauseAt lists the canary steps that wait for a promotion after they have passed.
	PauseAt []int `json:"pauseAt,omitempty"`
	// A canary step passes after StepDuration and MinRequests without a regression. OnInconclusive applies
	// if it has neither passed nor failed after StepTimeout.
	StepDuration   time.Duration      `json:"stepDuration,omitempty"`
	MinRequests    int                `json:"minRequests,omitempty"`
	StepTimeout    time.Duration      `json:"stepTimeout,omitempty"`
	OnInconclusive InconclusivePolicy `json:"onInconclusive,omitempty"`
	// Gates lists the conditions that each canary step must meet; see [ParseGate].
	Gates []string `json:"gates,omitempty"`
	// SlowStart raises the revision's share in the steps of the service's slow start.
	SlowStart bool  `json:"slowStart,omitempty"`
	MaxSurge  Surge `json:"maxSurge,omitempty"`
	// AutoRollback applies outside canary steps. Nil means true, except for an exclusive handover.
	AutoRollback *bool `json:"autoRollback,omitempty"`
	// RollbackOnLatency extends AutoRollback to slowness, which otherwise only raises an alert. Nil means false.
	RollbackOnLatency *bool `json:"rollbackOnLatency,omitempty"`
	// WarmUp is how long latency is not judged after the revision gets more traffic or new instances.
	WarmUp time.Duration `json:"warmUp,omitempty"`
	// Immediate, in an override, disables the service's Canary and SlowStart.
	Immediate bool `json:"immediate,omitempty"`
}

// InconclusivePolicy is the action for a canary step that lacks the data for a decision.
type InconclusivePolicy string

const (
	InconclusivePause    InconclusivePolicy = "pause" // wait for more requests or an operator; the default
	InconclusivePromote  InconclusivePolicy = "promote"
	InconclusiveRollback InconclusivePolicy = "rollback"
)

// Defaults and limits of a canary.
const (
	DefaultStepDuration = time.Minute
	DefaultMinRequests  = 100
	DefaultWarmUp       = 30 * time.Second
	maxWarmUp           = time.Hour
	minStepDuration     = 5 * time.Second
	maxStepDuration     = 7 * 24 * time.Hour
	maxCanarySteps      = 20
	stepTimeoutFactor   = 5
)

// IsZero reports whether no field is set.
func (s Strategy) IsZero() bool { return s.Equal(Strategy{}) }

// Equal reports whether s and o have the same settings.
func (s Strategy) Equal(o Strategy) bool {
	same := slices.Equal(s.Canary, o.Canary) && slices.Equal(s.PauseAt, o.PauseAt) && slices.Equal(s.Gates, o.Gates)
	s.Canary, s.PauseAt, s.Gates = nil, nil, nil
	o.Canary, o.PauseAt, o.Gates = nil, nil, nil
	return same && reflect.DeepEqual(s, o)
}

// With returns s with the fields that are set in override replaced. It adds the gates of override.
func (s Strategy) With(override Strategy) Strategy {
	gates := slices.Clone(s.Gates)
	for _, gate := range override.Gates {
		if !slices.Contains(gates, gate) {
			gates = append(gates, gate)
		}
	}
	if override.Immediate || override.SlowStart {
		surge := s.MaxSurge
		s = s.WithoutSteps()
		s.MaxSurge = surge
	}
	s.Gates = gates
	if len(override.Canary) > 0 {
		s.Canary, s.PauseAt, s.SlowStart = override.Canary, nil, false
	}
	if len(override.PauseAt) > 0 {
		s.PauseAt = override.PauseAt
	}
	s.SlowStart = s.SlowStart || override.SlowStart
	s.StepDuration, s.StepTimeout = cmp.Or(override.StepDuration, s.StepDuration), cmp.Or(override.StepTimeout, s.StepTimeout)
	s.MinRequests, s.OnInconclusive = cmp.Or(override.MinRequests, s.MinRequests), cmp.Or(override.OnInconclusive, s.OnInconclusive)
	s.MaxSurge, s.AutoRollback = cmp.Or(override.MaxSurge, s.MaxSurge), cmp.Or(override.AutoRollback, s.AutoRollback)
	if override.AutoRollback != nil && !*override.AutoRollback {
		s.RollbackOnLatency = nil
	}
	s.RollbackOnLatency, s.WarmUp = cmp.Or(override.RollbackOnLatency, s.RollbackOnLatency), cmp.Or(override.WarmUp, s.WarmUp)
	return s
}

// WithoutSteps returns s without its canary, slow start and surge limit. Its gates then apply to the watch.
func (s Strategy) WithoutSteps() Strategy {
	return Strategy{Gates: s.Gates, AutoRollback: s.AutoRollback, RollbackOnLatency: s.RollbackOnLatency, WarmUp: s.WarmUp}
}

// RollsBackOnLatency reports whether slowness rolls a revision back outside a canary step.
func (s Strategy) RollsBackOnLatency() bool {
	return s.RollbackOnLatency != nil && *s.RollbackOnLatency
}

// WithDefaults fills in the settings that a rollout needs. exclusive is set for an exclusive handover.
func (s Strategy) WithDefaults(exclusive bool) Strategy {
	s.WarmUp = cmp.Or(s.WarmUp, DefaultWarmUp)
	if s.AutoRollback == nil {
		s.AutoRollback = new(!exclusive)
	}
	if len(s.Canary) > 0 && !s.SlowStart {
		s.StepDuration, s.MinRequests = cmp.Or(s.StepDuration, DefaultStepDuration), cmp.Or(s.MinRequests, DefaultMinRequests)
		s.StepTimeout, s.OnInconclusive = cmp.Or(s.StepTimeout, stepTimeoutFactor*s.StepDuration), cmp.Or(s.OnInconclusive, InconclusivePause)
	}
	return s
}

// gradual reports whether the old and new revisions share the traffic for a time.
func (s Strategy) gradual() bool { return len(s.Canary) > 0 || s.SlowStart || s.MaxSurge != "" }

// Validate returns an input error for the first invalid setting.
func (s Strategy) Validate() error {
	const example = "list ascending percentages from 1 to 99, such as 5,25,50; the step to 100% is implied"
	for i, p := range s.Canary {
		if p < 1 || p > 99 {
			return naming.Invalidf(example, "invalid canary step %d%%", p)
		}
		if i > 0 && p <= s.Canary[i-1] {
			return naming.Invalidf(example, "canary step %d%% follows %d%%", p, s.Canary[i-1])
		}
	}
	tuned := len(s.PauseAt) > 0 || s.StepDuration != 0 || s.StepTimeout != 0 || s.MinRequests != 0 || s.OnInconclusive != ""
	unknownPause := slices.IndexFunc(s.PauseAt, func(p int) bool { return !slices.Contains(s.Canary, p) })
	full := s.WithDefaults(false)
	switch {
	case s.Immediate:
		return naming.Invalidf("remove the canary and slow start settings instead", "an immediate rollout applies only to a single deploy")
	case s.RollsBackOnLatency() && !*full.AutoRollback:
		return naming.Invalidf("turn one of them off, or both on", "cannot roll back for latency while automatic rollback is off")
	case s.WarmUp < 0 || s.WarmUp > maxWarmUp:
		return naming.Invalidf("use a positive duration of at most 1h", "invalid warm-up %s", s.WarmUp)
	case len(s.Canary) > maxCanarySteps:
		return naming.Invalidf("use fewer steps", "a canary has at most %d steps, not %d", maxCanarySteps, len(s.Canary))
	case len(s.Canary) > 0 && s.SlowStart:
		return naming.Invalidf("use one of them; a canary already raises the traffic in steps", "cannot combine a canary with slow start")
	case len(s.Canary) == 0 && tuned:
		return naming.Invalidf("add canary steps, such as --canary 5,25,50",
			"pauses, step times, minimum requests and the inconclusive policy apply only to a canary")
	case unknownPause >= 0:
		return naming.Invalidf("choose among the canary steps", "cannot pause at %d%%: it is not a canary step", s.PauseAt[unknownPause])
	case len(s.Canary) == 0:
	case full.StepDuration < minStepDuration || full.StepDuration > maxStepDuration:
		return naming.Invalidf("use a duration from 5s to 168h", "invalid canary step duration %s", s.StepDuration)
	case full.StepTimeout < full.StepDuration:
		return naming.Invalidf("raise the timeout or shorten the steps",
			"the canary step timeout (%s) is less than the step duration (%s)", full.StepTimeout, full.StepDuration)
	case s.MinRequests < 0:
		return naming.Invalidf("use a positive number", "invalid minimum of %d requests per canary step", s.MinRequests)
	case !slices.Contains([]InconclusivePolicy{InconclusivePause, InconclusivePromote, InconclusiveRollback}, full.OnInconclusive):
		return naming.Invalidf("use pause, promote or rollback", "unknown policy %q for inconclusive canary steps", s.OnInconclusive)
	}
	return cmp.Or(s.checkGates(), s.MaxSurge.validate())
}

// Surge limits the extra instances during a rollout. It is a count such as "2", a percentage of the
// service's instances such as "25%", or empty for no limit.
type Surge string

func (s Surge) parse() (n int, percent bool, err error) {
	digits, percent := strings.CutSuffix(string(s), "%")
	n, err = strconv.Atoi(digits)
	return n, percent, err
}

func (s Surge) validate() error {
	if n, percent, err := s.parse(); s != "" && (err != nil || n < 1 || percent && n > 100 || n > MaxInstances) {
		return naming.Invalidf("use a count of at least 1, or a percentage from 1% to 100%", "invalid maximum surge %q", string(s))
	}
	return nil
}

// instances returns the limit for a service with the given number of instances, rounded up.
func (s Surge) instances(total int) int {
	n, percent, _ := s.parse()
	if percent {
		return percentOfCount(total, n)
	}
	return n
}
