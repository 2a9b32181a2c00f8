package kubernetes

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unique"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// feed is what one Kubernetes Service gives one source of a Fairlead service. While the Service or its port
// is missing, the feed keeps the last known ones, and its members stay as long as their pods do.
type feed struct {
	source  policy.Source
	labels  string // those of source, in the form of pod.labels
	service *service
	port    string   // the name of the port that gives the members' addresses, or noPort
	members []member // whatever their labels
}

// member is an endpoint with its selected ports.
type member struct {
	endpoint
	port     uint16
	protocol view.Protocol
	further  view.EncodedMetadata
}

func newFeed(x policy.Source, s *service) *feed {
	return &feed{source: x, labels: labels.Set(x.Labels).String(), service: s, port: noPort}
}

// predecessor returns the feed that x continues: its own, or that of a source that has been renamed or split.
// It matches a feed by either key. The second, from unknownKey, identifies a Service that was deleted before the first listing.
func predecessor(previous []*feed, selection orchestrator.Selection, x policy.Source, key, former types.NamespacedName) *feed {
	best := newFeed(x, &service{key: key})
	for _, f := range previous {
		switch {
		case f.service.key != key && f.service.key != former:
		case f.source.Name == x.Name:
			return f
		case !selection.Has(f.source.Name) && (best.members == nil || f.source.Port == x.Port):
			best = f
		}
	}
	return best
}

// nextFeed evaluates a source of the named service for one Service. The feed is valid despite an error.
func (c *cluster) nextFeed(name string, x policy.Source, key types.NamespacedName, previous *feed) (*feed, error) {
	f, declared := newFeed(x, cmp.Or(c.services[key], previous.service)), c.selections.Of(name).Ports
	port, err := f.service.firstPort(x, declared)
	further, furtherErr := f.service.furtherPorts(x, declared)
	if c.live(key) == nil {
		err = missingError(key)
	}
	if (err != nil || furtherErr != nil) && c.inherited != nil {
		previous = c.inherit(f, c.inherited[name])
	}
	if f.port = port; err != nil {
		f.port = previous.port
	}
	f.members = c.members(f, further, previous.members, err != nil)
	if !f.service.annotated { // the problems of the others are reported regardless
		furtherErr = cmp.Or(furtherErr, f.service.problem)
	}
	return f, cmp.Or(err, furtherErr, f.service.checkGuessedPort(x, declared))
}

func missingError(key types.NamespacedName) error {
	return remote.Errorf(remote.NotFound, "create it or correct the service's sources, and check the source's kubernetes.namespaces",
		"Service %s does not exist", key)
}

// inherit returns the feed that an earlier leader must have had, given the instances that it registered.
func (c *cluster) inherit(f *feed, registered []orchestrator.Instance) *feed {
	previous, key := newFeed(f.source, f.service), f.service.key
	addresses, byPod := map[location]string{}, map[string]member{}
	for _, in := range registered {
		address, err := netip.ParseAddrPort(in.Address)
		if err != nil || in.Group != f.source.Name || namespaceOf(in) != key.Namespace {
			continue
		}
		addresses[location{key.Namespace, in.Address}] = in.Name
		m := member{endpoint{ip: address.Addr(), zone: unique.Make(in.Zone), ready: true}, address.Port(), in.Protocol, in.Ports}
		if in.Ephemeral {
			byPod[in.Name] = m
		} else if f.source.Service != "" || c.live(key) == nil {
			previous.members = append(previous.members, m)
		}
		if c.live(key) == nil {
			f.service.followReadiness = in.FollowReadiness
		}
	}
	for uid, p := range c.pods {
		if m, ok := byPod[p.name]; ok && p.ip == m.ip { // a StatefulSet reuses the names of its pods
			m.pod = uid
			previous.members = append(previous.members, m)
		}
	}
	_, previous.port = c.locate(key, addresses)
	return previous
}

// members merges the slices of f's Service. It keeps a previous member that no slice lists while the Service
// still selects its pod, because the slice was deleted or the pod is moving to another. broken is set if
// the Service or its port is missing.
func (c *cluster) members(f *feed, further map[string]string, previous []member, broken bool) []member {
	s := f.service
	all := c.slicesOf[s.key]
	// A pod has an address in each family of a dual-stack Service. Only the primary one is used.
	anyFamily := s.selector == "" && !slices.ContainsFunc(all, func(sl *slice) bool { return sl.family == s.family })
	members := make([]member, 0, len(previous))
	listed := make(map[types.UID]bool, len(previous))
	var appProtocol string
	if i := slices.IndexFunc(s.ports, func(p servicePort) bool { return p.name == f.port }); i >= 0 {
		appProtocol = s.ports[i].appProtocol
	}
	for _, sl := range all {
		i := slices.IndexFunc(sl.ports, func(p slicePort) bool { return p.name == f.port })
		if i < 0 || sl.family != s.family && !anyFamily {
			continue
		}
		protocol := orchestrator.ProtocolOf(cmp.Or(appProtocol, sl.ports[i].appProtocol), f.port)
		metadata := sl.metadata(further, c.serviceAddress(f, sl, further), previous)
		for _, e := range sl.endpoints {
			members = append(members, member{e, sl.ports[i].number, protocol, metadata(e)})
			listed[e.pod] = true
		}
	}
	keepAll := broken && len(members) == 0 && s.selector == ""
	for _, m := range previous {
		if p := c.pods[m.pod]; p != nil && !listed[m.pod] && !p.hasLost(m.ip) && (keepAll || s.selects(p.labels.Value())) {
			m.ready = true // only the pod's own readiness is current
			members = append(members, m)
		} else if m.pod == "" && keepAll {
			members = append(members, m)
		}
	}
	return members
}

// metadata returns a function that gives the further ports and the Service of each of the slice's endpoints. names is a
// result of [service.furtherPorts]. An endpoint keeps its previous number for a port that the slice lacks.
func (sl *slice) metadata(names map[string]string, k view.KubernetesService, previous []member) func(endpoint) view.EncodedMetadata {
	numbers := map[string]int{}
	for declared, name := range names {
		if number := sl.portNumber(name); number != 0 {
			numbers[declared] = int(number)
		}
	}
	if len(numbers) == len(names) {
		encoded := view.Metadata{Ports: numbers, Service: k}.Encode()
		return func(endpoint) view.EncodedMetadata { return encoded }
	}
	return func(e endpoint) view.EncodedMetadata {
		ports := map[string]int{}
		if i := slices.IndexFunc(previous, func(m member) bool { return m.ip == e.ip && m.pod == e.pod }); i >= 0 {
			maps.Copy(ports, previous[i].further.Decode().Ports)
		}
		maps.DeleteFunc(ports, func(name string, _ int) bool { _, declared := names[name]; return !declared })
		maps.Copy(ports, numbers)
		return view.Metadata{Ports: ports, Service: k}.Encode()
	}
}

// podLabels returns the labels of a member's pod. An endpoint that is not a pod has none.
func (c *cluster) podLabels(m member) string {
	if p := c.pods[m.pod]; p != nil {
		return p.labels.Value()
	}
	return ""
}

// matches reports whether a member has the labels of f's source.
func (c *cluster) matches(f *feed, m member) bool { return hasLabels(c.podLabels(m), f.labels) }

// unmatched returns the ready members of a service's feeds that have the labels of no source, sorted by name.
func (c *cluster) unmatched(feeds []*feed, selected []orchestrator.Instance) (out []orchestrator.Unmatched) {
	if !slices.ContainsFunc(feeds, func(f *feed) bool { return f.labels != "" }) {
		return nil
	}
	seen := map[string]bool{} // by workload
	for _, in := range selected {
		seen[in.Workload] = true
	}
	for _, f := range feeds {
		for _, m := range f.members {
			in, exists := c.instance(f, m)
			if !exists || seen[in.Workload] {
				continue
			}
			seen[in.Workload] = true
			if in.Ready && !in.Terminating {
				out = append(out, orchestrator.Unmatched{Name: in.Name, Namespace: in.Namespace, Has: describeLabels(c.podLabels(m), f.source.Labels)})
			}
		}
	}
	slices.SortFunc(out, func(a, b orchestrator.Unmatched) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// describeLabels returns the values that a pod has for the keys of wanted.
func describeLabels(podLabels string, wanted map[string]string) string {
	has, _ := labels.ConvertSelectorToLabelsMap(podLabels) // the API server has validated them
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		if value, set := has[key]; set {
			parts = append(parts, key+"="+value)
		} else {
			parts = append(parts, "no label "+key)
		}
	}
	return strings.Join(parts, " and ")
}

// instance returns false if the member's pod is gone or has not been received yet. It ignores the source's labels.
func (c *cluster) instance(f *feed, m member) (orchestrator.Instance, bool) {
	s := f.service
	in := orchestrator.Instance{
		Namespace: s.key.Namespace, Group: f.source.Name, Address: netip.AddrPortFrom(m.ip, m.port).String(), Ports: m.further,
		Protocol: m.protocol, Zone: m.zone.Value(), Ready: m.ready, Terminating: m.terminating, FollowReadiness: s.followReadiness,
	}
	if m.pod == "" {
		in.Key, in.Name = string(s.uid)+"/"+in.Address, s.key.Namespace+"/"+m.ip.String()
		in.Workload = in.Key
		return in, true
	}
	p := c.pods[m.pod]
	if p == nil {
		return in, false
	}
	in.Key = string(m.pod) + "/" + strconv.Itoa(int(p.restartsOf(m.port))) + "/" + strconv.Itoa(int(m.port))
	in.Workload, in.Name, in.Revision, in.Ephemeral = string(m.pod), p.name, p.revision.Value(), true
	if key := c.deploymentOfMember(f, m); key.Name != "" {
		in.Deployment = key.String()
	}
	// The pod changes before its slice does.
	in.Ready = in.Ready && (p.ready || s.publishUnready)
	in.Terminating = in.Terminating || p.terminating
	return in, true
}

// preview implements [orchestrator.Selector]. Unless x names a port it takes any, because the service's
// ports may change together with its sources.
func (c *cluster) preview(name string, x policy.Source) (out []orchestrator.Instance, err error) {
	for _, key := range c.servicesOf(name, x) {
		f := newFeed(x, c.live(key))
		if f.service == nil {
			return nil, missingError(key)
		}
		if f.port, err = f.service.firstPort(x, nil); x.Port == "" && len(f.service.ports) > 0 {
			f.port, err = f.service.ports[0].name, nil
		}
		for _, m := range c.members(f, nil, nil, false) {
			if in, ok := c.instance(f, m); ok && c.matches(f, m) {
				out = append(out, in)
			}
		}
	}
	return out, err
}
