package engine

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
)

const (
	// evidenceWarmupTicks is many half-lives, and is longer than the age at which evidence becomes stale.
	evidenceWarmupTicks = 60
	evidenceSamples     = 300
)

// EvidenceSample holds the figures that an instance's health contract was applied to at one time.
type EvidenceSample struct {
	At time.Time
	eligibility.EvidenceSummary
}

// EvidenceHistory replays the evidence of a current or recent instance for a period that ends now. It
// returns about 300 samples at regular intervals and one at each change of the verdict, oldest first.
func (e *Engine) EvidenceHistory(ctx context.Context, service, instance string, period time.Duration) (out []EvidenceSample, _ error) {
	t := e.currentLeaderState()
	if t == nil {
		return nil, errReplayUnavailable
	}
	seconds := int64(period / time.Second)
	input, records, err := t.replays.load(ctx, service, instance, seconds, evidenceWarmupTicks)
	if err != nil {
		return nil, err
	}
	input.Instances = slices.DeleteFunc(input.Instances, func(h evaluate.InstanceHistory) bool { return h.Instance.ID != instance })
	if len(input.Instances) == 0 {
		return nil, errcode.New(errcode.NotFound, "select a longer period, or run `fairlead instances "+service+"`",
			"service %s had no instance %q in the last %s", service, instance, period)
	}
	tickToTime := newTickToTime(records, input.LastTick, e.cfg.Now())
	for tick, summary := range evaluate.Trace(input, max(seconds/evidenceSamples, 1)) {
		out = append(out, EvidenceSample{tickToTime(tick), summary})
	}
	return out, nil
}
