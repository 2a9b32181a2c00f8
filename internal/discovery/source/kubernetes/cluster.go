package kubernetes

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/view"
)

// cluster turns a cluster's objects into reports. It is not safe for concurrent use.
type cluster struct {
	reporter orchestrator.Reporter

	services map[types.NamespacedName]*service
	slices   map[types.NamespacedName]*slice
	pods     map[types.UID]*pod

	slicesOf map[types.NamespacedName][]*slice // by Service
	groupsOf map[types.UID][]*group            // by pod
	groups   map[string]*group                 // by Fairlead service
	dirty    map[*group]bool
	listed   map[types.NamespacedName]bool // the Services seen while a listing is applied; otherwise nil
}

// group holds the Services that are annotated with the same name.
type group struct {
	name     string
	services []*service // oldest first
	pods     []types.UID
	stopped  []string               // pods deleted since the last report
	members  map[types.UID][]member // as last reported, by Service
}

// member is an endpoint with its selected port.
type member struct {
	endpoint
	port     uint16
	protocol view.Protocol
}

func newCluster(r orchestrator.Reporter) *cluster {
	return &cluster{
		reporter: r, services: map[types.NamespacedName]*service{},
		groupsOf: map[types.UID][]*group{}, groups: map[string]*group{}, dirty: map[*group]bool{},
	}
}

// replace applies and reports a complete listing.
func (c *cluster) replace(listing []change) {
	first := c.pods == nil
	c.slices, c.slicesOf, c.pods = map[types.NamespacedName]*slice{}, map[types.NamespacedName][]*slice{}, map[types.UID]*pod{}
	c.listed = map[types.NamespacedName]bool{}
	for _, apply := range listing {
		apply(c)
	}
	for key := range c.services {
		if !c.listed[key] {
			c.setService(key, nil)
		}
	}
	c.listed = nil
	if first {
		c.resume(c.reporter.Registered())
	}
	clear(c.dirty)
	all := make(map[string]orchestrator.Service, len(c.groups))
	for name, g := range c.groups {
		if s, exists := c.build(g); exists {
			all[name] = s
		}
	}
	c.reporter.Replace(all)
}

// resume recovers an earlier leader's decisions from the instances that it registered: the last valid
// annotations of Services whose annotations are invalid.
func (c *cluster) resume(registered map[string][]orchestrator.Instance) {
	type location struct{ namespace, address string }
	names := map[location][]string{}
	for name, instances := range registered {
		for _, in := range instances {
			at := location{namespaceOf(in), in.Address}
			names[at] = append(names[at], name)
		}
	}
	lastValid := func(s *service) (name, port string) {
		for _, sl := range c.slicesOf[s.key] {
			for _, e := range sl.endpoints {
				for _, p := range sl.ports {
					for _, name := range names[location{s.key.Namespace, netip.AddrPortFrom(e.ip, p.number).String()}] {
						if s.name == "" || s.name == name {
							return name, p.name
						}
					}
				}
			}
		}
		return "", ""
	}
	for key, s := range c.services {
		if s.problem == nil {
			continue
		}
		if name, port := lastValid(s); name != "" {
			resumed := *s
			resumed.name, resumed.port = name, port
			c.setService(key, nil)
			c.setService(key, &resumed)
		}
	}
}

func namespaceOf(in orchestrator.Instance) string {
	namespace, _, _ := strings.Cut(in.Name, "/")
	return namespace
}

// flush reports the services that changes have affected.
func (c *cluster) flush() {
	dirty := c.dirty
	c.dirty = map[*group]bool{}
	for g := range dirty {
		if s, exists := c.build(g); exists {
			c.reporter.Update(g.name, s)
		} else {
			c.reporter.Delete(g.name)
		}
	}
}

func (c *cluster) setService(key types.NamespacedName, s *service) {
	old := c.services[key]
	if old != nil && old.name != "" {
		g := c.groups[old.name]
		g.services = slices.DeleteFunc(g.services, func(other *service) bool { return other == old })
		c.dirty[g] = true
	}
	if s == nil {
		if old != nil {
			delete(c.services, key)
			c.reporter.SetProblem(subject(key), nil)
		}
		return
	}
	if c.listed != nil {
		c.listed[key] = true
	}
	if s.problem != nil && old != nil && old.name != "" {
		s.name, s.port, s.followReadiness = old.name, old.port, old.followReadiness // an invalid edit removes nothing
	}
	s.scaledToZero = old != nil && old.scaledToZero && maps.Equal(old.selector, s.selector)
	c.services[key] = s
	if s.name == "" {
		c.reporter.SetProblem(subject(key), s.problem)
		return
	}
	g := c.groups[s.name]
	if g == nil {
		g = &group{name: s.name}
		c.groups[s.name] = g
	}
	g.services = append(g.services, s)
	slices.SortFunc(g.services, func(a, b *service) int {
		return cmp.Or(a.created.Compare(b.created), strings.Compare(a.key.String(), b.key.String()))
	})
	c.dirty[g] = true
}

func subject(key types.NamespacedName) string { return "Service " + key.String() }

func (c *cluster) setSlice(key types.NamespacedName, s *slice) {
	if old := c.slices[key]; old != nil {
		delete(c.slices, key)
		c.slicesOf[old.service] = slices.DeleteFunc(c.slicesOf[old.service], func(other *slice) bool { return other == old })
		if len(c.slicesOf[old.service]) == 0 {
			delete(c.slicesOf, old.service)
		}
		c.markDirty(old.service)
	}
	if s != nil {
		c.slices[key] = s
		c.slicesOf[s.service] = append(c.slicesOf[s.service], s)
		c.markDirty(s.service)
	}
}

func (c *cluster) markDirty(key types.NamespacedName) {
	if s := c.services[key]; s != nil && s.name != "" {
		c.dirty[c.groups[s.name]] = true
	}
}

func (c *cluster) setPod(uid types.UID, p *pod) {
	old := c.pods[uid]
	if old == p || old != nil && p != nil && old.equal(p) {
		return
	}
	if p == nil {
		delete(c.pods, uid)
	} else {
		c.pods[uid] = p
	}
	for _, g := range c.groupsOf[uid] {
		c.dirty[g] = true
		if p == nil {
			g.stopped = append(g.stopped, string(uid))
		}
	}
}

// build returns the group's instances and reports its problems. It deletes a group without Services.
func (c *cluster) build(g *group) (result orchestrator.Service, exists bool) {
	for _, uid := range g.pods {
		if c.groupsOf[uid] = slices.DeleteFunc(c.groupsOf[uid], func(other *group) bool { return other == g }); len(c.groupsOf[uid]) == 0 {
			delete(c.groupsOf, uid)
		}
	}
	if len(g.services) == 0 {
		delete(c.groups, g.name)
		return result, false
	}
	previous := g.members
	result.Stopped = g.stopped
	g.members, g.pods, g.stopped = map[types.UID][]member{}, g.pods[:0], nil

	instances := map[string]orchestrator.Instance{}
	for _, s := range g.services {
		if !slices.Contains(result.Namespaces, s.key.Namespace) {
			result.Namespaces = append(result.Namespaces, s.key.Namespace)
		}
		c.reporter.SetProblem(subject(s.key), s.problem)
		g.members[s.uid] = c.members(s, previous[s.uid])
		s.scaledToZero = s.scaledToZero && !hasRunning(g.members[s.uid])
		for _, m := range g.members[s.uid] {
			if m.pod != "" && !slices.Contains(c.groupsOf[m.pod], g) {
				c.groupsOf[m.pod] = append(c.groupsOf[m.pod], g)
				g.pods = append(g.pods, m.pod)
			}
			if in, ok := c.instance(s, m); ok {
				// An endpoint is listed twice while it moves between slices.
				if other, duplicate := instances[in.Key]; duplicate {
					in.Ready, in.Terminating = in.Ready || other.Ready, in.Terminating || other.Terminating
				}
				instances[in.Key] = in
			}
		}
	}
	result.ScaledToZero = !slices.ContainsFunc(g.services, func(s *service) bool { return !s.scaledToZero })
	result.Instances = slices.AppendSeq(make([]orchestrator.Instance, 0, len(instances)), maps.Values(instances))
	slices.SortFunc(result.Instances, func(a, b orchestrator.Instance) int { return strings.Compare(a.Key, b.Key) })
	return result, true
}

// members merges the slices of s. It keeps a previous member that no slice lists while s still selects
// its pod, because the slice was deleted or the pod is moving to another.
func (c *cluster) members(s *service, previous []member) []member {
	all := c.slicesOf[s.key]
	// A pod has an address in each family of a dual-stack Service. Only the primary one is used.
	anyFamily := len(s.selector) == 0 && !slices.ContainsFunc(all, func(sl *slice) bool { return sl.family == s.family })
	members := make([]member, 0, len(previous))
	listed := make(map[types.UID]bool, len(previous))
	for _, sl := range all {
		i := slices.IndexFunc(sl.ports, func(p slicePort) bool { return p.name == s.port })
		if i < 0 || sl.family != s.family && !anyFamily {
			continue
		}
		protocol := orchestrator.ProtocolOf(cmp.Or(s.appProtocols[s.port], sl.ports[i].appProtocol), s.port)
		for _, e := range sl.endpoints {
			members = append(members, member{e, sl.ports[i].number, protocol})
			listed[e.pod] = true
		}
	}
	if s.problem != nil && len(members) == 0 && len(s.selector) == 0 {
		return previous // the selected port no longer exists
	}
	for _, m := range previous {
		if p := c.pods[m.pod]; p != nil && !listed[m.pod] && s.selects(p) {
			m.ready = true // only the pod's own readiness is current
			members = append(members, m)
		}
	}
	return members
}

// instance returns false if the member's pod is gone or has not been received yet.
func (c *cluster) instance(s *service, m member) (orchestrator.Instance, bool) {
	in := orchestrator.Instance{
		Namespace: s.key.Namespace, Address: netip.AddrPortFrom(m.ip, m.port).String(), Protocol: m.protocol,
		Zone: m.zone.Value(), Ready: m.ready, Terminating: m.terminating, FollowReadiness: s.followReadiness,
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
	// The pod changes before its slice does.
	in.Ready = in.Ready && (p.ready || s.publishUnready)
	in.Terminating = in.Terminating || p.terminating
	return in, true
}
