package api

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// GetService returns the desired document, a tombstone too.
func (a *API) GetService(ctx context.Context, req *connect.Request[fairleadv1.GetServiceRequest]) (*connect.Response[fairleadv1.GetServiceResponse], error) {
	d, _, err := a.desired(ctx, req.Msg.GetService())
	if err != nil {
		return nil, err
	}
	s, err := a.stands(ctx, verb{service: d.Service}, d)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.GetServiceResponse{Service: serviceTo(d)}
	if base := serviceTo(d.LastSuccessful(s.catalog, s.revisions)); !d.Deleted && !proto.Equal(base, out.Service) {
		out.LastSuccessful = base
	}
	return connect.NewResponse(out), nil
}

// ListServices says in a line each how the services do.
func (a *API) ListServices(ctx context.Context, _ *connect.Request[fairleadv1.ListServicesRequest]) (*connect.Response[fairleadv1.ListServicesResponse], error) {
	desired, _, err := list[service.Desired](ctx, a.Store, service.KindDesired, nil)
	if err != nil {
		return nil, err
	}
	sum, err := a.summarizer(ctx)
	if err != nil {
		return nil, err
	}
	stored, _, err := list[service.Routes](ctx, a.Store, service.KindRoutes, nil)
	if err != nil {
		return nil, err
	}
	routes := make(map[string]service.Routes, len(stored))
	for _, r := range stored {
		routes[r.Service] = r
	}
	out := &fairleadv1.ListServicesResponse{}
	for _, d := range desired {
		s := sum.of(d)
		s.Health = healthTo(a.deployedHealth(sum.catalogs[d.Service], routes[d.Service], sum.revisions[d.Service], sum.world))
		s.Url = a.url(naming.LocalHost(d.Service))
		out.Services = append(out.Services, s)
	}
	others, err := a.notDeployed(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range others {
		if !slices.ContainsFunc(out.Services, func(d *fairleadv1.ServiceSummary) bool { return d.GetService() == s.GetService() }) {
			out.Services = append(out.Services, s)
		}
	}
	slices.SortStableFunc(out.Services, func(x, y *fairleadv1.ServiceSummary) int { return cmp.Compare(x.GetService(), y.GetService()) })
	return connect.NewResponse(out), nil
}

// notDeployed are the services whose instances are registered by lease, or
// declared as a third party's.
func (a *API) notDeployed(ctx context.Context) (out []*fairleadv1.ServiceSummary, err error) {
	declared, _, err := list[static.Service](ctx, a.Store, static.Kind, nil)
	if err != nil {
		return nil, err
	}
	rows, _, err := list[registry.Instance](ctx, a.Store, engine.KindInstance, nil)
	if err != nil {
		return nil, err
	}
	leases := map[string]bool{} // services with leases
	for _, x := range rows {
		if x.Source == registry.Lease && !x.Gone {
			leases[x.Service] = true
		}
	}
	for _, d := range declared {
		delete(leases, d.Service)
		out = append(out, a.undeployed(d.Service, registry.External))
	}
	for name := range leases {
		out = append(out, a.undeployed(name, registry.Lease))
	}
	return out, nil
}

func (a *API) undeployed(name string, source registry.Source) *fairleadv1.ServiceSummary {
	return &fairleadv1.ServiceSummary{
		Service: name, Source: string(source), Health: healthTo(a.registeredHealth(name)),
	}
}

// summarizer holds what summaries are made of.
type summarizer struct {
	catalogs  map[string]service.Catalog    // :: service name → catalog
	sagas     map[string]saga.Record        // :: service name → its newest saga
	revisions map[string][]service.Revision // by service name
	failed    map[string][]saga.Record      // failed sagas by service name
	world     *service.World
}

func (a *API) summarizer(ctx context.Context) (*summarizer, error) {
	s := &summarizer{catalogs: map[string]service.Catalog{}, sagas: map[string]saga.Record{}}
	catalogs, _, err := list[service.Catalog](ctx, a.Store, service.KindCatalog, nil)
	if err != nil {
		return nil, err
	}
	for _, c := range catalogs {
		s.catalogs[c.Service] = c
	}
	sagas, _, err := list[saga.Record](ctx, a.Store, service.KindSaga, nil)
	if err != nil {
		return nil, err
	}
	s.failed = map[string][]saga.Record{}
	for _, r := range sagas {
		if r.State == saga.Failed {
			s.failed[r.Owner] = append(s.failed[r.Owner], r)
		}
		held, known := s.sagas[r.Owner]
		if r.Kind != kindCollect && (!known || newer(r, held)) {
			s.sagas[r.Owner] = r
		}
	}
	revisions, _, err := list[service.Revision](ctx, a.Store, service.KindRevision, nil)
	if err != nil {
		return nil, err
	}
	s.revisions = map[string][]service.Revision{}
	for _, r := range revisions {
		s.revisions[r.Service] = append(s.revisions[r.Service], r)
	}
	s.world, err = a.currentWorld(ctx)
	return s, err
}

// newer says that a tells more of its service's present than b: of one
// generation, what is open does.
func newer(a, b saga.Record) bool {
	switch {
	case a.Generation != b.Generation:
		return a.Generation > b.Generation
	case a.Open() != b.Open():
		return a.Open()
	}
	return a.Started.After(b.Started)
}

func (s *summarizer) of(d service.Desired) *fairleadv1.ServiceSummary {
	c := s.catalogs[d.Service]
	return &fairleadv1.ServiceSummary{
		Service: d.Service, Source: string(registry.Host), Generation: d.Generation, ObservedGeneration: c.ObservedGeneration,
		Rollout: s.rollout(d, c), Revision: c.Latest,
	}
}

// rollout returns the state of the service's latest change.
func (s *summarizer) rollout(d service.Desired, c service.Catalog) string {
	r, known := s.sagas[d.Service]
	current := known && r.Generation == d.Generation
	switch {
	case c.NeedsOperator != "" || current && r.State == saga.Parked:
		return "needs-operator"
	case d.Deleted:
		return "deleting"
	case current && (r.State == saga.Failed || r.State == saga.Waiting),
		slices.ContainsFunc(s.failed[d.Service], d.BlockedBy),
		c.Latest == "" && d.Aborted > 0: // the first deploy was aborted
		return "failed"
	case c.ObservedGeneration < d.Generation || current && r.Open():
		return "deploying"
	}
	return "complete"
}

// ListRevisions returns a service's revisions, ordered by name.
func (a *API) ListRevisions(ctx context.Context, req *connect.Request[fairleadv1.ListRevisionsRequest]) (*connect.Response[fairleadv1.ListRevisionsResponse], error) {
	if _, _, err := a.desired(ctx, req.Msg.GetService()); err != nil {
		return nil, err
	}
	all, err := a.revisions(ctx, req.Msg.GetService())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.ListRevisionsResponse{Revisions: revisionsTo(all)}), nil
}

// ListEvents returns the newest lines of a service's history, oldest first.
func (a *API) ListEvents(ctx context.Context, req *connect.Request[fairleadv1.ListEventsRequest]) (*connect.Response[fairleadv1.ListEventsResponse], error) {
	name := req.Msg.GetService()
	events, _, err := list[event.Event](ctx, a.Store, event.KindEvent, func(n string) bool { return strings.HasPrefix(n, name+".") })
	if err != nil {
		return nil, err
	}
	if len(events) == 0 {
		if _, _, err := a.desired(ctx, name); err != nil {
			return nil, err
		}
	}
	limit := int(req.Msg.GetLimit())
	if limit <= 0 {
		limit = 100
	}
	slices.SortStableFunc(events, func(x, y event.Event) int { return x.At.Compare(y.At) })
	out := &fairleadv1.ListEventsResponse{}
	for _, e := range events[max(0, len(events)-limit):] {
		out.Events = append(out.Events, &fairleadv1.Event{
			At: timestamp(e.At), Generation: e.Generation, Revision: e.Revision, Attempt: e.Attempt, Kind: e.Kind, Text: e.Text,
		})
	}
	return connect.NewResponse(out), nil
}

// url is where a host name is reached, by a gateway that is connected if there
// is one. It has no port where none is known.
func (a *API) url(host string) string {
	address := ""
	for _, g := range a.Gateways.States() {
		if g.Public != "" && (address == "" || g.Connected) {
			address = g.Public
			if g.Connected {
				break
			}
		}
	}
	return naming.URL(host, portOf(address))
}

func portOf(address string) uint16 {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return 0
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}
