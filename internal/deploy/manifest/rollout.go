package manifest

import (
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

const rolloutPath = "fairlead.rollout"

type rolloutSpec struct {
	Canary  []int `yaml:"canary" doc:"Ascending percentages of the traffic, from 1 to 99, at which a new revision is compared with the previous one."`
	PauseAt []int `yaml:"pauseAt" doc:"The canary steps that wait for a promotion after they have passed."`

	Gates []string `yaml:"gates" doc:"Conditions that each canary step must meet: a Prometheus query, a comparison and a number."`

	StepDuration time.Duration `yaml:"stepDuration" doc:"The minimum time at each canary step. Default: 1m."`
	MinRequests  int           `yaml:"minRequests" doc:"The requests that each revision must serve for a canary step to pass. Default: 100."`
	StepTimeout  time.Duration `yaml:"stepTimeout" doc:"When onInconclusive applies to a step. Default: five times stepDuration."`

	OnInconclusive string `yaml:"onInconclusive" enum:"pause promote rollback" doc:"The action for a canary step with too few requests. Default: pause."`
	SlowStart      bool   `yaml:"slowStart" doc:"Raises a new revision's share in the steps of the service's slow start."`
	MaxSurge       string `yaml:"maxSurge" doc:"The limit on extra instances during a rollout, such as 2 or 25%."`
	AutoRollback   *bool  `yaml:"autoRollback" doc:"Rolls back a new revision that crashes or fails requests. Default: true, except for an exclusive handover."`

	RollbackOnLatency *bool `yaml:"rollbackOnLatency" doc:"Also rolls back a revision that is slower outside a canary step. Default: false, which only alerts."`

	WarmUp time.Duration `yaml:"warmUp" doc:"How long latency is not judged after a revision gets more traffic or new instances. Default: 30s."`
}

// rollout converts the strategy. It adds the settings one by one, so that an error can name its field.
func (c converter) rollout() {
	in, s := c.doc.Fairlead.Rollout, &c.out.Strategy
	s.AutoRollback = in.AutoRollback
	for _, field := range []struct {
		name string
		set  func()
	}{
		{"canary", func() { s.Canary = in.Canary }},
		{"pauseAt", func() { s.PauseAt = in.PauseAt }},
		{"gates", func() { s.Gates = in.Gates }},
		{"stepDuration", func() { s.StepDuration = in.StepDuration }},
		{"stepTimeout", func() { s.StepTimeout = in.StepTimeout }},
		{"minRequests", func() { s.MinRequests = in.MinRequests }},
		{"onInconclusive", func() { s.OnInconclusive = service.InconclusivePolicy(in.OnInconclusive) }},
		{"slowStart", func() { s.SlowStart = in.SlowStart }},
		{"maxSurge", func() { s.MaxSurge = service.Surge(in.MaxSurge) }},
		{"rollbackOnLatency", func() { s.RollbackOnLatency = in.RollbackOnLatency }},
		{"warmUp", func() { s.WarmUp = in.WarmUp }},
	} {
		field.set()
		if err := s.Validate(); err != nil {
			c.check(fieldPath(rolloutPath, field.name), err)
			return
		}
	}
}

func exportRollout(s service.Strategy) rolloutSpec {
	return rolloutSpec{
		Canary: s.Canary, PauseAt: s.PauseAt, Gates: s.Gates, StepDuration: s.StepDuration, MinRequests: s.MinRequests,
		StepTimeout: s.StepTimeout, OnInconclusive: string(s.OnInconclusive), SlowStart: s.SlowStart,
		MaxSurge: string(s.MaxSurge), AutoRollback: s.AutoRollback, RollbackOnLatency: s.RollbackOnLatency, WarmUp: s.WarmUp,
	}
}

func strategyFields(s service.Strategy) [][2]string {
	optional := func(b *bool) string {
		if b == nil {
			return ""
		}
		return fmt.Sprint(*b)
	}
	return [][2]string{
		{"canary", percentsText(s.Canary)},
		{"pause at", percentsText(s.PauseAt)},
		{"gates", strings.Join(s.Gates, "; ")},
		{"step duration", textIfSet(s.StepDuration)},
		{"step timeout", textIfSet(s.StepTimeout)},
		{"min requests", textIfSet(s.MinRequests)},
		{"on inconclusive", string(s.OnInconclusive)},
		{"slow start", textIfSet(s.SlowStart)},
		{"max surge", string(s.MaxSurge)},
		{"auto rollback", optional(s.AutoRollback)},
		{"latency rollback", optional(s.RollbackOnLatency)},
		{"warm-up", textIfSet(s.WarmUp)},
	}
}

func percentsText(percents []int) string {
	var out []string
	for _, p := range percents {
		out = append(out, fmt.Sprintf("%d%%", p))
	}
	return strings.Join(out, ", ")
}
