package api

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// adminAPI serves cluster administration RPCs: join tokens, hosts, gateways and cluster information.
type adminAPI struct{ *deps }

func (a *adminAPI) CreateToken(ctx context.Context, req *fairleadv1.CreateTokenRequest) (*fairleadv1.CreateTokenResponse, error) {
	token, expires, err := a.enrollment.CreateToken(ctx, identity.Role(req.GetRole()), req.GetName(), req.GetTtl().AsDuration())
	return &fairleadv1.CreateTokenResponse{Token: token, ExpiresAt: wire.TimestampProto(expires)}, err
}

// ListGateways returns the registered gateways and their live state, sorted by name.
func (a *adminAPI) ListGateways(ctx context.Context, _ *fairleadv1.ListGatewaysRequest) (*fairleadv1.ListGatewaysResponse, error) {
	known, err := records.List(ctx, a.Store, service.KindGateway, "")
	if err != nil {
		return nil, err
	}
	live := map[string]routing.GatewayState{}
	for _, s := range a.Gateways.States() {
		live[s.Name] = s
	}
	subscribers := subscribersByName(a.Views, identity.Gateway)
	out := &fairleadv1.ListGatewaysResponse{}
	for _, g := range known {
		s, ok := live[g.Name]
		if !ok {
			s = routing.GatewayState{Name: g.Name, PublicAddress: g.Public, HostAddress: g.HostAddress, Serving: g.Serving, Persisted: g.Persisted}
		}
		status, v := gatewayProto(s), subscribers[g.Name]
		status.Views, status.ViewsBehind, status.ViewsConnected = int32(v.Views), int32(v.Behind), v.Connected
		out.Gateways = append(out.Gateways, status)
	}
	return out, nil
}

func gatewayProto(s routing.GatewayState) *fairleadv1.GatewayStatus {
	out := &fairleadv1.GatewayStatus{
		Name: s.Name, Connected: s.Connected, Serving: s.Serving.String(), Persisted: s.Persisted.String(),
		LastSeenAge: durationpb.New(s.SinceLastSeen), PublicAddress: s.PublicAddress, CreditAddress: s.HostAddress, PersistError: s.PersistError,
	}
	for name, reason := range s.Rejected {
		out.RejectedRoutes = append(out.RejectedRoutes, name+": "+reason)
	}
	slices.Sort(out.RejectedRoutes)
	return out
}

// RetireGateway removes a gateway from the cluster and, if it joined with a token, revokes its identity.
func (a *adminAPI) RetireGateway(ctx context.Context, req *fairleadv1.RetireGatewayRequest) (*fairleadv1.RetireGatewayResponse, error) {
	name := req.GetName()
	known, err := records.List(ctx, a.Store, service.KindGateway, "")
	if err != nil {
		return nil, err
	}
	names := wire.MapSlice(known, func(g service.Gateway) string { return g.Name })
	if !slices.Contains(names, name) {
		hint := "run `fairlead get gateways`; a gateway that shut down cleanly is already removed, and `fairlead identity revoke` locks it out"
		return nil, errcode.New(errcode.NotFound, hint, "gateway %q not found", name)
	}
	attested, err := a.enrollment.IsAttested(ctx, identity.Gateway, name)
	if err != nil {
		return nil, err
	}
	if attested { // a StatefulSet gives the replacement the same name
		return &fairleadv1.RetireGatewayResponse{NameReusable: true}, a.Leader.RetireGateway(ctx, name)
	}
	retire := func(w ...store.Write) error { return a.Leader.RetireGateway(ctx, name, w...) }
	return &fairleadv1.RetireGatewayResponse{}, a.enrollment.RevokeInTransaction(ctx, identity.Gateway, name, "retired", retire)
}

func (a *adminAPI) GetInfo(ctx context.Context, _ *fairleadv1.GetInfoRequest) (*fairleadv1.GetInfoResponse, error) {
	g, epoch := a.Store.Durability(), ""
	if e := a.Leader.Epoch(); !e.IsZero() { // a standby has none
		epoch = e.String()
	}
	alerts := a.Alerts.WithSince(a.Leader.Alerts())
	if !slices.ContainsFunc(alerts, func(x condition.Alert) bool { return x.Is(condition.StoreUnreachable) }) {
		alerts = append(a.probeStore(ctx), alerts...)
	}
	return &fairleadv1.GetInfoResponse{
		Version: a.Version, Region: a.Region, Incarnation: a.Store.Incarnation(), Epoch: epoch, Leading: a.Leader.Leading(),
		Store: g.Engine, Guarantee: g.Description, Alerts: conditionsProto(alerts.Notes()), GatewayUrl: cmp.Or(a.GatewayURL, a.gatewayURL()),
	}, nil
}

// probeStore returns an alert if the store does not answer a small query in time.
func (a *adminAPI) probeStore(ctx context.Context) (out condition.Alerts) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	if _, _, err := a.Store.Store.List(ctx, store.Query{Kind: service.KindGateway.Name, Limit: 1}); err != nil {
		out.Raise(condition.StoreUnreachable, "The store is unreachable, so nothing can be changed: {error}", err)
	}
	return out
}

// gatewayURL returns the URL of any one gateway, or "" if none is known. Users need it on machines
// where SERVICE.localhost does not resolve.
func (a *adminAPI) gatewayURL() string {
	for _, g := range a.Gateways.States() {
		if g.PublicAddress != "" {
			return "http://" + replaceWildcard(g.PublicAddress, cmp.Or(g.PeerIP, "127.0.0.1")) + "/"
		}
	}
	return ""
}

// DialableAddress replaces the wildcard host of a listen address with 127.0.0.1.
func DialableAddress(address string) string { return replaceWildcard(address, "127.0.0.1") }

func replaceWildcard(address, replacement string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return address
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = replacement
	}
	return net.JoinHostPort(host, port)
}

func subscribersByName(views Views, role identity.Role) map[string]routing.Subscriber {
	out := map[string]routing.Subscriber{}
	for _, s := range views.Subscribers() {
		if s.Role == string(role) {
			out[s.Name] = s
		}
	}
	return out
}

func (a *adminAPI) checkHostExists(ctx context.Context, name string) error {
	known, err := a.state.ActiveHosts(ctx)
	if err != nil {
		return err
	}
	names := wire.MapSlice(known, func(h fleet.Host) string { return h.Name })
	if slices.Contains(names, name) {
		return nil
	}
	hint := "no host has joined the cluster"
	if len(names) > 0 {
		hint = "known names: " + strings.Join(names, ", ")
	}
	return errcode.New(errcode.NotFound, hint, "host %q not found", name)
}

// RetireHost removes a host from the cluster and revokes its identity.
func (a *adminAPI) RetireHost(ctx context.Context, req *fairleadv1.RetireHostRequest) (*fairleadv1.RetireHostResponse, error) {
	name := req.GetName()
	if err := a.checkHostExists(ctx, name); err != nil {
		return nil, err
	}
	attested, err := a.enrollment.IsAttested(ctx, identity.Host, name)
	if err != nil {
		return nil, err
	}
	if attested { // templates name the runtime, and only it can delete the pods that it has left
		return &fairleadv1.RetireHostResponse{}, a.Leader.RetireHost(ctx, name)
	}
	retire := func(w ...store.Write) error { return a.Leader.RetireHost(ctx, name, w...) }
	return &fairleadv1.RetireHostResponse{}, a.enrollment.RevokeInTransaction(ctx, identity.Host, name, "retired", retire)
}

// DrainHost starts moving a host's instances elsewhere and returns the drain status.
func (a *adminAPI) DrainHost(ctx context.Context, req *fairleadv1.DrainHostRequest) (*fairleadv1.DrainHostResponse, error) {
	name := req.GetName()
	if err := a.checkHostExists(ctx, name); err != nil {
		return nil, err
	}
	if err := a.Leader.DrainHost(ctx, name, true); err != nil {
		return nil, err
	}
	w, err := a.state.ClusterState(ctx)
	if err != nil {
		return nil, err
	}
	return &fairleadv1.DrainHostResponse{Detail: wire.ConditionProto(placement.DrainStatus(w, name))}, nil
}

// UndrainHost makes a host available for placement again. It does not move instances back.
func (a *adminAPI) UndrainHost(ctx context.Context, req *fairleadv1.UndrainHostRequest) (*fairleadv1.UndrainHostResponse, error) {
	name := req.GetName()
	if err := a.checkHostExists(ctx, name); err != nil {
		return nil, err
	}
	return &fairleadv1.UndrainHostResponse{}, a.Leader.DrainHost(ctx, name, false)
}

// ListHosts returns the active hosts, sorted by name.
func (a *adminAPI) ListHosts(ctx context.Context, _ *fairleadv1.ListHostsRequest) (*fairleadv1.ListHostsResponse, error) {
	known, err := a.state.ActiveHosts(ctx)
	if err != nil {
		return nil, err
	}
	w, err := a.state.ClusterState(ctx)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListHostsResponse{}
	catalogs, err := records.List(ctx, a.Store, service.KindCatalog, "")
	if err != nil {
		return nil, err
	}
	revisions, err := state.WorkloadRevisions(ctx, a.Store, "")
	if err != nil {
		return nil, err
	}
	reservations := service.NewReservations()
	for _, r := range revisions {
		reservations.Set(r, false)
	}
	failures := w.Failures.Alerts("")
	for _, h := range known {
		status := hostProto(h, w, failures)
		reported, reserved := w.Hosts[h.Name], reservations.OnHost(h.Name)
		status.MemoryBytes, status.ReservedMemoryBytes = reported.MemoryBytes, reserved.MemoryBytes
		status.MilliCpu, status.ReservedMilliCpu, status.Labels = reported.MilliCPU, reserved.MilliCPU, reported.Labels
		status.Usage = hostUsage(a.Usage, h.Name, w.LatestReport(h.Name))
		out.Hosts, out.Notes = append(out.Hosts, status), append(out.Notes, conditionsProto(health.HostWarnings(reported).Notes())...)
	}
	byService := make(map[string]service.Catalog, len(catalogs))
	for _, c := range catalogs {
		byService[c.Service] = c
	}
	out.Notes = append(out.Notes, placementWarnings(revisions, byService, w)...)
	return out, nil
}

// placementWarnings warns of revisions in use whose instances are spread over too few hosts or zones.
// catalogs, keyed by service name, records which revisions are in use.
func placementWarnings(revisions []service.Revision, catalogs map[string]service.Catalog, cluster *service.ClusterState) (out []*fairleadv1.Condition) {
	for _, r := range revisions {
		if catalogs[r.Service].Referenced(r.Name) {
			out = append(out, conditionsProto(placement.SpreadWarnings(r, cluster))...)
		}
	}
	return out
}

func hostProto(h fleet.Host, cluster *service.ClusterState, failures condition.Alerts) *fairleadv1.HostStatus {
	s := cluster.Hosts[h.Name]
	out := &fairleadv1.HostStatus{
		Name: h.Name, Zone: h.Zone, Connected: s.Connected, LastSeenAge: durationpb.New(s.SinceLastSeen),
		Detail: wire.ConditionProto(placement.DrainStatus(cluster, h.Name)), FreeBytes: s.FreeBytes, UnschedulableReason: s.UnschedulableReason,
		Kubernetes: h.Kubernetes, PausedReason: s.PausedReason,
	}
	instances := cluster.LatestReport(h.Name).Instances
	for _, i := range instances {
		if i.State.HasProcess() {
			out.Instances++
		}
	}
	failing := slices.IndexFunc(failures, func(a condition.Alert) bool { return a.Details["host"] == h.Name })
	switch {
	case cluster.Revoked[h.Name]:
		out.State, out.Detail = "revoked", wire.ConditionProto(alert.New(condition.HostRevoked.Reason, service.RevokedHostAdvice("{host}"), h.Name))
	case s.Left:
		out.State, out.Detail = "left", nil
	case s.Leaving:
		out.State = "leaving"
	case h.Draining:
		out.State = "draining"
	case cluster.UnhealthyReason(h.Name) != "":
		out.State, out.Detail = "unhealthy", wire.ConditionProto(alert.Alert{Reason: condition.HostUnhealthy.Reason, Message: cluster.UnhealthyReason(h.Name)})
	case failing >= 0:
		out.State, out.Detail = "unhealthy", wire.ConditionProto(failures[failing].Note())
	}
	return out
}
