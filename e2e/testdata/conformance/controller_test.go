package conformance

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	upstream "sigs.k8s.io/gateway-api/conformance"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
)

// This file does the work of a Kubernetes controller: it attaches routes to listeners, and writes the statuses that
// the suite waits for. It neither changes rules nor sees requests.

const controllerName = "fairlead.dev/conformance"

type object = map[string]any

// route is an HTTPRoute or GRPCRoute, with the fields that they share.
type route struct {
	source *unstructured.Unstructured
	Spec   struct {
		v1.CommonRouteSpec `json:",inline"`
		Hostnames          []string `json:"hostnames"`
		Rules              []struct {
			BackendRefs []v1.BackendRef      `json:"backendRefs"`
			Filters     []v1.HTTPRouteFilter `json:"filters"`
		} `json:"rules"`
	} `json:"spec"`
	Status v1.RouteStatus `json:"status"`
}

// attachment is a route with the host names that it has on one Gateway. Without any, it matches all.
type attachment struct {
	*route
	hosts []string
}

// reconcile starts a cluster for each Gateway that has routes in the manifests. It returns a Kubernetes client with
// the resulting statuses, or the error with which Fairlead refused the routes.
func reconcile(t *testing.T, p proxy, manifests []string, certificate *corev1.Secret, backends *backends) (client.Client, error) {
	objects := load(t, append([]string{"base/manifests.yaml"}, manifests...))
	var routes []*route
	for _, source := range slices.Concat(objects["HTTPRoute"], objects["GRPCRoute"]) {
		r := convert[route](t, source)
		r.source, routes = source, append(routes, r)
	}
	backends.services = objects["Service"]
	state := []client.Object{certificate.DeepCopy(), &corev1.Pod{ // the suite waits for the namespace to have pods
		ObjectMeta: metav1.ObjectMeta{Namespace: suite.InfrastructureNamespace, Name: "backends"},
		Status:     corev1.PodStatus{Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}},
	}}
	for _, source := range objects["Gateway"] {
		g := convert[v1.Gateway](t, source)
		attached := attach(g, routes)
		if len(attached) == 0 {
			continue
		}
		c := newCluster(t, p, g.Spec.Listeners[0], certificate) // in these cases, all have the same port and protocol
		if err := c.serve(backends.manifests(attached), attached); err != nil {
			return nil, err
		}
		g.Status.Addresses = []v1.GatewayStatusAddress{{Type: new(v1.IPAddressType), Value: c.ip}}
		state = append(state, g)
	}
	state = append(state, backends.pods()...)
	for _, r := range routes {
		status, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&r.Status)
		check(t, err)
		r.source.Object["status"], state = status, append(state, r.source)
	}
	scheme := runtime.NewScheme()
	check(t, errors.Join(corev1.AddToScheme(scheme), v1.Install(scheme)))
	return fake.NewClientBuilder().WithScheme(scheme).WithObjects(state...).Build(), nil
}

// load returns the objects in some of the suite's files, by kind.
func load(t *testing.T, files []string) map[string][]*unstructured.Unstructured {
	objects := map[string][]*unstructured.Unstructured{}
	for _, file := range files {
		text, err := upstream.Manifests.ReadFile(file)
		check(t, err)
		for d := yaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), len(text)); ; {
			u := &unstructured.Unstructured{}
			if err = d.Decode(u); errors.Is(err, io.EOF) {
				break
			}
			check(t, err)
			objects[u.GetKind()] = append(objects[u.GetKind()], u)
		}
	}
	return objects
}

func convert[T any](t *testing.T, u *unstructured.Unstructured) *T {
	out := new(T)
	text, err := u.MarshalJSON()
	check(t, errors.Join(err, yaml.Unmarshal(text, out)))
	return out
}

// attach returns the routes of g, and adds to their statuses and its own.
func attach(g *v1.Gateway, routes []*route) (attached []attachment) {
	g.Status.Conditions = conditions("Accepted", "Programmed")
	for _, l := range g.Spec.Listeners {
		g.Status.Listeners = append(g.Status.Listeners, v1.ListenerStatus{
			Name: l.Name, Conditions: conditions("Accepted", "Programmed", "ResolvedRefs"),
			SupportedKinds: []v1.RouteGroupKind{{Kind: "HTTPRoute"}, {Kind: "GRPCRoute"}},
		})
	}
	for _, r := range routes {
		var hosts []string
		for _, parent := range r.Spec.ParentRefs {
			if string(parent.Name) != g.Name {
				continue
			}
			before := len(hosts)
			for i, l := range g.Spec.Listeners {
				common := intersect(string(*cmp.Or(l.Hostname, new(v1.Hostname))), r.Spec.Hostnames)
				if len(common) > 0 && (parent.SectionName == nil || *parent.SectionName == l.Name) {
					hosts = append(hosts, common...)
					g.Status.Listeners[i].AttachedRoutes++
				}
			}
			parent.Group, parent.Kind, parent.Namespace = new(v1.Group(v1.GroupName)), new(v1.Kind("Gateway")), new(v1.Namespace(g.Namespace))
			status := v1.RouteParentStatus{ParentRef: parent, ControllerName: controllerName, Conditions: conditions("Accepted", "ResolvedRefs")}
			if accepted := &status.Conditions[0]; len(hosts) == before {
				accepted.Status, accepted.Reason = metav1.ConditionFalse, string(v1.RouteReasonNoMatchingListenerHostname)
			}
			r.Status.Parents = append(r.Status.Parents, status)
		}
		if slices.Sort(hosts); slices.Contains(hosts, "") {
			attached = append(attached, attachment{r, nil})
		} else if len(hosts) > 0 {
			attached = append(attached, attachment{r, slices.Compact(hosts)})
		}
	}
	return attached
}

// intersect returns the host names that both a listener and a route match. "" stands for all.
func intersect(listener string, route []string) (common []string) {
	if len(route) == 0 {
		return []string{listener}
	}
	covers := func(a, b string) bool {
		suffix, wildcard := strings.CutPrefix(a, "*")
		return a == "" || a == b || wildcard && strings.HasSuffix(b, suffix)
	}
	for _, host := range route {
		if covers(listener, host) {
			common = append(common, host)
		} else if covers(host, listener) {
			common = append(common, listener)
		}
	}
	return common
}

func conditions(types ...string) (out []metav1.Condition) {
	for _, name := range types {
		out = append(out, metav1.Condition{Type: name, Status: metav1.ConditionTrue, Reason: name})
	}
	return out
}
