package kubernetes

import (
	"cmp"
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
		return newChange((*cluster).setService, types.NamespacedName{Namespace: o.Namespace, Name: o.Name}, trimService(o), deleted)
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

// service is an annotated Kubernetes Service.
type service struct {
	key             types.NamespacedName
	uid             types.UID
	created         time.Time
	name            string            // the Fairlead service; empty if the annotation is invalid
	port            string            // the name of the port, which may be empty
	problem         error             // why the annotations cannot be used
	appProtocols    map[string]string // by port name
	family          discoveryv1.AddressType
	selector        map[string]string
	publishUnready  bool
	followReadiness bool
	scaledToZero    bool // see findScaledToZero
}

// trimService returns nil if o has no annotation.
func trimService(o *corev1.Service) *service {
	name, ok := o.Annotations[serviceAnnotation]
	if !ok {
		return nil
	}
	s := &service{
		key: types.NamespacedName{Namespace: o.Namespace, Name: o.Name}, uid: o.UID, created: o.CreationTimestamp.Time,
		family: discoveryv1.AddressTypeIPv4, selector: o.Spec.Selector, publishUnready: o.Spec.PublishNotReadyAddresses,
	}
	s.appProtocols = map[string]string{}
	for _, p := range o.Spec.Ports {
		s.appProtocols[p.Name] = ptr.Deref(p.AppProtocol, "")
	}
	if len(o.Spec.IPFamilies) > 0 {
		s.family = discoveryv1.AddressType(o.Spec.IPFamilies[0])
	}
	if err := naming.CheckServiceName(name); err != nil {
		s.problem = remote.Errorf(remote.Misconfigured, annotateCommand(s.key, serviceAnnotation+"=NAME"), "invalid annotation %s: %w", serviceAnnotation, err)
		return s
	}
	s.name = name
	if s.port, s.problem = selectPort(o, s.key); s.problem != nil {
		s.port = noPort
	}
	readiness := cmp.Or(o.Annotations[readinessAnnotation], "evidence")
	if s.followReadiness = readiness == "follow"; !s.followReadiness && readiness != "evidence" && s.problem == nil {
		s.problem = remote.Errorf(remote.Misconfigured, annotateCommand(s.key, readinessAnnotation+"=follow"),
			"invalid annotation %s: %q is neither evidence nor follow", readinessAnnotation, readiness)
	}
	return s
}

func selectPort(o *corev1.Service, key types.NamespacedName) (string, error) {
	var names []string
	remedy := annotateCommand(key, portAnnotation+"=PORT")
	if o.Spec.Type == corev1.ServiceTypeExternalName {
		return "", remote.Errorf(remote.Misconfigured, "remove the annotation, and register the address as a static endpoint", "a Service of type ExternalName has no endpoints")
	}
	want, explicit := o.Annotations[portAnnotation]
	for _, p := range o.Spec.Ports {
		if cmp.Or(p.Protocol, corev1.ProtocolTCP) != corev1.ProtocolTCP {
			continue
		}
		if explicit && (p.Name == want || strconv.Itoa(int(p.Port)) == want) {
			return p.Name, nil
		}
		names = append(names, cmp.Or(p.Name, strconv.Itoa(int(p.Port))))
		if !explicit {
			want = p.Name
		}
	}
	switch {
	case len(names) == 0:
		return "", remote.Errorf(remote.Misconfigured, "add a TCP port to the Service", "the Service has no TCP port")
	case explicit:
		return "", remote.Errorf(remote.Misconfigured, remedy, "the Service has no TCP port %q (it has %s)", want, strings.Join(names, ", "))
	case len(names) > 1:
		return "", remote.Errorf(remote.Misconfigured, remedy, "the Service has several ports (%s), and none is selected", strings.Join(names, ", "))
	}
	return want, nil
}

func annotateCommand(key types.NamespacedName, annotation string) string {
	return "kubectl annotate --overwrite -n " + key.Namespace + " service " + key.Name + " " + annotation
}

// selects reports whether the Service has a selector that matches p.
func (s *service) selects(p *pod) bool {
	all := "," + p.labels.Value() + ","
	for key, value := range s.selector {
		if !strings.Contains(all, ","+key+"="+value+",") {
			return false
		}
	}
	return len(s.selector) > 0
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
	name               string // NAMESPACE/NAME
	labels, revision   unique.Handle[string]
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
		terminating: o.DeletionTimestamp != nil,
		ready: slices.ContainsFunc(o.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
		}),
	}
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

func (p *pod) equal(q *pod) bool {
	return p.labels == q.labels && p.restarts == q.restarts && p.ready == q.ready && p.terminating == q.terminating
}
