package kubecontrol

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"k8s.io/apimachinery/pkg/types"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/kubecontrol/crd"
	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
)

// routeKind applies the HTTPRoutes or the GRPCRoutes of a cluster. The work for an edit concerns only that route and
// its Services.
type routeKind struct {
	*gatewayAPI
	kind    string
	objects *watched[*gatewayapi.Route]
	queue   queue
}

func (k *routeKind) reconcile(ctx context.Context, name types.NamespacedName) (again time.Duration, _ error) {
	ctx = k.api.asCluster(ctx, k.owner(k.objects.resource, name))
	stored, err := k.api.routes(ctx, k.kind, gatewayapi.RoutePrefix(k.source, name))
	if err != nil {
		return 0, err
	}
	route := k.objects.get(name)
	if route == nil {
		return 0, k.delete(ctx, stored)
	}
	created := map[types.NamespacedName]bool{}
	for _, backend := range route.CustomServices() {
		owner, err := k.api.inventory.ServiceOwner(ctx, backend.Name)
		if err != nil {
			return 0, err
		}
		created[backend] = owner == k.owner(crd.Kind{Name: crd.Service}.Resource(), backend)
	}
	plan := gatewayapi.PlanRoute(k.gatewayAPI, route, created)
	if plan.Invalid == nil {
		if err := k.apply(ctx, plan, stored); isRefusal(err) {
			plan.Invalid, again = err, recheckInterval // its cause may be elsewhere, as a limit is
		} else if err != nil {
			return 0, err
		}
	}
	obsolete, err := k.obsolete(ctx, route, plan, stored)
	if err == nil {
		err = k.delete(ctx, obsolete)
	}
	if err != nil {
		return 0, err
	}
	return again, k.objects.writeStatus(ctx, route, route.Status, plan.Status())
}

// apply stores the routes of a plan in one transaction, after the services that they name.
func (k *routeKind) apply(ctx context.Context, plan *gatewayapi.RoutePlan, stored []*pb.Resource) error {
	k.derived.inUse.RLock()
	defer k.derived.inUse.RUnlock()
	changed := slices.ContainsFunc(plan.Routes, func(r *pb.Resource) bool {
		i := slices.IndexFunc(stored, func(s *pb.Resource) bool { return s.GetName() == r.GetName() })
		return i < 0 || !sameSpec(stored[i], r) || !k.api.isIntact(r)
	})
	if changed {
		if err := validateRoutes(plan.Routes); err != nil { // so that it creates no services
			return err
		}
	}
	var services errgroup.Group // a new one waits for its pods
	services.SetLimit(workers)
	for _, s := range plan.Services {
		services.Go(func() error { return k.derived.ensure(ctx, s) })
	}
	if err := services.Wait(); err != nil || !changed {
		return err
	}
	_, err := k.api.apply(ctx, &pb.ApplyResourcesRequest{Resources: plan.Routes})
	return err
}

func validateRoutes(routes []*pb.Resource) error {
	for _, r := range routes {
		_, spec := apikind.SpecOf(r)
		if problems := workloadpb.CompileRoute(r.GetName(), spec.(workloadpb.RouteSpec)).Problems; len(problems) > 0 {
			return invalidf("", "%s: %s", problems[0].Path, problems[0].Message)
		}
	}
	return nil
}

func sameSpec(a, b *pb.Resource) bool {
	_, specA := apikind.SpecOf(a)
	_, specB := apikind.SpecOf(b)
	return proto.Equal(specA, specB)
}

// obsolete returns the stored routes that must go. An invalid edit leaves the last valid rules, but must not preserve
// access that a listener or a grant has ended.
func (k *routeKind) obsolete(ctx context.Context, route *gatewayapi.Route, plan *gatewayapi.RoutePlan, stored []*pb.Resource) (out []*pb.Resource, err error) {
	for _, s := range stored {
		stays := plan.StillAttaches(s)
		if plan.Invalid == nil {
			stays = slices.ContainsFunc(plan.Routes, func(r *pb.Resource) bool { return r.GetName() == s.GetName() })
		} else if stays {
			if stays, err = k.mayUseBackends(ctx, route, s); err != nil {
				return nil, err
			}
		}
		if !stays {
			out = append(out, s)
		}
	}
	return out, nil
}

func (k *routeKind) mayUseBackends(ctx context.Context, route *gatewayapi.Route, stored *pb.Resource) (bool, error) {
	for _, name := range gatewayapi.BackendsOf(stored) {
		owner, err := k.api.inventory.ServiceOwner(ctx, name)
		if err != nil {
			return false, err
		}
		kind := gatewayapi.CustomServiceKind
		if owner.Resource == gatewayapi.ServicesResource {
			kind = gatewayapi.ServiceKind
		}
		if owner.Name != "" && !gatewayapi.Permits(k.gatewayAPI, k.kind, route.Namespace, kind, objectName(owner)) {
			return false, nil
		}
	}
	return true, nil
}

func (k *routeKind) delete(ctx context.Context, routes []*pb.Resource) (err error) {
	for _, r := range routes {
		_, deleteErr := k.api.DeleteResource(ctx, &pb.DeleteResourceRequest{Kind: k.kind, Name: r.GetName()})
		err = errors.Join(err, ignoreNotFound(deleteErr))
	}
	return err
}

func (k *routeKind) stored(ctx context.Context) ([]*pb.Resource, error) {
	return k.api.routes(ctx, k.kind, k.source+".")
}

func (k *routeKind) hasRoutes(ctx context.Context) bool {
	routes, err := k.stored(ctx)
	return err != nil || len(routes) > 0
}

// sweepRoutes queues the routes that only the cluster or only the store has, or whose services are missing, and then
// deletes the services that no route names.
func (g *gatewayAPI) sweepRoutes(ctx context.Context, members map[string]kubeowner.Object) error {
	for _, k := range g.routes {
		stored, err := k.stored(ctx)
		if err != nil {
			return err
		}
		applied := map[types.NamespacedName]bool{}
		for _, r := range stored {
			owner, _ := kubeowner.Parse(r.GetSet())
			name := objectName(owner)
			if applied[name] = true; k.objects.get(name) == nil || !g.api.isIntact(r) {
				k.queue.Add(name)
			}
		}
		for _, r := range k.objects.all() {
			if !applied[nameOf(r)] {
				k.queue.Add(nameOf(r))
			}
		}
	}
	return g.derived.sweep(ctx, members, g.namedServices)
}

func (g *gatewayAPI) namedServices(ctx context.Context) (map[string]bool, error) {
	named := map[string]bool{}
	for _, k := range g.routes {
		stored, err := k.stored(ctx)
		if err != nil {
			return nil, err
		}
		for _, r := range stored {
			for _, name := range gatewayapi.ServicesOf(r) {
				named[name] = true
			}
		}
	}
	return named, nil
}
