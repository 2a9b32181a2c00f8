package api

import (
	"context"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/regionsignal"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/server/signals"
)

// signalAPI serves the RPCs that configure and show the region signal.
type signalAPI struct{ signals *signals.Manager }

func (a *signalAPI) SetSignalSources(ctx context.Context, req *connect.Request[fairleadv1.SetSignalSourcesRequest]) (*connect.Response[fairleadv1.SetSignalSourcesResponse], error) {
	m := req.Msg
	var r signals.Result
	var err error
	switch o := (signals.Options{Force: m.GetForce(), DryRun: m.GetDryRun()}); {
	case m.GetRemove() == (m.GetSpec() != nil):
		err = errcode.New(errcode.Invalid, "", "exactly one of spec and remove must be set")
	case m.GetRemove():
		r, err = a.signals.Remove(ctx, o)
	default:
		r, err = a.signals.Set(ctx, regionsignal.SourcesFromProto(m.GetSpec()), o)
	}
	return respond(&fairleadv1.SetSignalSourcesResponse{Result: r.Result, Locations: regionsignal.ReadingsProto(r.Readings)}, err)
}

func (a *signalAPI) GetRegionSignal(context.Context, *connect.Request[fairleadv1.GetRegionSignalRequest]) (*connect.Response[fairleadv1.GetRegionSignalResponse], error) {
	state, readings, err := a.signals.Status()
	if err != nil {
		return nil, err
	}
	return respond(regionsignal.StatusProto(state.SignalSources, state.Signal, readings), nil)
}
