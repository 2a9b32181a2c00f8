package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// GetStatus says what is wanted, true, published and running.
func (a *serviceAPI) GetStatus(ctx context.Context, req *connect.Request[fairleadv1.GetStatusRequest]) (*connect.Response[fairleadv1.GetStatusResponse], error) {
	name := req.Msg.GetService()
	d, _, err := a.state.Desired(ctx, name)
	if err != nil {
		return nil, err
	}
	catalog, _, _, err := records.Get[service.Catalog](ctx, a.store, service.KindCatalog, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.GetStatusResponse{
		Service:            name,
		Generation:         d.Generation,
		ObservedGeneration: catalog.ObservedGeneration,
		Url:                a.url(naming.LocalHost(name)),
		Deleting:           d.Deleted,
		HostNames:          d.HostsOf(),
		Paused:             d.Paused,
		WantedTraffic:      targetsTo(d.Traffic),
		Pinned:             d.Pinned() != "",
		Warm:               catalog.Warm,
		WarmUntil:          timestamp(catalog.WarmUntil),
		Traffic:            trafficTo(catalog.Traffic),
	}
	w, err := a.state.World(ctx)
	if err != nil {
		return nil, err
	}
	if out.Routes, err = a.routes(ctx, name, w); err != nil {
		return nil, err
	}
	revisions, err := a.state.Revisions(ctx, name)
	if err != nil {
		return nil, err
	}
	routes, _, _, err := records.Get[service.Routes](ctx, a.store, service.KindRoutes, name)
	if err != nil {
		return nil, err
	}
	health := a.health.deployedHealth(catalog, routes, revisions, w)
	out.Health = healthTo(health)
	out.Alerts = conditionsTo(healthAlerts(health), a.leader.Alerts(), a.serviceAlerts(name, catalog))
	out.Revisions = revisionsTo(revisions)
	out.Notes = placementWarnings(revisions, map[string]service.Catalog{name: catalog}, w)
	out.Instances = a.instances(name, revisions, w)
	out.Missing = missingTo(service.MissingCredits(w.Of[name], revisions, w))
	out.View, out.ViewHolders = viewHolders(a.views, name)
	out.Stops, out.Refused = stops(a.leader, name), int32(a.views.Refused(name))
	sagas, err := a.state.Sagas(ctx, name)
	if err != nil {
		return nil, err
	}
	for i := range sagas {
		sagas[i].RetryAt = rollout.NextRetry(sagas[i], a.leader)
	}
	out.Deployment = deploymentTo(sagas)
	if i := slices.IndexFunc(sagas, d.BlockedBy); i >= 0 {
		out.FailedRelease = deploymentTo(sagas[i : i+1])
	}
	return connect.NewResponse(out), nil
}

func missingTo(all []service.Missing) (out []*fairleadv1.MissingCredits) {
	for _, m := range all {
		out = append(out, &fairleadv1.MissingCredits{Gateway: m.Gateway, Credits: int32(m.Credits), Of: int32(m.Of), Heard: m.Heard})
	}
	return out
}

// serviceAlerts adds the stored NeedsOperator alert if the leader has not raised it.
func (a *serviceAPI) serviceAlerts(name string, c service.Catalog) alert.List {
	const reason = "NeedsOperator"
	out := a.leader.ServiceAlerts(name)
	if c.NeedsOperator != "" && !slices.ContainsFunc(out, func(x alert.Alert) bool { return x.Reason == reason }) {
		out = append(out, alert.Alert{Reason: reason, Message: c.NeedsOperator, Details: map[string]string{"service": name}})
	}
	return out
}

func revisionsTo(all []service.Revision) []*fairleadv1.RevisionStatus {
	out := make([]*fairleadv1.RevisionStatus, 0, len(all))
	for _, r := range all {
		out = append(out, &fairleadv1.RevisionStatus{
			Name: r.Name, State: string(r.State), Digest: r.Digest, CreatedAt: timestamp(r.CreatedAt), Reason: r.Reason,
			ReasonCode: r.Code,
		})
	}
	return out
}

// deploymentTo tells of the saga that is open, else of the last one.
func deploymentTo(sagas []saga.Record) *fairleadv1.DeploymentStatus {
	if len(sagas) == 0 {
		return nil
	}
	r := sagas[len(sagas)-1]
	for _, s := range sagas {
		if s.Open() {
			r = s
		}
	}
	return &fairleadv1.DeploymentStatus{
		Revision: r.Subject, Attempt: r.Attempt, State: deploymentState(r.State), Step: rollout.CurrentStep(r),
		Error: r.Error, RetryAt: timestamp(r.RetryAt), Generation: r.Generation, Kind: r.Kind,
		Held: r.Held, ReasonCode: string(r.Code),
	}
}

func deploymentState(s saga.State) string {
	switch s {
	case saga.Compensating:
		return string(saga.Running)
	case saga.Parked:
		return string(saga.Failed)
	}
	return string(s)
}

// routes compares what was published with what gateways say that they serve.
// What one of which nothing is heard acknowledged once counts for nothing.
func (a *serviceAPI) routes(ctx context.Context, name string, w *service.World) (*fairleadv1.RoutesStatus, error) {
	doc, version, found, err := records.Get[service.Routes](ctx, a.store, service.KindRoutes, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.RoutesStatus{Gateways: int32(len(w.Gateways))}
	for _, g := range w.Gateways {
		if !g.Heard() {
			out.Unheard = append(out.Unheard, unheardTo(g))
		}
		if g.State != nil && g.Heard() {
			out.Waiting += int32(g.State.Waiting[name])
		}
	}
	if !found {
		return out, nil
	}
	v := view.Version{Incarnation: w.Incarnation, Epoch: a.leader.Epoch().Number, Counter: version}
	out.Version = v.String()
	for _, s := range doc.Plan.Splits {
		out.Traffic = append(out.Traffic, &fairleadv1.RouteTraffic{Revision: s.Revision, Percent: int32(s.Percent), RequestGroup: s.Group, Tag: s.Tag})
	}
	if out.Held = doc.Held(); out.Held {
		out.HeldSince = timestamp(doc.At)
	}
	for _, g := range w.Gateways {
		serves := g.Serves
		if g.State != nil {
			serves = g.State.Serves
		}
		// Within one incarnation the store's sequence alone says what is later.
		has := serves.Incarnation == v.Incarnation && serves.Counter >= version
		switch {
		case !has:
			out.Behind = append(out.Behind, g.Name)
		case g.Heard():
			out.Acknowledged++
		}
	}
	return out, nil
}

func unheardTo(g service.KnownGateway) *fairleadv1.UnheardGateway {
	out := &fairleadv1.UnheardGateway{Name: g.Name}
	if g.Silent < math.MaxInt64 {
		out.Silent = durationpb.New(g.Silent)
	}
	return out
}

// instances of a service on every host, ordered by slot.
func (a *serviceAPI) instances(name string, revisions []service.Revision, w *service.World) []*fairleadv1.InstanceStatus {
	var out []*fairleadv1.InstanceStatus
	verdicts := a.eligibility(name)
	for _, i := range w.Of[name] {
		s := instanceTo(i, verdicts[i.ID], w)
		s.SlotState = slotState(i, revisions)
		out = append(out, s)
	}
	slices.SortFunc(out, func(x, y *fairleadv1.InstanceStatus) int {
		return cmp.Or(cmp.Compare(x.Revision, y.Revision), cmp.Compare(x.Slot, y.Slot), cmp.Compare(x.Id, y.Id))
	})
	return out
}

func instanceTo(i workload.Instance, verdict string, w *service.World) *fairleadv1.InstanceStatus {
	out := &fairleadv1.InstanceStatus{
		Id: i.ID, Slot: i.Slot, Revision: i.Revision, State: string(w.ProcessState(i)),
		Pid: int32(i.Pid), Restarts: int32(i.Restarts), Host: i.Host, Zone: i.Zone,
		Eligibility: cmp.Or(verdict, "unknown"),
		Address:     i.Address, Detail: i.Detail, ExitStatus: i.ExitStatus,
	}
	h := w.Hosts[i.Host]
	if h.Heard() || i.State == workload.InstanceExited {
		return out
	}
	why := fmt.Sprintf("%s %s ago, when host %s was last heard", i.State, h.Silent.Round(time.Second), i.Host)
	if gateway := w.CutOff(i.Host); gateway != "" {
		why += ", which polls gateway " + gateway
	}
	if out.Detail != "" {
		why += "; " + out.Detail
	}
	out.Detail = why
	return out
}

// slotState tells what is to go from what is asked for.
func slotState(i workload.Instance, revisions []service.Revision) string {
	is := func(s service.Slot) bool { return s.ID == i.Slot && s.Host == i.Host }
	for _, r := range revisions {
		switch {
		case !r.Owns(i):
		case slices.ContainsFunc(r.Slots, is):
			return ""
		case slices.ContainsFunc(r.Leaving, is):
			return "leaving"
		}
	}
	if i.State == workload.InstanceExited {
		return ""
	}
	return "stray"
}

// eligibility of each instance of a service, as status shows it: :: instance → verdict.
func (a *serviceAPI) eligibility(name string) map[string]string {
	out := map[string]string{}
	all, _ := a.health.standings(name)
	for _, s := range all {
		out[s.ID] = string(s.Verdict)
	}
	return out
}

func trafficTo(parts []service.CatalogPart) (out []*fairleadv1.TrafficStatus) {
	for _, p := range parts {
		out = append(out, &fairleadv1.TrafficStatus{Revision: p.Revision, Percent: int32(p.Percent), Tag: p.Tag})
	}
	return out
}
