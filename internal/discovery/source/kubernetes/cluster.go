package kubernetes

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// cluster turns a cluster's objects into reports. It is not safe for concurrent use.
type cluster struct {
	reporter     orchestrator.Reporter
	nameTemplate string
	domain       string // empty means defaultClusterDomain
	selections   orchestrator.Selections

	services map[types.NamespacedName]*service
	awaited  map[types.NamespacedName]*service // those of services that are deleted; see replacementWait
	slices   map[types.NamespacedName]*slice
	pods     map[types.UID]*pod // nil before the first listing

	deployments        map[types.NamespacedName]*deployment
	changedDeployments map[types.NamespacedName]bool // since the last report

	slicesOf   map[types.NamespacedName][]*slice // by Service
	annotated  map[string][]*service             // by Fairlead service, oldest first
	selectedBy map[types.NamespacedName][]string // the Fairlead services whose sources name a Service
	groupsOf   map[types.UID][]*group            // by pod
	groups     map[string]*group                 // by Fairlead service
	dirty      map[string]bool                   // by Fairlead service
	listed     map[types.NamespacedName]bool     // the Services seen while a listing is applied; otherwise nil
	// inherited has the registered instances by service, while the first listing is applied.
	inherited map[string][]orchestrator.Instance
}

// group holds what was last reported for a Fairlead service.
type group struct {
	name    string
	feeds   []*feed
	pods    []types.UID
	stopped []string // pods deleted since the last report
}

func newCluster(r orchestrator.Reporter) *cluster {
	return &cluster{
		reporter: r, services: map[types.NamespacedName]*service{}, annotated: map[string][]*service{},
		groupsOf: map[types.UID][]*group{}, groups: map[string]*group{}, dirty: map[string]bool{},
		awaited: map[types.NamespacedName]*service{}, deployments: map[types.NamespacedName]*deployment{},
		changedDeployments: map[types.NamespacedName]bool{},
	}
}

// setSelections replaces what the services select, and reports the effects.
func (c *cluster) setSelections(next orchestrator.Selections) {
	old := c.selections
	c.selections, c.selectedBy = next, map[types.NamespacedName][]string{}
	for name, selection := range next {
		for _, x := range selection.Sources {
			if x.Service != "" {
				c.selectedBy[keyOf(x)] = append(c.selectedBy[keyOf(x)], name)
			}
		}
	}
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(old)), maps.Keys(next)) {
		if !reflect.DeepEqual(old.Of(name), next.Of(name)) {
			c.dirty[name] = true
			for _, x := range slices.Concat(old[name].Sources, next[name].Sources) {
				c.markDirty(keyOf(x)) // its annotation may begin or cease to collide
			}
		}
	}
	if c.pods != nil {
		c.flush()
	}
}

func keyOf(x policy.Source) types.NamespacedName {
	return types.NamespacedName{Namespace: x.Namespace, Name: x.Service}
}

// replace applies and reports a complete listing.
func (c *cluster) replace(listing []change) {
	first := c.pods == nil
	c.slices, c.slicesOf, c.pods = map[types.NamespacedName]*slice{}, map[types.NamespacedName][]*slice{}, map[types.UID]*pod{}
	c.listed = map[types.NamespacedName]bool{}
	c.forgetDeploymentPods()
	for _, apply := range listing {
		apply(c)
	}
	c.settleDeployments()
	for key := range c.services {
		if !c.listed[key] && c.awaited[key] == nil { // any service can cause a listing, so it must not end the wait
			c.watchService(key, nil)
		}
	}
	c.listed = nil
	if first {
		c.resume(c.reporter.Registered())
	}
	for name := range c.groups {
		c.dirty[name] = true
	}
	all := make(map[string]orchestrator.Service, len(c.dirty))
	for name := range c.dirty {
		if s, exists := c.build(name); exists {
			all[name] = s
		}
	}
	clear(c.dirty)
	c.inherited = nil
	c.reporter.Replace(all)
}

// resume recovers an earlier leader's decisions from the instances that it registered: here the last valid
// names of Services whose annotations are invalid and the Services that it awaited, and in [cluster.inherit] the rest.
func (c *cluster) resume(registered map[string][]orchestrator.Instance) {
	c.inherited = registered
	names := map[location]string{}
	for name, instances := range registered {
		for _, in := range instances {
			if slices.ContainsFunc(c.selections.Of(name).Sources, func(x policy.Source) bool { return x.Service == "" }) {
				names[location{namespaceOf(in), in.Address}] = name
			}
		}
	}
	for key, s := range c.services {
		if s.annotated && s.name == "" {
			if s.name, _ = c.locate(key, names); s.name != "" {
				c.indexAnnotated(s)
			}
		}
	}
	for name, instances := range registered {
		for _, in := range instances {
			c.awaitProvider(name, in)
		}
	}
}

// awaitProvider begins replacementWait for the annotated Service that provided a registered instance, unless
// the instance's namespace still has one.
func (c *cluster) awaitProvider(name string, in orchestrator.Instance) {
	key := unknownKey(name, namespaceOf(in))
	annotated := slices.ContainsFunc(c.selections.Of(name).Sources, func(x policy.Source) bool { return x.Name == in.Group && x.Service == "" })
	if annotated && !slices.ContainsFunc(c.annotated[name], func(s *service) bool { return s.key.Namespace == key.Namespace }) {
		s := &service{key: key, name: name, deleted: time.Now()}
		c.services[key], c.awaited[key] = s, s
		c.indexAnnotated(s)
	}
}

// unknownKey stands in for the key of a Service that was annotated with a name, and deleted before the first listing.
func unknownKey(name, namespace string) types.NamespacedName {
	return types.NamespacedName{Namespace: namespace, Name: "(annotated as " + name + ")"}
}

type location struct{ namespace, address string }

// locate returns the value of some endpoint of a Service, and the name of that endpoint's port.
func (c *cluster) locate(key types.NamespacedName, values map[location]string) (value, port string) {
	for _, sl := range c.slicesOf[key] {
		for _, e := range sl.endpoints {
			for _, p := range sl.ports {
				if value, ok := values[location{key.Namespace, netip.AddrPortFrom(e.ip, p.number).String()}]; ok {
					return value, p.name
				}
			}
		}
	}
	return "", noPort
}

func namespaceOf(in orchestrator.Instance) string {
	namespace, _, _ := strings.Cut(in.Name, "/")
	return namespace
}

// flush reports the services that changes have affected.
func (c *cluster) flush() {
	c.settleDeployments()
	for name := range c.dirty {
		existed := c.groups[name] != nil
		if s, exists := c.build(name); exists {
			c.reporter.Update(name, s)
		} else if existed {
			c.reporter.Delete(name)
		}
	}
	clear(c.dirty)
}

// replacementWait is how long the pods of a deleted, annotated Service stay. Commands such as `kubectl replace
// --force` delete a Service just before they create it again.
const replacementWait = 10 * time.Second

// watchService is like setService, but keeps an annotated Service for replacementWait after its deletion.
func (c *cluster) watchService(key types.NamespacedName, s *service) {
	if old := c.services[key]; s == nil && old != nil && old.name != "" {
		old.deleted, c.awaited[key] = time.Now(), old
		c.markDirty(key)
		return
	}
	c.setService(key, s)
}

// expireDeleted removes and reports the deleted Services that were not replaced in time.
func (c *cluster) expireDeleted(now time.Time) {
	for key, s := range c.awaited {
		if now.Sub(s.deleted) >= replacementWait {
			c.setService(key, nil)
		}
	}
	c.flush()
}

// live returns a Service, or nil if it is missing or deleted.
func (c *cluster) live(key types.NamespacedName) *service {
	if c.awaited[key] != nil {
		return nil
	}
	return c.services[key]
}

func (c *cluster) setService(key types.NamespacedName, s *service) {
	old := cmp.Or(c.services[key], &service{})
	c.markDirty(key)
	delete(c.awaited, key)
	if c.annotated[old.name] = slices.DeleteFunc(c.annotated[old.name], func(other *service) bool { return other == old }); len(c.annotated[old.name]) == 0 {
		delete(c.annotated, old.name)
	}
	if old.annotated && (s == nil || !s.annotated) {
		c.reporter.SetProblem(subject(key), nil)
	}
	if s == nil {
		delete(c.services, key)
		return
	}
	if c.listed != nil {
		c.listed[key] = true
	}
	if s.problem != nil {
		s.followReadiness = old.followReadiness
	}
	s.scaledToZero = old.scaledToZero && old.selector == s.selector
	if c.services[key] = s; !s.annotated {
		return
	}
	var err error
	if s.name, err = expandName(c.nameTemplate, s.name, key.Namespace); err != nil {
		s.name = old.name // an invalid edit removes nothing
		s.problem = remote.Errorf(remote.Misconfigured, annotateCommand(key, serviceAnnotation+"=NAME"), "invalid annotation %s: %w", serviceAnnotation, err)
	}
	if c.reporter.SetProblem(subject(key), s.problem); s.name != "" {
		c.indexAnnotated(s)
	}
}

func (c *cluster) indexAnnotated(s *service) {
	c.annotated[s.name], c.dirty[s.name] = append(c.annotated[s.name], s), true
	slices.SortFunc(c.annotated[s.name], func(a, b *service) int {
		return cmp.Or(a.created.Compare(b.created), strings.Compare(a.key.String(), b.key.String()))
	})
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
		c.dirty[s.name] = true
	}
	for _, name := range c.selectedBy[key] {
		c.dirty[name] = true
	}
}

func (c *cluster) setPod(uid types.UID, p *pod) {
	old := c.pods[uid]
	if old == p || old != nil && p != nil && old.equal(p) {
		return
	}
	if c.trackDeployment(uid, old, p); p == nil {
		delete(c.pods, uid)
	} else {
		c.pods[uid] = p
	}
	for _, g := range c.groupsOf[uid] {
		c.dirty[g.name] = true
		if p == nil {
			g.stopped = append(g.stopped, string(uid))
		}
	}
}

// build returns a service's report. It does not exist if no Service is annotated with its name or selected.
func (c *cluster) build(name string) (result orchestrator.Service, exists bool) {
	g, selection := cmp.Or(c.groups[name], &group{name: name}), c.selections.Of(name)
	for _, uid := range g.pods {
		if c.groupsOf[uid] = slices.DeleteFunc(c.groupsOf[uid], func(other *group) bool { return other == g }); len(c.groupsOf[uid]) == 0 {
			delete(c.groupsOf, uid)
		}
	}
	result.Selection, result.Stopped = &selection, g.stopped
	result.Namespaces, result.Selected = c.namespacesOf(name)
	previous := g.feeds
	g.feeds, g.pods, g.stopped = nil, g.pods[:0], nil
	for _, x := range selection.Sources {
		for _, key := range c.servicesOf(name, x) {
			f, err := c.nextFeed(name, x, key, predecessor(previous, selection, x, key, unknownKey(name, key.Namespace)))
			if g.feeds = append(g.feeds, f); err != nil {
				result.Problems = append(result.Problems, orchestrator.SelectionProblem{Group: x.Name, Namespace: key.Namespace, Err: err})
			}
		}
	}
	if c.groups[name] = g; len(g.feeds)+len(result.Namespaces) == 0 {
		delete(c.groups, name)
		return result, false
	}
	type identity struct{ key, group string }
	instances := map[identity]orchestrator.Instance{}
	for _, f := range g.feeds {
		f.service.scaledToZero = f.service.scaledToZero && !hasRunning(f.members)
		for _, m := range f.members {
			if m.pod != "" && !slices.Contains(c.groupsOf[m.pod], g) {
				c.groupsOf[m.pod] = append(c.groupsOf[m.pod], g)
				g.pods = append(g.pods, m.pod)
			}
			if in, ok := c.instance(f, m); ok && c.matches(f, m) {
				// An endpoint is listed twice while it moves between slices.
				if other, duplicate := instances[identity{in.Key, in.Group}]; duplicate {
					in.Ready, in.Terminating = in.Ready || other.Ready, in.Terminating || other.Terminating
				}
				instances[identity{in.Key, in.Group}] = in
			}
		}
	}
	result.ScaledToZero = len(g.feeds) > 0 && !slices.ContainsFunc(g.feeds, func(f *feed) bool { return !f.service.scaledToZero })
	result.Instances = slices.AppendSeq(make([]orchestrator.Instance, 0, len(instances)), maps.Values(instances))
	slices.SortFunc(result.Instances, func(a, b orchestrator.Instance) int {
		return cmp.Or(strings.Compare(a.Key, b.Key), strings.Compare(a.Group, b.Group))
	})
	result.Templates = c.templatesOf(g.feeds)
	result.Unmatched = c.unmatched(g.feeds, result.Instances)
	return result, true
}

// namespacesOf returns the namespaces that have a Service annotated with a name, oldest first. Those in
// which sources name all such Services come last, and are also returned separately.
func (c *cluster) namespacesOf(name string) (all, selected []string) {
	for _, named := range []bool{false, true} {
		for _, s := range c.annotated[name] {
			if named == (len(c.selectedBy[s.key]) > 0) && !slices.Contains(all, s.key.Namespace) {
				if all = append(all, s.key.Namespace); named {
					selected = append(selected, s.key.Namespace)
				}
			}
		}
	}
	return all, selected
}

// servicesOf returns the Services that a source of the named service selects. One that it names may not exist.
func (c *cluster) servicesOf(name string, x policy.Source) (keys []types.NamespacedName) {
	if x.Service != "" {
		return []types.NamespacedName{keyOf(x)}
	}
	for _, s := range c.annotated[name] {
		// A deleted Service is not needed while another in its namespace provides the name.
		superseded := c.live(s.key) == nil && slices.ContainsFunc(c.annotated[name], func(other *service) bool {
			return other.key.Namespace == s.key.Namespace && c.live(other.key) != nil
		})
		if !superseded && (x.Namespace == "" || x.Namespace == s.key.Namespace) {
			keys = append(keys, s.key)
		}
	}
	return keys
}
