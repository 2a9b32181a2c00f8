package api

import (
	"cmp"
	"context"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file gives each object one owner: either an object in a Kubernetes cluster, or the API's other clients.

// Reasons for which a change is refused because of its target's owner.
const (
	reasonOwnedByCluster = "OwnedByCluster"
	reasonNameInUse      = "NameInUse"
)

// configured is what a request declares or deletes, with a kind as in a ResourceResult.
type configured struct {
	kind, name     string
	forcedDeletion bool
}

// configuredBy returns false for all other requests, such as a rollback or an override. Those have no owner, so
// that they work in an incident.
func configuredBy(request any) (configured, bool) {
	switch m := request.(type) {
	case *pb.Resource:
		k, _ := apikind.SpecOf(m)
		return configured{kind: k.GetName(), name: resourceName(k, m.GetName())}, true
	case *pb.DeleteResourceRequest:
		if k := apikind.Lookup(m.GetKind()); k != nil {
			return configured{k.GetName(), resourceName(k, m.GetName()), m.GetForce()}, true
		}
	case *pb.DeployRequest:
		return configured{kind: resource.WorkloadMember, name: m.GetService()}, true
	case *pb.DeleteServiceRequest:
		return configured{resource.WorkloadMember, m.GetService(), m.GetForce()}, true
	case *pb.DeployJobRequest:
		return configured{kind: resource.WorkloadMember, name: m.GetJob()}, true
	case *pb.DeleteJobRequest:
		return configured{kind: resource.WorkloadMember, name: m.GetJob()}, true
	case *pb.SetSecretRequest:
		return configured{kind: resource.SecretMember, name: m.GetName()}, true
	case *pb.DeleteSecretRequest:
		return configured{kind: resource.SecretMember, name: m.GetName()}, true
	}
	return configured{}, false
}

// checkOwner refuses a request that configures something which has another owner than the caller.
func (a *resourceAPI) checkOwner(ctx context.Context, request any) error {
	target, ok := configuredBy(request)
	if !ok {
		return nil
	}
	set, exists, err := a.setOf(ctx, target)
	caller, fromCluster := kubeowner.FromContext(ctx)
	owner, owned := a.clusterOwner(ctx, set)
	switch {
	case err != nil:
		return err
	case fromCluster && owned && owner != caller:
		return errcode.New(errcode.Exists, "choose another name", "%s already belongs to %s in cluster %s", target.name, owner.Arguments(), owner.Source).
			WithReason(reasonNameInUse)
	case fromCluster && !owned && exists:
		return errcode.New(errcode.Exists, "choose another name, or first delete it with `fairlead delete`",
			"%s already exists, and was not created by this object", target.name).WithReason(reasonNameInUse)
	case !fromCluster && owned && !target.forcedDeletion:
		return errcode.New(errcode.Invalid, "change it there: kubectl edit "+owner.Arguments(),
			"%s belongs to Kubernetes cluster %s", target.name, owner.Source).WithReason(reasonOwnedByCluster)
	}
	return nil
}

// ownerInterceptor applies checkOwner to the calls that change one workload or secret. A batch checks each of its changes.
func (a *resourceAPI) ownerInterceptor(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if _, isBatch := req.Any().(*pb.DeleteResourceRequest); !isBatch {
			if err := a.checkOwner(ctx, req.Any()); err != nil {
				return nil, err
			}
		}
		return next(ctx, req)
	}
}

// clusterOwner returns the object of a set, unless the source of its cluster no longer has a controller.
func (a *resourceAPI) clusterOwner(ctx context.Context, set string) (kubeowner.Object, bool) {
	owner, ok := kubeowner.Parse(set)
	if !ok {
		return owner, false
	}
	source, _, _, err := records.Get(ctx, a.Store, orchestrator.Kind, owner.Source)
	return owner, err != nil || source.Spec.GetKubernetes().GetController() != nil
}

// setOf returns the set of manifests that created something. A workload and its settings count as one. An invalid name
// or a corrupt record has no set, and is left to the request's handler.
func (a *resourceAPI) setOf(ctx context.Context, c configured) (set string, exists bool, _ error) {
	if (store.Key{Kind: resource.KindMember.Name, Name: c.name}).Validate() != nil {
		return "", false, nil
	}
	switch c.kind {
	case resource.SecretMember:
		set, _, _, err := records.Get(ctx, a.Store, resource.KindMember, c.kind+"/"+c.name)
		_, absent := a.Secrets.Get(ctx, c.name)
		return set, absent == nil, records.IgnoreCorrupt(err)
	case resource.WorkloadMember, "Service":
		set, _, _, err := records.Get(ctx, a.Store, resource.KindMember, resource.WorkloadMember+"/"+c.name)
		source, _ := ownership.Owner(ctx, a.Store, c.name)
		settingsSet, hasSettings, settingsErr := a.setOfResource(ctx, "Service", c.name)
		isWorkload := source == ownership.Host || source == ownership.Job
		return cmp.Or(set, settingsSet), isWorkload || hasSettings, cmp.Or(records.IgnoreCorrupt(err), settingsErr)
	}
	return a.setOfResource(ctx, c.kind, c.name)
}

func (a *resourceAPI) setOfResource(ctx context.Context, kindName, name string) (set string, exists bool, _ error) {
	resources := a.registry.Kind(apikind.Lookup(kindName))
	if resources == nil {
		return "", false, nil
	}
	r, err := resources.Get(ctx, name, false)
	if code := errcode.CodeOf(err); code == errcode.NotFound || code == errcode.Invalid {
		return "", false, nil
	} else if err != nil {
		return "", false, err
	}
	_, spec := apikind.SpecOf(r)
	return r.GetSet(), r.GetVersion() != 0 || proto.Size(spec) > 0, nil // every service has empty settings
}

// checkSetName keeps clients from applying the set of a cluster's object.
func checkSetName(ctx context.Context, set string) error {
	if _, fromCluster := kubeowner.FromContext(ctx); fromCluster || !kubeowner.IsReserved(set) {
		return nil
	}
	return errcode.New(errcode.Invalid, "choose another name for the set", "the set %.200q is reserved for a Kubernetes cluster", set)
}

// ClusterRoutes returns the stored routes of a kind whose names have a prefix, and that a cluster owns. Their specs
// are shared, and must not be modified.
func (a *API) ClusterRoutes(s *table.Snapshot, k *apikind.Kind, prefix string) []*pb.Resource {
	if k == apikind.For(&pb.GRPCRouteSpec{}) {
		return clusterResources(s, kindGRPCRoute, prefix)
	}
	return clusterResources(s, kindHTTPRoute, prefix)
}

func clusterResources[S proto.Message](s *table.Snapshot, k kind.Of[resource.Record[S]], prefix string) (out []*pb.Resource) {
	for row := range table.All(s, k, prefix) {
		if row.Err == nil && kubeowner.IsReserved(row.Value.Set) {
			r := apikind.New(row.Name, row.Value.Spec)
			r.Set, out = row.Value.Set, append(out, r)
		}
	}
	return out
}

// ServiceSettings returns a service's settings without their status, which describes every route that names the service.
func (a *API) ServiceSettings(ctx context.Context, name string) (*pb.Resource, error) {
	return a.Kinds.Kind(apikind.For(&pb.ServiceSettings{})).Get(a.deps.Store.Cached(ctx), name, false)
}

// ServiceOwner returns the object that has created a service, or the zero value.
func (a *API) ServiceOwner(ctx context.Context, name string) (kubeowner.Object, error) {
	set, _, err := a.resources.setOf(a.deps.Store.Cached(ctx), configured{kind: "Service", name: name})
	owner, _ := kubeowner.Parse(set)
	return owner, err
}

// ClusterMembers returns the owners of everything but routes that the objects of a cluster have created, by KIND/NAME.
func (a *API) ClusterMembers(ctx context.Context, source string) (map[string]kubeowner.Object, error) {
	s, cluster, owners := a.deps.Store.Snapshot(), kubeowner.SetOfCluster(source), map[string]kubeowner.Object{}
	add := func(key, set string) {
		if owner, ok := kubeowner.Parse(set); ok && owner.Source == source {
			owners[key] = owner
		}
	}
	for row := range table.All(s, resource.KindMember, "") {
		add(row.Name, row.Value)
	}
	ctx = a.deps.Store.At(ctx, s)
	for _, k := range apikind.All() {
		if a.Kinds.Kind(k) == nil || strings.HasSuffix(k.GetName(), "Route") {
			continue
		}
		names, err := a.Kinds.Kind(k).Members(ctx, cluster)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			set, _, err := a.resources.setOfResource(ctx, k.GetName(), name)
			if err != nil {
				return nil, err
			}
			add(k.GetName()+"/"+name, set)
		}
	}
	return owners, nil
}
