package api

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/shiftback"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/server/evacuation"
)

// failoverAPI serves the RPCs that evacuate zones and regions.
type failoverAPI struct{ evacuations *evacuation.Manager }

func (a *failoverAPI) StartFailover(ctx context.Context, req *fairleadv1.StartFailoverRequest) (*fairleadv1.StartFailoverResponse, error) {
	s, staying, err := a.evacuations.Start(ctx, shiftback.StartRequest{
		Target: shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}, Reason: req.GetReason(), Actor: authenticatedName(ctx), Force: req.GetForce(),
	}, req.GetDryRun())
	return &fairleadv1.StartFailoverResponse{Evacuation: evacuationStatusProto(s), Staying: conditionsProto(staying)}, err
}

func (a *failoverAPI) RestoreFailover(ctx context.Context, req *fairleadv1.RestoreFailoverRequest) (*fairleadv1.RestoreFailoverResponse, error) {
	schedule := shiftback.Schedule{Interval: req.GetStepInterval().AsDuration(), Force: req.GetForce()}
	for _, step := range req.GetSteps() {
		schedule.Steps = append(schedule.Steps, int(step))
	}
	s, err := a.evacuations.Restore(ctx, shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}, schedule, authenticatedName(ctx))
	return &fairleadv1.RestoreFailoverResponse{Evacuation: evacuationStatusProto(s)}, err
}

func (a *failoverAPI) ConfirmFailover(ctx context.Context, req *fairleadv1.ConfirmFailoverRequest) (*fairleadv1.ConfirmFailoverResponse, error) {
	t, err := a.evacuations.Confirm(ctx, shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}, authenticatedName(ctx))
	return &fairleadv1.ConfirmFailoverResponse{Zone: t.Zone, Region: t.Region}, err
}

func (a *failoverAPI) GetFailoverStatus(context.Context, *fairleadv1.GetFailoverStatusRequest) (*fairleadv1.GetFailoverStatusResponse, error) {
	r, err := a.evacuations.Report()
	if err != nil {
		return nil, err
	}
	peers, signal := r.Federation.Peers, r.Federation.Signal
	out := &fairleadv1.GetFailoverStatusResponse{
		Region: r.Region, Evacuations: convertAll(r.Evacuations, evacuationStatusProto), SignalSequence: signal.Sequence, Events: conditionsProto(r.Events),
	}
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		out.Peers = append(out.Peers, &fairleadv1.FailoverPeer{Region: name, Connected: peers[name].Connected, AdmitPercent: new(wire.ClampInt32(r.PeerAdmitPercent(name)))})
	}
	for _, name := range slices.Sorted(maps.Keys(signal.Regions)) {
		s := signal.Regions[name]
		out.Signal = append(out.Signal, &fairleadv1.FailoverSignal{Region: name, Off: s.Off, Automatic: s.Automatic, Reason: s.Reason, Actor: s.Actor})
	}
	return out, nil
}

func evacuationStatusProto(s evacuation.Status) *fairleadv1.EvacuationStatus {
	out := &fairleadv1.EvacuationStatus{
		Zone: s.Zone, Region: s.Region, Phase: string(s.Phase), AdmitPercent: new(wire.ClampInt32(s.AdmitPercent)),
		WaitingFor: conditionProto(s.WaitingFor), Reason: s.Reason, Actor: s.Actor, Source: string(s.Source), Manual: s.Manual,
		StartedAt: timestampProto(s.StartedAt), Age: durationpb.New(max(0, time.Since(s.StartedAt)).Round(time.Second)),
	}
	if s.Phase != shiftback.Evacuated {
		out.StepInterval = durationpb.New(s.Schedule.Interval)
	}
	for _, step := range s.Schedule.Steps {
		out.Steps = append(out.Steps, wire.ClampInt32(step))
	}
	return out
}
