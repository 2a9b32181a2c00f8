package api

import (
	"context"
	"net"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/internal/server/enrollment"
)

// adminAPI implements AdminAPIService.
type adminAPI struct {
	store      store.Store
	state      *state.Reader
	gateways   state.Gateways
	leader     Leader
	views      Views
	enrollment *enrollment.Service
	version    string
}

// CreateToken makes a token by which one of a role may join once.
func (a *adminAPI) CreateToken(ctx context.Context, req *connect.Request[fairleadv1.CreateTokenRequest]) (*connect.Response[fairleadv1.CreateTokenResponse], error) {
	m := req.Msg
	token, expires, err := a.enrollment.CreateToken(ctx, identity.Role(m.GetRole()), m.GetName(), m.GetTtl().AsDuration())
	return respond(&fairleadv1.CreateTokenResponse{Token: token, ExpiresAt: timestamp(expires)}, err)
}

// ListGateways returns the known gateways and those that were heard, by name.
func (a *adminAPI) ListGateways(ctx context.Context, _ *connect.Request[fairleadv1.ListGatewaysRequest]) (*connect.Response[fairleadv1.ListGatewaysResponse], error) {
	known, err := records.List[service.Gateway](ctx, a.store, service.KindGateway, "")
	if err != nil {
		return nil, err
	}
	heard := map[string]routing.GatewayState{} // :: gateway name → as last heard
	for _, s := range a.gateways.States() {
		heard[s.Name] = s
	}
	subscribers := subscribers(a.views, identity.Gateway)
	out := &fairleadv1.ListGatewaysResponse{}
	for _, g := range known {
		s, ok := heard[g.Name]
		if !ok {
			s = routing.GatewayState{Name: g.Name, Public: g.Public, Poll: g.Poll, Serves: g.Serves, Keeps: g.Keeps}
		}
		status, v := gatewayTo(s), subscribers[g.Name]
		status.Views, status.ViewsBehind, status.ViewsConnected = int32(v.Views), int32(v.Behind), v.Connected
		out.Gateways = append(out.Gateways, status)
	}
	return connect.NewResponse(out), nil
}

func gatewayTo(s routing.GatewayState) *fairleadv1.GatewayStatus {
	out := &fairleadv1.GatewayStatus{
		Name: s.Name, Connected: s.Connected, Serves: s.Serves.String(), Keeps: s.Keeps.String(),
		Silent: durationpb.New(s.Silent), PublicAddress: s.Public, PollAddress: s.Poll, KeepError: s.KeepError,
	}
	for name, reason := range s.Refused {
		out.Refused = append(out.Refused, name+": "+reason)
	}
	slices.Sort(out.Refused)
	return out
}

// RetireGateway ends the membership of a gateway and revokes its identity.
func (a *adminAPI) RetireGateway(ctx context.Context, req *connect.Request[fairleadv1.RetireGatewayRequest]) (*connect.Response[fairleadv1.RetireGatewayResponse], error) {
	name := req.Msg.GetName()
	known, err := records.List[service.Gateway](ctx, a.store, service.KindGateway, "")
	if err != nil {
		return nil, err
	}
	names := make([]string, 0, len(known))
	for _, g := range known {
		names = append(names, g.Name)
	}
	if err := isKnown("gateway", name, names); err != nil {
		return nil, err
	}
	retire := func(w ...store.Write) error { return a.leader.RetireGateway(ctx, name, w...) }
	if err := a.enrollment.RevokeWith(ctx, identity.Gateway, name, "retired", retire); err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RetireGatewayResponse{}), nil
}

// isKnown refuses a name that is none of the known ones.
func isKnown(role, name string, names []string) error {
	if slices.Contains(names, name) {
		return nil
	}
	hint := "no " + role + " is known"
	if len(names) > 0 {
		hint = "known are " + strings.Join(names, ", ")
	}
	return errcode.New(errcode.NotFound, hint, "there is no %s %q", role, name)
}

// GetInfo says who leads and what is guaranteed.
func (a *adminAPI) GetInfo(context.Context, *connect.Request[fairleadv1.GetInfoRequest]) (*connect.Response[fairleadv1.GetInfoResponse], error) {
	g := a.store.Guarantee()
	return connect.NewResponse(&fairleadv1.GetInfoResponse{
		Version: a.version, Incarnation: a.store.Incarnation(), Epoch: a.leader.Epoch().String(), Leading: a.leader.Leading(),
		Store: g.Engine, Guarantee: g.Description, Alerts: conditionsTo(a.leader.Alerts(), a.enrollment.Alerts()), GatewayUrl: a.gatewayURL(),
	}), nil
}

// gatewayURL is the address of a gateway by number, which works where
// NAME.localhost does not resolve; empty where none is known.
func (a *adminAPI) gatewayURL() string {
	for _, g := range a.gateways.States() {
		if g.Public != "" {
			return "http://" + Dialable(g.Public) + "/"
		}
	}
	return ""
}

// Dialable turns an address that listens everywhere into one that can be dialled here.
func Dialable(address string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return address
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port)
}

// subscribers of a role: :: name → what it holds of views.
func subscribers(views Views, role identity.Role) map[string]routing.Subscriber {
	out := map[string]routing.Subscriber{}
	for _, s := range views.Subscribers() {
		if s.Role == string(role) {
			out[s.Name] = s
		}
	}
	return out
}

// knownHost refuses a name that no host has.
func (a *adminAPI) knownHost(ctx context.Context, name string) error {
	known, err := a.state.ActiveHosts(ctx)
	if err != nil {
		return err
	}
	names := make([]string, 0, len(known))
	for _, h := range known {
		names = append(names, h.Name)
	}
	return isKnown("host", name, names)
}

// RetireHost ends the membership of a host and revokes its identity.
func (a *adminAPI) RetireHost(ctx context.Context, req *connect.Request[fairleadv1.RetireHostRequest]) (*connect.Response[fairleadv1.RetireHostResponse], error) {
	name := req.Msg.GetName()
	if err := a.knownHost(ctx, name); err != nil {
		return nil, err
	}
	retire := func(w ...store.Write) error { return a.leader.RetireHost(ctx, name, w...) }
	if err := a.enrollment.RevokeWith(ctx, identity.Host, name, "retired", retire); err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RetireHostResponse{}), nil
}

// DrainHost has what a host runs served elsewhere, and says what becomes of it.
func (a *adminAPI) DrainHost(ctx context.Context, req *connect.Request[fairleadv1.DrainHostRequest]) (*connect.Response[fairleadv1.DrainHostResponse], error) {
	name := req.Msg.GetName()
	if err := a.knownHost(ctx, name); err != nil {
		return nil, err
	}
	if err := a.leader.DrainHost(ctx, name, true); err != nil {
		return nil, err
	}
	w, err := a.state.World(ctx)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.DrainHostResponse{Detail: conditionTo(w.DrainStatus(name))}), nil
}

// UndrainHost lets instances be placed on a host again; nothing is moved back.
func (a *adminAPI) UndrainHost(ctx context.Context, req *connect.Request[fairleadv1.UndrainHostRequest]) (*connect.Response[fairleadv1.UndrainHostResponse], error) {
	name := req.Msg.GetName()
	if err := a.knownHost(ctx, name); err != nil {
		return nil, err
	}
	if err := a.leader.DrainHost(ctx, name, false); err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.UndrainHostResponse{}), nil
}

// ListHosts returns the known hosts by name.
func (a *adminAPI) ListHosts(ctx context.Context, _ *connect.Request[fairleadv1.ListHostsRequest]) (*connect.Response[fairleadv1.ListHostsResponse], error) {
	known, err := a.state.ActiveHosts(ctx)
	if err != nil {
		return nil, err
	}
	w, err := a.state.World(ctx)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListHostsResponse{}
	for _, h := range known {
		out.Hosts = append(out.Hosts, hostTo(h, w))
	}
	catalogs, err := records.List[service.Catalog](ctx, a.store, service.KindCatalog, "")
	if err != nil {
		return nil, err
	}
	revisions, err := records.List[service.Revision](ctx, a.store, service.KindRevision, "")
	if err != nil {
		return nil, err
	}
	of := make(map[string]service.Catalog, len(catalogs)) // :: service name → catalog
	for _, c := range catalogs {
		of[c.Service] = c
	}
	out.Notes = placementWarnings(revisions, of, w)
	return connect.NewResponse(out), nil
}

func placementWarnings(revisions []service.Revision, catalogs map[string]service.Catalog, w *service.World) (out []*fairleadv1.Condition) {
	for _, r := range revisions {
		if catalogs[r.Service].Referenced(r.Name) {
			out = append(out, conditionsTo(r.SpreadWarnings(w))...)
		}
	}
	return out
}

func hostTo(h workload.Host, w *service.World) *fairleadv1.HostStatus {
	s := w.Hosts[h.Name]
	out := &fairleadv1.HostStatus{
		Name: h.Name, Zone: h.Zone, Connected: s.Connected, Silent: durationpb.New(s.Silent),
		Detail: conditionTo(w.DrainStatus(h.Name)), FreeBytes: s.Free, Refuses: s.Refuses,
	}
	for _, i := range s.Instances {
		if i.State != workload.InstanceExited {
			out.Instances++
		}
	}
	switch {
	case w.Revoked[h.Name]:
		out.State, out.Detail = "revoked", conditionTo(alert.New("HostRevoked", service.RevokedHostAdvice("{host}"), h.Name))
	case s.Left:
		out.State, out.Detail = "left", nil
	case s.Leaving:
		out.State = "leaving"
	case h.Draining:
		out.State = "draining"
	}
	return out
}
