package api

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/server/rebuilddrill"
)

// rebuildAPI serves the RPCs that rebuild verdicts from evidence.
type rebuildAPI struct {
	recompute func(context.Context, rebuild.Request) (rebuild.Recomputation, error)
	drills    *rebuilddrill.Manager
}

func (a *rebuildAPI) PrepareRecompute(ctx context.Context, req *fairleadv1.PrepareRecomputeRequest) (*fairleadv1.PrepareRecomputeResponse, error) {
	r, err := a.recompute(ctx, rebuild.Request{Service: req.GetService(), Window: req.GetWindow().AsDuration()})
	return &fairleadv1.PrepareRecomputeResponse{Preview: recomputationProto(r)}, err
}

func (a *rebuildAPI) Recompute(ctx context.Context, req *fairleadv1.RecomputeRequest) (*fairleadv1.RecomputeResponse, error) {
	r, err := a.recompute(ctx, rebuild.Request{Service: req.GetService(), Window: req.GetWindow().AsDuration(), Apply: true, Instances: req.GetInstances()})
	return &fairleadv1.RecomputeResponse{Applied: recomputationProto(r)}, err
}

func (a *rebuildAPI) RunRebuildDrill(ctx context.Context, _ *fairleadv1.RunRebuildDrillRequest) (*fairleadv1.RunRebuildDrillResponse, error) {
	r, err := a.drills.RunNow(ctx, authenticatedName(ctx))
	return &fairleadv1.RunRebuildDrillResponse{Report: rebuildReportProto(r)}, err
}

func (a *rebuildAPI) ListRebuildDrills(ctx context.Context, _ *fairleadv1.ListRebuildDrillsRequest) (*fairleadv1.ListRebuildDrillsResponse, error) {
	s, running, err := a.drills.Status(ctx)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListRebuildDrillsResponse{Schedule: rebuildScheduleProto(s)}
	out.Schedule.Running = running
	for _, r := range s.Reports {
		out.Reports = append(out.Reports, rebuildReportProto(r))
	}
	return out, nil
}

func (a *rebuildAPI) SetRebuildDrillSchedule(ctx context.Context, req *fairleadv1.SetRebuildDrillScheduleRequest) (*fairleadv1.SetRebuildDrillScheduleResponse, error) {
	s, err := a.drills.SetSchedule(ctx, req.GetInterval().AsDuration(), req.GetOff())
	if err != nil {
		return nil, err
	}
	return &fairleadv1.SetRebuildDrillScheduleResponse{Schedule: rebuildScheduleProto(s)}, nil
}

func rebuildScheduleProto(s *rebuilddrill.State) *fairleadv1.RebuildDrillSchedule {
	if s.Off {
		return &fairleadv1.RebuildDrillSchedule{}
	}
	return &fairleadv1.RebuildDrillSchedule{Interval: durationpb.New(s.EffectiveInterval()), NextAt: timestampProto(s.Next())}
}

func rebuildReportProto(r rebuilddrill.Report) *fairleadv1.RebuildDrillReport {
	return &fairleadv1.RebuildDrillReport{
		StartedAt: timestampProto(r.StartedAt), RequestedBy: r.RequestedBy, Result: string(r.Result), Reason: string(r.Reason),
		Duration: durationpb.New(r.Duration.Round(time.Millisecond)), Objective: durationpb.New(rebuild.Objective),
		Compared: wire.ClampInt32(r.Compared), Skipped: skippedProto(r.Skipped), Coverage: coverageProto(r.Coverage),
		DifferenceCount: wire.ClampInt32(r.DifferenceCount), Differences: verdictDifferencesProto(r.Differences),
	}
}

func recomputationProto(r rebuild.Recomputation) *fairleadv1.Recomputation {
	out := &fairleadv1.Recomputation{
		Coverage: coverageProto(r.Coverage), ReplayedSeconds: wire.ClampInt32(r.ReplayedSeconds), Inconclusive: r.Inconclusive,
		Instances: wire.ClampInt32(r.Instances), Changes: verdictDifferencesProto(r.Changes), Skipped: skippedProto(r.Skipped),
		OlderQuarantines: wire.ClampInt32(r.OlderQuarantines),
	}
	for _, name := range slices.Sorted(maps.Keys(r.Services)) {
		n := r.Services[name]
		out.Services = append(out.Services, &fairleadv1.RecomputedService{
			Service: name, Instances: wire.ClampInt32(n.Instances), HealthyBefore: wire.ClampInt32(n.Before), HealthyAfter: wire.ClampInt32(n.After),
		})
	}
	return out
}

func coverageProto(c rebuild.Coverage) *fairleadv1.EvidenceCoverage {
	return &fairleadv1.EvidenceCoverage{
		Seconds: wire.ClampInt32(c.Seconds), MissingSeconds: wire.ClampInt32(c.MissingSeconds), UnreadableFiles: wire.ClampInt32(c.UnreadableFiles), Error: c.Error,
	}
}

func skippedProto(counts map[rebuild.SkipReason]int) map[string]int32 {
	out := map[string]int32{}
	for reason, n := range counts {
		out[string(reason)] = wire.ClampInt32(n)
	}
	return out
}

func verdictDifferencesProto(all []rebuild.Difference) (out []*fairleadv1.VerdictDifference) {
	for _, d := range all {
		out = append(out, &fairleadv1.VerdictDifference{
			Service: d.Service, Instance: d.Instance, Explanation: d.Explanation,
			LiveVerdict: d.Live.Verdict.String(), LiveRule: d.Live.Rule.String(), RebuiltVerdict: d.Rebuilt.Verdict.String(), RebuiltRule: d.Rebuilt.Rule.String(),
		})
	}
	return out
}
