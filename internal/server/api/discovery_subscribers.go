package api

import (
	"context"
	"math"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/view"
)

// ListSubscribers says who routes by a service's view.
func (a *discoveryAPI) ListSubscribers(ctx context.Context, req *connect.Request[fairleadv1.ListSubscribersRequest]) (*connect.Response[fairleadv1.ListSubscribersResponse], error) {
	name := req.Msg.GetService()
	out := &fairleadv1.ListSubscribersResponse{Service: name}
	h := a.views.Holding(ctx, name, int(req.Msg.GetMost()))
	if h.Published.Zero() && len(h.Rows) == 0 {
		if err := a.health.known(ctx, name); err != nil {
			return nil, err
		}
	}
	out.Published, out.Callers, out.More, out.Unheard = h.Published.String(), int32(h.Callers), int32(h.More), h.Unheard
	out.Refused = int32(h.Refused)
	for _, v := range h.Versions {
		out.Versions = append(out.Versions, &fairleadv1.HeldVersion{Version: v.Version.String(), Holders: int32(v.Holders), Behind: wire.DurationProto(v.Behind)})
	}
	tables := a.tables()
	for _, r := range h.Rows {
		row := subscriberTo(r)
		if r.Role == string(identity.Gateway) {
			row.Routes = tables[r.Name]
		}
		out.Subscribers = append(out.Subscribers, row)
	}
	return connect.NewResponse(out), nil
}

// tables that gateways serve: :: gateway → version.
func (a *discoveryAPI) tables() map[string]string {
	out := map[string]string{}
	for _, g := range a.gateways.States() {
		out[g.Name] = g.Serves.String()
	}
	return out
}

func subscriberTo(r routing.ViewHolder) *fairleadv1.SubscriberRow {
	stands, until := r.Stands()
	return &fairleadv1.SubscriberRow{
		State: fairleadv1.SyncState(r.State()), Stands: stands, Until: until,
		Role: r.Role, Name: r.Name, Via: r.Via, Library: r.Library, Version: r.Version.String(), Current: r.Current, Connected: r.Connected,
		Behind: wire.DurationProto(r.Behind), Silent: durationpb.New(r.Silent), Objection: r.Objection,
		Refused: wire.DurationProto(r.Refused),
	}
}

// lateNamed callers are named by GetPropagation.
const lateNamed = 10

// GetPropagation says how soon a service's versions were acknowledged.
func (a *discoveryAPI) GetPropagation(ctx context.Context, req *connect.Request[fairleadv1.GetPropagationRequest]) (*connect.Response[fairleadv1.GetPropagationResponse], error) {
	name := req.Msg.GetService()
	out := &fairleadv1.GetPropagationResponse{Service: name}
	r, published := a.views.Propagation(name)
	if !published {
		return connect.NewResponse(out), a.health.known(ctx, name)
	}
	out.Published, out.Callers = r.Published.String(), int32(r.Callers)
	out.Disconnected, out.ExpectedWithin = int32(r.Disconnected), wire.DurationProto(r.ExpectedWithin)
	for i := range r.Latency {
		out.Latencies = append(out.Latencies, latencyTo(slo.Kind(i), &r.Latency[i]))
	}
	for _, p := range r.Promises {
		out.Promises = append(out.Promises, &fairleadv1.PropagationPromise{
			Kind: p.Kind.String(), Within: durationpb.New(p.Within), Share: p.Share, Due: int64(p.Due), InTime: int64(p.InTime), Missed: p.Missed(),
		})
	}
	h := a.views.Holding(ctx, name, lateNamed)
	for _, row := range slices.DeleteFunc(h.Rows, func(r routing.ViewHolder) bool { return r.Current || r.Refused > 0 }) {
		out.Behind = append(out.Behind, subscriberTo(row))
	}
	window, why := a.views.Sheds()
	out.Shed, out.ShedWhy = wire.DurationProto(window), why
	return connect.NewResponse(out), nil
}

func latencyTo(k slo.Kind, h *slo.Histogram) *fairleadv1.PropagationLatency {
	at := func(share float64) *durationpb.Duration {
		within, _ := h.Quantile(share)
		return wire.DurationProto(within)
	}
	return &fairleadv1.PropagationLatency{Kind: k.String(), Acknowledged: int64(h.Count()), Half: at(0.5), P99: at(0.99), P999: at(0.999)}
}

// ListRouters says who may route a service's requests.
func (a *discoveryAPI) ListRouters(ctx context.Context, req *connect.Request[fairleadv1.ListRoutersRequest]) (*connect.Response[fairleadv1.ListRoutersResponse], error) {
	name := req.Msg.GetService()
	s, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	h := a.views.Holding(ctx, name, int(req.Msg.GetMost()))
	if s.Empty() && h.Published.Zero() && len(h.Rows) == 0 && a.state.OrphanGateway(name) == "" {
		return nil, a.state.NotFound(ctx, name)
	}
	out := &fairleadv1.ListRoutersResponse{
		Service: name, View: h.Published.String(), Callers: int32(h.Callers), More: int32(h.More), Unheard: h.Unheard, Stops: stops(a.leader, name),
	}
	if s.Routes.Exists() {
		out.Plan = service.PlanText(s.Routes.Value.Plan)
		out.Routes = view.Version{Incarnation: w.Incarnation, Epoch: a.leader.Epoch().Number, Counter: s.Routes.Version}.String()
	}
	for _, r := range s.Routers(w, h) {
		out.Routers = append(out.Routers, routerTo(r))
	}
	return connect.NewResponse(out), nil
}

func routerTo(r routing.Router) *fairleadv1.Router {
	out := &fairleadv1.Router{
		Role: r.Role, Name: r.Name, Via: r.Via, Serves: r.Serves.String(), Keeps: r.Keeps.String(), View: r.View.String(), Connected: r.Connected,
		State: fairleadv1.SyncState(r.State), Stands: r.Stands, MayRoute: r.MayRoute, Until: r.Until,
	}
	if r.Connected || r.Silent > 0 && r.Silent < math.MaxInt64 {
		out.Silent = durationpb.New(r.Silent)
	}
	return out
}
