// Package state reads the deployment state of services from the store. Unlike the controller's
// cache, it works on every replica and sees every acknowledged write.
package state

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// HostLister lists hosts and the instances that they report.
type HostLister interface {
	// States returns every host seen since the leader started.
	States() []fleet.HostState
}

// GatewayLister lists gateways and the route table versions that they report.
type GatewayLister interface {
	States() []routing.GatewayState
}

// Reader combines stored records with the latest reports from hosts and gateways.
type Reader struct {
	Store       store.Store
	Hosts       HostLister
	Gateways    GatewayLister
	Revocations *identity.RevocationList
	// Leader's ClusterState returns nil unless this replica leads.
	Leader interface{ ClusterState() *service.ClusterState }
	// Standby, if set, reports whether this replica is a standby, to which hosts and gateways do not connect.
	Standby func() bool
	// Decoded, if set, returns the leader's copy of a service's records, or nil. It is a cache: a record from it is used
	// only if its version equals the store's.
	Decoded func(name string) *service.Snapshot
}

// Desired returns a service's desired state, even if it is marked deleted, and its store version.
func (rd *Reader) Desired(ctx context.Context, name string) (service.Desired, uint64, error) {
	d, version, found, err := records.Get(ctx, rd.Store, service.KindDesired, name)
	if err == nil && !found {
		err = rd.NotFound(ctx, name)
	}
	return d, version, err
}

// Revisions returns a service's revisions, ordered by name.
func (rd *Reader) Revisions(ctx context.Context, name string) ([]service.Revision, error) {
	all, err := records.List(ctx, rd.Store, service.KindRevision, name+"-")
	return slices.DeleteFunc(all, func(r service.Revision) bool { return r.Service != name }), err
}

// Sagas returns a service's sagas, oldest first. It omits corrupt ones, and those that clean up unused revisions.
// Their steps and effects must not be modified.
func (rd *Reader) Sagas(ctx context.Context, name string) ([]saga.Record, error) {
	docs, _, err := rd.Store.List(ctx, store.Query{Kind: service.KindSaga.Name, Prefix: name + "."})
	decoded := &service.Snapshot{}
	if rd.Decoded != nil {
		decoded = cmp.Or(rd.Decoded(name), decoded)
	}
	var all []saga.Record
	for _, d := range docs {
		if known := decoded.Saga(d.Name); known.Version == d.Version {
			all = append(all, known.Value)
		} else if r, err := service.KindSaga.Decode(d.Body); err == nil {
			all = append(all, r)
		}
	}
	all = slices.DeleteFunc(all, func(r saga.Record) bool { return r.Owner != name || r.Kind == service.WorkCollect })
	slices.SortFunc(all, saga.Record.Compare)
	return all, err
}

// CheckAssigned returns an error unless the host is assigned an instance of the named service's
// revision or run with the given unique ID.
func (rd *Reader) CheckAssigned(ctx context.Context, host, name, revisionUID string) error {
	all, err := WorkloadRevisions(ctx, rd.Store, name)
	if err != nil {
		return err
	}
	for _, r := range all {
		if r.Service == name && r.UID == revisionUID &&
			(r.Release.Holds(host) || slices.ContainsFunc(r.ActiveSlots(), func(s service.Slot) bool { return s.Host == host })) {
			return nil
		}
	}
	return errcode.New(errcode.Forbidden, "", "host %s has no assigned instance of that revision of service %q", host, name)
}

// ApplicationOf returns the application of the named workload's revision or run with the given unique ID, or "".
func (rd *Reader) ApplicationOf(ctx context.Context, name, revisionUID string) (string, error) {
	all, err := WorkloadRevisions(ctx, rd.Store, name)
	for _, r := range all {
		if r.Service == name && r.UID == revisionUID {
			return r.Template.Application, err
		}
	}
	return "", err
}

// GatewayWithOrphanedRoute names a gateway that has a cached route for the service although the store
// has none. It returns "" if there is no such gateway.
func (rd *Reader) GatewayWithOrphanedRoute(name string) string {
	for _, g := range rd.Gateways.States() {
		if slices.Contains(g.Orphaned, name) {
			return g.Name
		}
	}
	return ""
}

// HostRunning names a host that reports a process of the service or pool, or returns "".
func (rd *Reader) HostRunning(name string) string {
	for _, h := range rd.Hosts.States() {
		if slices.ContainsFunc(h.Instances, func(i *fleet.Instance) bool { return i.Service == name && i.State != fleet.InstanceExited }) {
			return h.Name
		}
	}
	return ""
}

// NotFound returns the error for a service that is not deployed, with the most useful hint.
func (rd *Reader) NotFound(ctx context.Context, name string) error {
	if owner, _ := ownership.Owner(ctx, rd.Store, name); owner == ownership.Job {
		return errcode.New(errcode.NotFound, "use the `fairlead job` commands, such as: fairlead status "+name, "%s is a job, not a service", name)
	} else if owner != "" && owner != ownership.Host {
		remove := "deregister its instances, wait until that command lists none, and run `fairlead delete " + name + "`"
		if owner == ownership.Static || owner == ownership.Sources {
			remove = "run `fairlead delete " + name + "`"
		} else if owner == ownership.Orchestrator {
			remove = "remove its fairlead.dev/service annotation or tag, and run `fairlead delete " + name + "`"
		}
		return errcode.New(errcode.NotFound, fmt.Sprintf("to inspect it, run `fairlead instances %s`; to remove it, %s", name, remove),
			"%s is a %s service, not deployed by Fairlead", name, ownership.DescribeSource(owner)).WithReason(naming.ReasonDiscovered)
	}
	if gateway := rd.GatewayWithOrphanedRoute(name); gateway != "" {
		return errcode.New(errcode.NotFound, fmt.Sprintf("deploy it again or run `fairlead delete %s`; for details, run `fairlead explain %s`", name, name),
			"service %q is not in the store, but gateway %s still serves it from a cached route", name, gateway)
	}
	docs, _, err := rd.Store.List(ctx, store.Query{Kind: service.KindDesired.Name})
	if err != nil {
		return err
	}
	names := make([]string, 0, len(docs))
	p := identity.PeerFromContext(ctx)
	for _, d := range docs {
		if p.User == nil || p.Grants().Allow(rbac.ReadServices, rbac.Object{Name: d.Name}) { // a suggestion reveals the name
			names = append(names, d.Name)
		}
	}
	hint := "run `fairlead deploy` to create it; for another kind, use KIND/NAME"
	if near := naming.Closest(name, names); near != "" {
		hint = "did you mean " + near + "?"
	} else if len(names) > 0 {
		hint = "run `fairlead get` to list services; for another kind, use KIND/NAME"
	}
	return errcode.New(errcode.NotFound, hint, "service %q not found", name)
}

// PrepareLogQuery adds to q whose logs it may read, and the hosts that have slots. It reports whether the store has
// the revision that q names, if any.
func (rd *Reader) PrepareLogQuery(ctx context.Context, d service.Desired, q *workload.LogQuery) (hasRevision bool, _ error) {
	revisions, err := rd.Revisions(ctx, q.Service)
	if err != nil {
		return false, err
	}
	q.Revision, q.WorkloadUID = service.ResolveAlias(revisions, q.Revision), d.UserNumber.WorkloadUID
	listed := map[string]bool{}
	for i, r := range revisions {
		// Without a filter, earlier failures are omitted: only the requested revisions are relevant.
		requested := i == len(revisions)-1 && r.State != service.RevisionRetired || d.TargetsRevision(r.Name)
		if requested || len(r.Slots) > 0 || q.ReadsHistory() {
			q.RevisionUIDs = append(q.RevisionUIDs, r.UID)
		}
		if q.Revision != "" && q.Revision != r.Name {
			continue
		}
		hasRevision = true
		for _, slot := range slices.Concat(r.Slots, r.Leaving) {
			if !listed[slot.Host] {
				listed[slot.Host] = true
				q.Hosts = append(q.Hosts, slot.Host)
			}
		}
	}
	return hasRevision || q.Revision == "", nil
}

// Services returns the records of all deployed services by name, without events and host names.
func (rd *Reader) Services(ctx context.Context) (map[string]*service.Snapshot, error) {
	all := map[string]*service.Snapshot{}
	for _, kind := range []string{
		service.KindDesired.Name, service.KindCatalog.Name, service.KindRoutes.Name,
		service.KindRevision.Name, service.KindSaga.Name,
	} {
		docs, _, err := rd.Store.List(ctx, store.Query{Kind: kind})
		if err != nil {
			return nil, err
		}
		for _, d := range docs {
			if kind == service.KindDesired.Name {
				all[d.Name] = &service.Snapshot{Service: d.Name}
			}
			if s := all[OwnerOf(d.Key)]; s != nil {
				Decode(s, d, rd.Store.Incarnation())
			}
		}
	}
	maps.DeleteFunc(all, func(_ string, s *service.Snapshot) bool { return !s.Desired.Exists() })
	return all, nil
}
