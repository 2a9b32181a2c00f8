package api

import (
	"context"
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Limits on how long a change of exposure waits to take effect. The change is stored regardless.
const (
	routeAckTimeout = 2 * time.Second
	viewAckTimeout  = 2 * time.Second
)

// exposureAPI serves the RPCs that expose services through gateways.
type exposureAPI struct {
	state  *state.Reader
	writer *desired.Writer
	access *accessReader
	views  Views
}

// Expose creates or updates an exposure, and waits for the gateways to apply it.
func (a *exposureAPI) Expose(ctx context.Context, req *fairleadv1.ExposeRequest) (*fairleadv1.ExposeResponse, error) {
	edit := exposure.Edit{HostNames: wire.NilIfEmpty(req.GetHostNames()), ClusterLocal: req.ClusterLocal, Idempotent: req.Idempotent}
	if req.Concurrency != nil {
		edit.Concurrency = new(int(req.GetConcurrency()))
	}
	if req.RequestTimeout != nil {
		edit.RequestTimeout = new(req.GetRequestTimeout().AsDuration())
	}
	e, sequence, err := a.writer.Expose(ctx, desiredStateRequest(ctx, req), edit)
	if err != nil {
		return nil, err
	}
	pending, err := a.state.AwaitGateways(ctx, sequence, routeAckTimeout)
	if e.External {
		a.awaitView(ctx, e.Service)
	}
	return &fairleadv1.ExposeResponse{Exposure: a.exposureProto(ctx, e), PendingGateways: pending}, err
}

// awaitView waits until the connected gateways have the service's view, without which they respond
// with 503.
func (a *exposureAPI) awaitView(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, viewAckTimeout)
	defer cancel()
	lacksView := func(g routing.GatewayState) bool {
		return g.Connected && !slices.ContainsFunc(a.views.ServiceSubscribers(name), func(s routing.Subscription) bool {
			return s.Role == string(identity.Gateway) && s.Name == g.Name && s.Current && !s.Version.IsZero()
		})
	}
	for slices.ContainsFunc(a.state.Gateways.States(), lacksView) {
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

// Unexpose deletes an exposure, and waits for the gateways to apply that.
func (a *exposureAPI) Unexpose(ctx context.Context, req *fairleadv1.UnexposeRequest) (*fairleadv1.UnexposeResponse, error) {
	sequence, err := a.writer.Unexpose(ctx, desiredStateRequest(ctx, req))
	if err != nil {
		return nil, err
	}
	pending, err := a.state.AwaitGateways(ctx, sequence, routeAckTimeout)
	_, access := a.access.lookup(ctx, req.GetService())
	return &fairleadv1.UnexposeResponse{Access: access, PendingGateways: pending}, err
}

// ListExposures returns all exposures, sorted by service.
func (a *exposureAPI) ListExposures(ctx context.Context, _ *fairleadv1.ListExposuresRequest) (*fairleadv1.ListExposuresResponse, error) {
	all, err := records.List(ctx, a.state.Store, policy.KindExposure, "")
	out := &fairleadv1.ListExposuresResponse{}
	for _, e := range all {
		out.Exposures = append(out.Exposures, a.exposureProto(ctx, e))
	}
	return out, err
}

func (a *exposureAPI) exposureProto(ctx context.Context, e policy.Exposure) *fairleadv1.Exposure {
	out := &fairleadv1.Exposure{
		Service: e.Service, HostNames: e.HostNames, ClusterLocal: e.ClusterLocal, UpdatedBy: e.By,
		Concurrency: wire.ClampInt32(e.Concurrency), RequestTimeout: wire.DurationProto(e.RequestTimeout),
		Idempotent: e.Idempotent,
	}
	out.Url, out.Access = a.access.lookup(ctx, e.Service)
	return out
}
