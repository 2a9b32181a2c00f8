package workloadpb

import (
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// RolloutProto returns nil for a zero rollout.
func RolloutProto(r service.RolloutStatus) *fairleadv1.Rollout {
	if r.Revision == "" {
		return nil
	}
	switch r.Reason {
	case service.ReasonAborted, service.ReasonRollbackRequested, alert.Reason(service.FailureRelease):
		r.Analysis = canary.Result{} // no comparison ended the rollout, so the stored one is that of an earlier step
	}
	out := &fairleadv1.Rollout{
		Revision: r.Revision, Baseline: r.Baseline, Generation: r.Generation, Strategy: StrategyProto(r.Strategy),
		Phase: string(r.Phase), ReasonCode: string(r.Reason), Message: r.Message, Since: wire.TimestampProto(r.Since),
		Step: int32(r.Step), Percent: int32(r.Serving), Waiting: r.Waiting,
		RevisionSample: sampleProto(r.Analysis.Revision, r.Crashes),
		BaselineSample: sampleProto(r.Analysis.Baseline, r.BaselineCrashes),
	}
	if r.Phase == service.PhaseWatching && r.WatchLeft > 0 {
		out.WatchUntil = wire.TimestampProto(time.Now().Add(r.WatchLeft))
	}
	return out
}

func sampleProto(s canary.Summary, crashes int) *fairleadv1.RevisionSample {
	return &fairleadv1.RevisionSample{
		Requests: s.Requests, Errors: s.Errors, ClientErrors: s.ClientErrors, Crashes: int32(crashes), Route: s.Route,
		P50: wire.DurationProto(s.P50), P95: wire.DurationProto(s.P95), Overdue: s.Overdue, Unfinished: s.Unfinished,
	}
}
