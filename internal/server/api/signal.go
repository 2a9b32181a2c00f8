package api

import (
	"context"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/regionsignal"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/server/signals"
)

// signalAPI serves the RPCs that configure and show the region signal.
type signalAPI struct{ signals *signals.Manager }

func (a *signalAPI) SetSignalSources(ctx context.Context, req *fairleadv1.SetSignalSourcesRequest) (*fairleadv1.SetSignalSourcesResponse, error) {
	var r signals.Result
	var err error
	switch o := (signals.Options{Force: req.GetForce(), DryRun: req.GetDryRun()}); {
	case req.GetRemove() == (req.GetSpec() != nil):
		err = errcode.New(errcode.Invalid, "", "exactly one of spec and remove must be set")
	case req.GetRemove():
		r, err = a.signals.Remove(ctx, o)
	default:
		r, err = a.signals.Set(ctx, regionsignal.SourcesFromProto(req.GetSpec()), o)
	}
	return &fairleadv1.SetSignalSourcesResponse{Result: r.Result, Locations: regionsignal.ReadingsProto(r.Readings)}, err
}

func (a *signalAPI) GetRegionSignal(context.Context, *fairleadv1.GetRegionSignalRequest) (*fairleadv1.GetRegionSignalResponse, error) {
	state, readings, err := a.signals.Status()
	if err != nil {
		return nil, err
	}
	return regionsignal.StatusProto(state.SignalSources, state.Signal, readings), nil
}
