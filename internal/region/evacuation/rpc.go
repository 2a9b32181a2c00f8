package evacuation

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// Routes implements [leader.RPCServer].
func (m *Manager) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewFailoverAPIServiceHandler(m, opts...)
}

// StartFailover evacuates a zone or region, and lists the services whose traffic does not move. A dry
// run changes nothing.
func (m *Manager) StartFailover(ctx context.Context, req *pb.StartFailoverRequest) (out *pb.StartFailoverResponse, err error) {
	target := shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (bool, error) {
		if err := l.Start(shiftback.StartRequest{Target: target, Reason: req.GetReason(), Actor: actor(ctx), Force: req.GetForce()}, env); err != nil {
			return false, err
		}
		r := l.Find(target)
		staying := wire.MapSlice(env.Staying(l, target), wire.ConditionProto)
		out = &pb.StartFailoverResponse{Evacuation: statusProto(Status{*r, r.WaitingFor(env.Now, false)}), Staying: staying}
		return !req.GetDryRun(), nil
	})
	return out, err
}

// RestoreFailover begins a shift-back, and takes its first step if the target is healthy. Unset parts of
// the schedule take the region's defaults.
func (m *Manager) RestoreFailover(ctx context.Context, req *pb.RestoreFailoverRequest) (out *pb.RestoreFailoverResponse, err error) {
	target := shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}
	schedule := shiftback.Schedule{Interval: req.GetStepInterval().AsDuration(), Force: req.GetForce()}
	for _, step := range req.GetSteps() {
		schedule.Steps = append(schedule.Steps, int(step))
	}
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (bool, error) {
		if err := l.Restore(target, schedule.Or(m.cfg.Defaults), actor(ctx), env); err != nil {
			return false, err
		}
		r := l.Find(target)
		l.Advance(target, shiftback.Observation{Problem: env.Problem(*r)}, env.Now)
		out = &pb.RestoreFailoverResponse{Evacuation: statusProto(Status{*r, r.WaitingFor(env.Now, false)})}
		return true, nil
	})
	return out, err
}

// ConfirmFailover completes a shift-back, and returns its target. See [shiftback.Ledger.Confirm].
func (m *Manager) ConfirmFailover(ctx context.Context, req *pb.ConfirmFailoverRequest) (out *pb.ConfirmFailoverResponse, err error) {
	err = m.update(ctx, func(l *shiftback.Ledger, env shiftback.Environment) (bool, error) {
		t, err := l.Confirm(shiftback.Target{Zone: req.GetZone(), Region: req.GetRegion()}, actor(ctx), env.Now)
		out = &pb.ConfirmFailoverResponse{Zone: t.Zone, Region: t.Region}
		return true, err
	})
	return out, err
}

// GetFailoverStatus returns the result of [Manager.Report].
func (m *Manager) GetFailoverStatus(context.Context, *pb.GetFailoverStatusRequest) (*pb.GetFailoverStatusResponse, error) {
	r, err := m.Report()
	if err != nil {
		return nil, err
	}
	peers, signal := r.Federation.Peers, r.Federation.Signal
	out := &pb.GetFailoverStatusResponse{Region: r.Region, SignalSequence: signal.Sequence, Events: wire.MapSlice(r.Events, wire.ConditionProto)}
	out.Evacuations = wire.MapSlice(r.Evacuations, statusProto)
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		out.Peers = append(out.Peers, &pb.FailoverPeer{
			Region: name, Connected: peers[name].Connected, AdmitPercent: new(wire.ClampInt32(r.PeerAdmitPercent(name))),
		})
	}
	for _, name := range slices.Sorted(maps.Keys(signal.Regions)) {
		s := signal.Regions[name]
		out.Signal = append(out.Signal, &pb.FailoverSignal{Region: name, Off: s.Off, Automatic: s.Automatic, Reason: s.Reason, Actor: s.Actor})
	}
	return out, nil
}

func actor(ctx context.Context) string { return identity.PeerFromContext(ctx).ID.Name }

func statusProto(s Status) *pb.EvacuationStatus {
	out := &pb.EvacuationStatus{
		Zone: s.Zone, Region: s.Region, Phase: string(s.Phase), AdmitPercent: new(wire.ClampInt32(s.AdmitPercent)),
		WaitingFor: wire.ConditionProto(s.WaitingFor), Reason: s.Reason, Actor: s.Actor, Source: string(s.Source), Manual: s.Manual,
		StartedAt: wire.TimestampProto(s.StartedAt), Age: durationpb.New(max(0, time.Since(s.StartedAt)).Round(time.Second)),
	}
	if s.Phase != shiftback.Evacuated {
		out.StepInterval = durationpb.New(s.Schedule.Interval)
	}
	out.Steps = wire.MapSlice(s.Schedule.Steps, wire.ClampInt32)
	return out
}
