package kubernetes

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
	"unique"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	serviceAnnotation   = "fairlead.dev/service"
	portAnnotation      = "fairlead.dev/port"
	readinessAnnotation = "fairlead.dev/readiness"
	noPort              = "?" // not a valid port name
)

// change stores or deletes one object. It holds only the fields that discovery needs.
type change func(*cluster)

func changeFor(object runtime.Object, deleted bool) change {
	switch o := object.(type) {
	case *corev1.Service:
		return newChange((*cluster).watchService, types.NamespacedName{Namespace: o.Namespace, Name: o.Name}, trimService(o), deleted)
	case *discoveryv1.EndpointSlice:
		return newChange((*cluster).setSlice, types.NamespacedName{Namespace: o.Namespace, Name: o.Name}, trimSlice(o), deleted)
	case *corev1.Pod:
		return newChange((*cluster).setPod, o.UID, trimPod(o), deleted)
	}
	return func(*cluster) {}
}

func newChange[K, V any](set func(*cluster, K, *V), key K, value *V, deleted bool) change {
	if deleted {
		value = nil
	}
	return func(c *cluster) { set(c, key, value) }
}

// service is a Kubernetes Service. All are kept, because a source may select any of them at any time.
type service struct {
	key             types.NamespacedName
	uid             types.UID
	created         time.Time
	deleted         time.Time  // set while a deleted Service awaits its replacement
	name            string     // the Fairlead service that it is annotated with; empty if there is no valid one
	port            string     // the value of portAnnotation
	problem         error      // why an annotation is invalid
	clusterIP       netip.Addr // the primary one; invalid if the Service is headless
	ports           []servicePort
	family          discoveryv1.AddressType
	selector        string // in the form of pod.labels
	annotated       bool
	externalName    bool
	publishUnready  bool
	followReadiness bool
	scaledToZero    bool // see findScaledToZero
}

// servicePort is a TCP port of a Service. The name of its only port may be empty.
type servicePort struct {
	name, appProtocol string
	number            int32
}

// trimService leaves the name as it is in the annotation.
func trimService(o *corev1.Service) *service {
	s := &service{
		key: types.NamespacedName{Namespace: o.Namespace, Name: o.Name}, uid: o.UID, created: o.CreationTimestamp.Time,
		family: discoveryv1.AddressTypeIPv4, selector: labels.Set(o.Spec.Selector).String(), publishUnready: o.Spec.PublishNotReadyAddresses,
		port: o.Annotations[portAnnotation], externalName: o.Spec.Type == corev1.ServiceTypeExternalName,
	}
	s.clusterIP, _ = netip.ParseAddr(o.Spec.ClusterIP)
	s.name, s.annotated = o.Annotations[serviceAnnotation]
	for _, p := range o.Spec.Ports {
		if cmp.Or(p.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP {
			s.ports = append(s.ports, servicePort{p.Name, ptr.Deref(p.AppProtocol, ""), p.Port})
		}
	}
	if len(o.Spec.IPFamilies) > 0 {
		s.family = discoveryv1.AddressType(o.Spec.IPFamilies[0])
	}
	readiness := cmp.Or(o.Annotations[readinessAnnotation], "evidence")
	if s.followReadiness = readiness == "follow"; !s.followReadiness && readiness != "evidence" {
		s.problem = remote.Errorf(remote.Misconfigured, annotateCommand(s.key, readinessAnnotation+"=follow"),
			"invalid annotation %s: %q is neither evidence nor follow", readinessAnnotation, readiness)
	}
	return s
}

// expandName returns the name of the Fairlead service for the value of an annotation.
func expandName(template, name, namespace string) (string, error) {
	expanded := strings.NewReplacer("{name}", name, "{namespace}", namespace).Replace(cmp.Or(template, "{name}"))
	if err := cmp.Or(naming.CheckServiceName(name), naming.CheckServiceName(expanded)); err != nil {
		return "", err
	}
	return expanded, nil
}

// findPort returns the name of the port that has the first possible one of some names or numbers.
func (s *service) findPort(wanted ...string) (name string, found bool) {
	for _, want := range wanted {
		for _, p := range s.ports {
			if want != "" && p.name == want || strconv.Itoa(int(p.number)) == want {
				return p.name, true
			}
		}
	}
	return noPort, false
}

func (s *service) describePorts() string {
	var names []string
	for _, p := range s.ports {
		names = append(names, cmp.Or(p.name, strconv.Itoa(int(p.number))))
	}
	return strings.Join(names, ", ")
}

// firstPort returns the name of the port that gives the instances of x their addresses.
func (s *service) firstPort(x policy.Source, declared []view.Port) (string, error) {
	fail := func(remedy, format string, args ...any) (string, error) {
		return noPort, remote.Errorf(remote.Misconfigured, remedy, "Service %s %s", s.key, fmt.Sprintf(format, args...))
	}
	remedy := annotateCommand(s.key, portAnnotation+"=PORT")
	if x.Port != "" || x.Service != "" {
		remedy = "set kubernetes.port of source " + x.Name + " to one of the Service's ports"
	}
	if len(declared) > 0 && x.Port == "" && !s.externalName { // the annotation may name another declared port
		if name, found := s.findPort(declared[0].Name, strconv.Itoa(declared[0].Number)); found {
			return name, nil
		}
	}
	switch want := cmp.Or(x.Port, s.port); {
	case s.externalName:
		return fail("list its address as a static endpoint instead", "has the type ExternalName, and no endpoints")
	case len(s.ports) == 0:
		return fail("add a TCP port to the Service", "has no TCP port")
	case want != "":
		if name, found := s.findPort(want); found {
			return name, nil
		}
		return fail(remedy, "has no TCP port %q (it has %s)", want, s.describePorts())
	case len(s.ports) == 1:
		return s.ports[0].name, nil
	}
	return fail(remedy, "has several ports (%s), and none is selected", s.describePorts())
}

// checkGuessedPort returns an error if the Service has several ports, and only its annotation says which is
// the first declared one. That may be meant for another service, or the declaration may have a typing error.
func (s *service) checkGuessedPort(x policy.Source, declared []view.Port) error {
	if len(declared) == 0 || x.Port != "" || len(s.ports) < 2 {
		return nil
	}
	if _, found := s.findPort(declared[0].Name, strconv.Itoa(declared[0].Number)); found {
		return nil
	}
	return remote.Errorf(remote.Misconfigured, "give the service's first port the name or number of one of these, or set kubernetes.port of its source",
		"Service %s has no TCP port %s or %d (it has %s), so the annotated port %s is used",
		s.key, declared[0].Name, declared[0].Number, s.describePorts(), s.port)
}

// furtherPorts returns the names of the ports that serve the declared ones after the first, by the names of
// those. The value is noPort, and err is set, for one that is missing.
func (s *service) furtherPorts(x policy.Source, declared []view.Port) (names map[string]string, err error) {
	names = map[string]string{}
	for _, p := range declared[min(1, len(declared)):] {
		wanted := []string{p.Name, strconv.Itoa(p.Number)}
		if given := x.Ports[p.Name]; given != "" {
			wanted = []string{given}
		}
		var found bool
		if names[p.Name], found = s.findPort(wanted...); !found {
			err = remote.Errorf(remote.Misconfigured, "add the port to the Service, or set ports."+p.Name+" of the service's source to one that it has",
				"Service %s has no TCP port %s (it has %s)", s.key, strings.Join(wanted, " or "), s.describePorts())
		}
	}
	return names, err
}

func annotateCommand(key types.NamespacedName, annotation string) string {
	return "kubectl annotate --overwrite -n " + key.Namespace + " service " + key.Name + " " + annotation
}

// selects reports whether the Service has a selector that matches a pod's labels.
func (s *service) selects(podLabels string) bool {
	return s.selector != "" && hasLabels(podLabels, s.selector)
}

// hasLabels reports whether all includes the wanted labels. Both are written KEY=VALUE,KEY=VALUE.
func hasLabels(all, wanted string) bool {
	for label := range strings.SplitSeq(wanted, ",") {
		if label != "" && !strings.Contains(","+all+",", ","+label+",") {
			return false
		}
	}
	return true
}

// slice is an EndpointSlice.
type slice struct {
	service   types.NamespacedName
	family    discoveryv1.AddressType
	ports     []slicePort
	endpoints []endpoint
}

type slicePort struct {
	name, appProtocol string
	number            uint16
}

type endpoint struct {
	pod                types.UID // empty if the endpoint is not a pod in the Service's namespace
	ip                 netip.Addr
	zone               unique.Handle[string]
	ready, terminating bool
}

// trimSlice returns nil if o belongs to no Service or holds no IP addresses.
func trimSlice(o *discoveryv1.EndpointSlice) *slice {
	name := o.Labels[discoveryv1.LabelServiceName]
	if name == "" || o.AddressType == discoveryv1.AddressTypeFQDN {
		return nil
	}
	s := &slice{
		service: types.NamespacedName{Namespace: o.Namespace, Name: name}, family: o.AddressType,
		endpoints: make([]endpoint, 0, len(o.Endpoints)),
	}
	for _, p := range o.Ports {
		if number := ptr.Deref(p.Port, 0); number > 0 && number < 1<<16 {
			s.ports = append(s.ports, slicePort{ptr.Deref(p.Name, ""), ptr.Deref(p.AppProtocol, ""), uint16(number)})
		}
	}
	for _, e := range o.Endpoints {
		if len(e.Addresses) == 0 {
			continue
		}
		ip, err := netip.ParseAddr(e.Addresses[0]) // Kubernetes defines no meaning for further addresses
		if err != nil {
			continue
		}
		trimmed := endpoint{
			ip: ip, zone: unique.Make(ptr.Deref(e.Zone, "")),
			ready: ptr.Deref(e.Conditions.Ready, true), terminating: ptr.Deref(e.Conditions.Terminating, false),
		}
		if ref := e.TargetRef; ref != nil && ref.Kind == "Pod" && ref.Namespace == o.Namespace {
			trimmed.pod = ref.UID
		}
		s.endpoints = append(s.endpoints, trimmed)
	}
	return s
}

// pod is a Pod that has not finished.
type pod struct {
	name               string     // NAMESPACE/NAME
	ip                 netip.Addr // the primary one; invalid until it is assigned
	labels, revision   unique.Handle[string]
	deployment         unique.Handle[types.NamespacedName] // its value is zero if there is none
	created            time.Time
	restarts           int32          // of all containers
	portRestarts       []portRestarts // set if the containers' counts differ from restarts
	ready, terminating bool
}

// portRestarts is the restart count of the container that declares a port.
type portRestarts struct{ port, restarts int32 }

// trimPod returns nil if o has finished.
func trimPod(o *corev1.Pod) *pod {
	if o.Status.Phase == corev1.PodSucceeded || o.Status.Phase == corev1.PodFailed {
		return nil
	}
	p := &pod{
		name:        o.Namespace + "/" + o.Name,
		labels:      unique.Make(labels.Set(o.Labels).String()),
		revision:    unique.Make(cmp.Or(o.Labels["pod-template-hash"], o.Labels["controller-revision-hash"], o.Labels["rollouts-pod-template-hash"])),
		deployment:  unique.Make(deploymentOf(o)),
		created:     o.CreationTimestamp.Time,
		terminating: o.DeletionTimestamp != nil,
		ready: slices.ContainsFunc(o.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
		}),
	}
	p.ip, _ = netip.ParseAddr(o.Status.PodIP)
	for _, status := range o.Status.ContainerStatuses {
		p.restarts += status.RestartCount
	}
	for _, status := range o.Status.ContainerStatuses {
		i := slices.IndexFunc(o.Spec.Containers, func(c corev1.Container) bool { return c.Name == status.Name })
		if i >= 0 && status.RestartCount != p.restarts {
			for _, port := range o.Spec.Containers[i].Ports {
				p.portRestarts = append(p.portRestarts, portRestarts{port.ContainerPort, status.RestartCount})
			}
		}
	}
	return p
}

// restartsOf ignores the restarts of other containers if one declares the port.
func (p *pod) restartsOf(port uint16) int32 {
	for _, r := range p.portRestarts {
		if r.port == int32(port) {
			return r.restarts
		}
	}
	return p.restarts
}

// hasLost reports whether the pod is known to have another address than ip.
func (p *pod) hasLost(ip netip.Addr) bool { return p.ip.BitLen() == ip.BitLen() && p.ip != ip }

func (p *pod) equal(q *pod) bool {
	sameIdentity := p.ip == q.ip && p.labels == q.labels && p.deployment == q.deployment
	sameState := p.restarts == q.restarts && p.ready == q.ready && p.terminating == q.terminating
	return sameIdentity && sameState
}
