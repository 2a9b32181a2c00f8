package api

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// serviceAPI serves the RPCs that deploy, change and inspect services.
type serviceAPI struct {
	*deps
	listCache serviceListCache
}

// readService returns the records of a deployed service, or an error if there is no such service.
func (a *serviceAPI) readService(ctx context.Context, name string) (d service.Desired, c service.Catalog, revisions []service.Revision, err error) {
	if d, _, err = a.state.Desired(ctx, name); err != nil {
		return d, c, nil, err
	}
	c, _, _, catalogErr := records.Get(ctx, a.Store, service.KindCatalog, name)
	revisions, err = a.state.Revisions(ctx, name)
	return d, c, revisions, cmp.Or(catalogErr, err)
}

// GetService returns a service's desired state, even if the service is being deleted.
func (a *serviceAPI) GetService(ctx context.Context, req *fairleadv1.GetServiceRequest) (*fairleadv1.GetServiceResponse, error) {
	d, catalog, revisions, err := a.readService(ctx, req.GetService())
	if err != nil {
		return nil, err
	}
	base := d.LastSuccessful(catalog, revisions)
	serving, staged := base.ServingInPlace(revisions)
	d.Traffic, base.Traffic = d.StatedTraffic(revisions), base.StatedTraffic(revisions)
	out := &fairleadv1.GetServiceResponse{Service: serviceProto(d)}
	if base := serviceProto(base); !d.Deleted && !proto.Equal(base, out.Service) {
		out.LastSuccessful = base
	}
	if staged && !d.Deleted {
		out.ServingTemplate = templatepb.TemplateProto(serving.Template)
	}
	if tag := req.GetPreviewTag(); tag != "" && !d.Deleted {
		if r, found := service.PreviewBase(catalog, revisions, tag); found {
			out.PreviewTemplate = templatepb.TemplateProto(r.Template)
		}
	}
	return out, nil
}

// ListServices summarizes all deployed, self-registered and static services, sorted by name.
func (a *serviceAPI) ListServices(ctx context.Context, req *fairleadv1.ListServicesRequest) (*fairleadv1.ListServicesResponse, error) {
	if req.GetAllowStale() && a.CachedServices != nil {
		return a.listCache.get(func() ([]*fairleadv1.ServiceSummary, error) { return a.summarize(ctx, a.CachedServices()) })
	}
	services, err := a.summarize(ctx, nil)
	return &fairleadv1.ListServicesResponse{Services: services}, err
}

// summarize describes all services, sorted by name. If deployed is nil, it is read from the store.
func (a *serviceAPI) summarize(ctx context.Context, deployed map[string]*service.Snapshot) (out []*fairleadv1.ServiceSummary, err error) {
	if deployed == nil {
		if deployed, err = a.state.Services(ctx); err != nil {
			return nil, err
		}
	}
	w, err := a.state.ClusterState(ctx)
	if err != nil {
		return nil, err
	}
	owners, err := records.List(ctx, a.Store, ownership.Kind, "")
	if err != nil {
		return nil, err
	}
	ix, err := a.state.AccessIndex(ctx, "")
	if err != nil {
		return nil, err
	}
	sources := map[string]string{} // by service
	declared, _, err := a.Store.List(ctx, store.Query{Kind: ownership.KindDeclared.Name})
	if err != nil {
		return nil, err
	}
	for _, name := range append(ix.Exposed(), wire.MapSlice(declared, func(d store.Document) string { return d.Name })...) {
		sources[name] = "" // unknown while the service has no instances
	}
	for _, o := range owners {
		if o.Source != ownership.Host && o.Source != ownership.Job {
			sources[o.Service] = o.Source
		}
	}
	for name := range deployed {
		sources[name] = ownership.Host
	}
	rates, usage := a.Diagnostics.RequestRates(), a.Usage.WorkloadUsage("")
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		s := cmp.Or(deployed[name], &service.Snapshot{Service: name})
		summary := a.summaryProto(s, sources[name], ix, w)
		summary.Requests, summary.Usage = requestRatesProto(rates[name]), usage[name]
		out = append(out, summary)
	}
	return out, nil
}

func (a *serviceAPI) summaryProto(s *service.Snapshot, source string, ix *exposure.Index, cs *service.ClusterState) *fairleadv1.ServiceSummary {
	d, c := s.Desired.Value, s.Catalog.Value
	out := &fairleadv1.ServiceSummary{
		Service: s.Service, Source: source, Labels: ix.Labels(s), Health: healthProto(a.health.snapshotHealth(s, cs)),
		Generation: d.Generation, ObservedGeneration: c.ObservedGeneration,
		Revision: cmp.Or(service.Primary(c.Traffic), c.Latest), RolloutPhase: string(c.Rollout.Phase),
	}
	out.Application = d.Template.Application
	out.Kind, out.Queue = string(d.Template.Kind), s.Revision(out.Revision).Value.Template.Queue
	t := s.Revision(out.Revision).Value.Template
	if !s.Revision(out.Revision).Exists() { // the first release is pending, or has failed
		t = d.Template
	}
	out.Image, out.Resources = t.Container.PinnedImage(), templatepb.ResourcesProto(instanceLimits(t))
	out.Volumes = wire.MapSlice(t.AllVolumes(), templatepb.VolumeMountProto)
	out.Url, out.Access = a.access.describe(ix.Access(s))
	if s.Desired.Exists() {
		out.Rollout = state.ProgressState(d, c, wire.MapSlice(s.Sagas, func(r service.Doc[saga.Record]) saga.Record { return r.Value }))
	}
	return out
}

// ListEvents returns a service's most recent events, oldest first.
func (a *serviceAPI) ListEvents(ctx context.Context, req *fairleadv1.ListEventsRequest) (*fairleadv1.ListEventsResponse, error) {
	name := req.GetService()
	events, err := records.List(ctx, a.Store, alert.KindEvent, name+".")
	if err != nil {
		return nil, err
	}
	if len(events) == 0 {
		if _, _, err := a.state.Desired(ctx, name); err != nil {
			return nil, err
		}
	}
	limit := cmp.Or(max(int(req.GetLimit()), 0), 100)
	slices.SortStableFunc(events, func(x, y alert.Event) int { return x.At.Compare(y.At) })
	// Events that are dated in the future were written before the clock was corrected, and must not hide the latest.
	if i := slices.IndexFunc(events, func(e alert.Event) bool { return time.Until(e.At) > time.Minute }); i > 0 {
		events = slices.Concat(events[i:], events[:i])
	}
	out := &fairleadv1.ListEventsResponse{}
	for _, e := range events[max(0, len(events)-limit):] {
		out.Events = append(out.Events, &fairleadv1.Event{
			At: wire.TimestampProto(e.At), Generation: e.Generation, Revision: e.Revision, Attempt: e.Attempt, Kind: e.Kind, Text: e.Text,
			Reason: string(e.Reason), Details: e.Details,
		})
	}
	return out, nil
}
