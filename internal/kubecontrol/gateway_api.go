package kubecontrol

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
)

// This file connects the caches of Gateway API's objects to the queues that depend on them.

// The indexes of routes.
const (
	byGateway = "gateway"
	byService = "service"
)

// recountDelay lets a Gateway count many new routes at once.
const recountDelay = 250 * time.Millisecond

func gatewayResource(name string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: v1.GroupName, Version: "v1", Resource: name}
}

// gatewayAPI is the part of a controller that implements Gateway API. It is a [gatewayapi.Cluster].
type gatewayAPI struct {
	*controller
	classes  *watched[*v1.GatewayClass]
	gateways *watched[*v1.Gateway]
	grants   *watched[*v1.ReferenceGrant]
	services *watched[*corev1.Service]
	pods     *watched[*appsv1.StatefulSet] // those of Gateways
	routes   []*routeKind
	derived  *derivedServices
}

func (c *controller) addGatewayAPI() *gatewayAPI {
	g := &gatewayAPI{controller: c, derived: &derivedServices{controller: c}}
	g.classes = newWatched(c, watchOptions[*v1.GatewayClass]{resource: gatewayResource("gatewayclasses"), convert: typed[v1.GatewayClass]})
	g.gateways = newWatched(c, watchOptions[*v1.Gateway]{resource: gatewayResource("gateways"), convert: typed[v1.Gateway], inUse: g.runsGateways})
	// A grant that is missing ends access, whatever the cause.
	g.grants = newWatched(c, watchOptions[*v1.ReferenceGrant]{resource: gatewayResource("referencegrants"), convert: typed[v1.ReferenceGrant]})
	g.services = newWatched(c, watchOptions[*corev1.Service]{resource: servicesResource, convert: typed[corev1.Service], inUse: always})
	g.pods = newWatched(c, watchOptions[*appsv1.StatefulSet]{
		resource: statefulSetsResource, namespace: c.settings.GetNamespace(), labels: gatewayLabel, convert: typed[appsv1.StatefulSet],
	})
	caches := []cache.InformerSynced{
		g.classes.HasSynced, g.gateways.HasSynced, g.grants.HasSynced, g.services.HasSynced, g.pods.HasSynced, c.namespaces.HasSynced,
	}
	for _, kind := range []string{gatewayapi.HTTPRoute, gatewayapi.GRPCRoute} {
		g.routes = append(g.routes, g.newRouteKind(kind, caches))
	}
	classes := c.newLoop("GatewayClass", g.reconcileClass, g.classes.HasSynced)
	g.classes.onChange(nil, func(class *v1.GatewayClass) { classes.Add(nameOf(class)) })
	g.followGateways(c.newLoop("Gateway", g.reconcileGateway, caches...))
	g.followReferences()
	c.sweeps = append(c.sweeps, g.sweepRoutes)
	return g
}

func (g *gatewayAPI) newRouteKind(kind string, caches []cache.InformerSynced) *routeKind {
	index := func(names func(*gatewayapi.Route) []types.NamespacedName) cache.IndexFunc {
		return func(object any) (keys []string, _ error) {
			for _, name := range names(object.(*gatewayapi.Route)) {
				keys = append(keys, name.String())
			}
			return keys, nil
		}
	}
	k := &routeKind{gatewayAPI: g, kind: kind}
	k.objects = newWatched(g.controller, watchOptions[*gatewayapi.Route]{
		resource: gatewayResource(strings.ToLower(kind) + "s"), inUse: k.hasRoutes,
		indexers: cache.Indexers{byGateway: index((*gatewayapi.Route).Gateways), byService: index((*gatewayapi.Route).Services)},
		convert: func(u *unstructured.Unstructured) (*gatewayapi.Route, error) {
			text, err := u.MarshalJSON()
			if err != nil {
				return nil, err
			}
			return gatewayapi.ParseRoute(kind, text)
		},
	})
	k.queue = g.newLoop(kind, k.reconcile, append(slices.Clone(caches), k.objects.HasSynced)...)
	k.objects.onChange(nil, func(r *gatewayapi.Route) { k.queue.Add(nameOf(r)) })
	return k
}

// followGateways queues a Gateway when anything that it depends on changes.
func (g *gatewayAPI) followGateways(q queue) {
	addAll := func() {
		for _, gateway := range g.gateways.all() {
			q.AddAfter(nameOf(gateway), recountDelay)
		}
	}
	addOwner := func(o metav1.Object) {
		if name, ok := g.gatewayOf(o); ok {
			q.Add(name)
		}
	}
	g.gateways.onChange(nil, func(gateway *v1.Gateway) { q.Add(nameOf(gateway)) })
	g.classes.onChange(specDiffers, func(*v1.GatewayClass) { addAll() })
	g.grants.onChange(specDiffers, func(*v1.ReferenceGrant) { addAll() })
	g.namespaces.onChange(labelsDiffer, func(*corev1.Namespace) { addAll() })
	g.pods.onChange(nil, func(s *appsv1.StatefulSet) { addOwner(s) })
	g.services.onChange(nil, func(s *corev1.Service) { addOwner(s) })
	attachmentDiffers := func(old, next *gatewayapi.Route) bool {
		return !reflect.DeepEqual(old.ParentRefs, next.ParentRefs) || !slices.Equal(old.Hostnames, next.Hostnames)
	}
	for _, k := range g.routes {
		k.objects.onChange(attachmentDiffers, func(r *gatewayapi.Route) {
			for _, name := range r.Gateways() {
				q.AddAfter(name, recountDelay)
			}
		})
	}
}

func (g *gatewayAPI) queueRoutes(index, value string) {
	for _, k := range g.routes {
		for _, r := range k.objects.indexed(index, value) {
			k.queue.Add(nameOf(r))
		}
	}
}

// queueRoutesTo queues the routes that name a Service of Kubernetes or of Fairlead.
func (g *gatewayAPI) queueRoutesTo(service types.NamespacedName) {
	g.queueRoutes(byService, service.String())
}

// followReferences queues the routes that depend on an object that has changed.
func (g *gatewayAPI) followReferences() {
	g.gateways.onChange(specDiffers, func(gateway *v1.Gateway) { g.queueRoutes(byGateway, nameOf(gateway).String()) })
	g.classes.onChange(specDiffers, func(class *v1.GatewayClass) {
		for _, gateway := range g.gateways.all() {
			if string(gateway.Spec.GatewayClassName) == class.Name {
				g.queueRoutes(byGateway, nameOf(gateway).String())
			}
		}
	})
	g.grants.onChange(specDiffers, func(grant *v1.ReferenceGrant) {
		for _, from := range grant.Spec.From {
			g.queueRoutes(cache.NamespaceIndex, string(from.Namespace))
		}
	})
	g.namespaces.onChange(labelsDiffer, func(n *corev1.Namespace) { g.queueRoutes(cache.NamespaceIndex, n.Name) })
	serviceDiffers := func(old, next *corev1.Service) bool { return !reflect.DeepEqual(old.Spec, next.Spec) }
	g.services.onChange(serviceDiffers, func(s *corev1.Service) { g.queueRoutesTo(nameOf(s)) })
}

func labelsDiffer(old, next *corev1.Namespace) bool { return !maps.Equal(old.Labels, next.Labels) }

// runsGateways reports whether any Gateway has pods. Until that is known, it assumes so.
func (g *gatewayAPI) runsGateways(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	return !cache.WaitForCacheSync(ctx.Done(), g.pods.HasSynced) || len(g.pods.all()) > 0
}

// Source implements [gatewayapi.Cluster].
func (g *gatewayAPI) Source() string { return g.source }

// Gateway implements [gatewayapi.Cluster]. A Gateway that runs stays Fairlead's while its class is missing.
func (g *gatewayAPI) Gateway(name types.NamespacedName) *v1.Gateway {
	gateway := g.gateways.get(name)
	if gateway == nil {
		return nil
	}
	class := g.classes.get(types.NamespacedName{Name: string(gateway.Spec.GatewayClassName)})
	if class != nil && class.Spec.ControllerName == gatewayapi.ControllerName {
		return gateway
	}
	if class == nil && g.pods.get(g.dedicatedName(name)) != nil {
		return gateway
	}
	return nil
}

// Service implements [gatewayapi.Cluster].
func (g *gatewayAPI) Service(name types.NamespacedName) *corev1.Service { return g.services.get(name) }

// NamespaceLabels implements [gatewayapi.Cluster].
func (g *gatewayAPI) NamespaceLabels(name string) map[string]string {
	if n := g.namespaces.get(types.NamespacedName{Name: name}); n != nil {
		return n.Labels
	}
	return nil
}

// Grants implements [gatewayapi.Cluster].
func (g *gatewayAPI) Grants(namespace string) []*v1.ReferenceGrant {
	return g.grants.indexed(cache.NamespaceIndex, namespace)
}

func (g *gatewayAPI) reconcileClass(ctx context.Context, name types.NamespacedName) (time.Duration, error) {
	class := g.classes.get(name)
	if class == nil || class.Spec.ControllerName != gatewayapi.ControllerName {
		return 0, nil
	}
	return 0, g.classes.writeStatus(ctx, class, class.Status, gatewayapi.ClassStatus(class))
}
