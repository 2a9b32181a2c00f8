// Package registry indexes the instances that sources report, independently of their health. It has
// no clock, I/O or goroutines.
//
// An instance ID identifies one process and is never reused. No single listing can empty a service:
// an unreachable source changes nothing, and unexplained mass removals wait for confirmation.
package registry

import (
	"iter"
	"maps"
	"slices"
)

// Source names the system that reports an instance.
type Source string

const (
	Host   Source = "host"   // runs on a Fairlead host
	Lease  Source = "lease"  // self-registered with a renewable lease
	Static Source = "static" // declared by an operator
)

// Instance is the identity, location and lifecycle state of a registered instance.
type Instance struct {
	ID       string `json:"id"`
	Handle   uint32 `json:"handle"` // numeric ID used in health evidence; never reused within a store
	Service  string `json:"service"`
	Revision string `json:"revision,omitempty"`
	Slot     string `json:"slot,omitempty"`
	Host     string `json:"host,omitempty"`
	Zone     string `json:"zone,omitempty"`
	// Address is host:port, or a URL.
	Address string `json:"address"`
	Source  Source `json:"source"`
	// Scope is the part of its source that reports it, such as a host or a registering identity.
	Scope string `json:"scope,omitempty"`
	// Expired means that its lease was not renewed in time.
	Expired bool `json:"expired,omitempty"`
	// Listening is true if the source reports that the instance is serving, and Terminating if it was
	// asked to stop.
	Listening   bool `json:"listening,omitempty"`
	Terminating bool `json:"terminating,omitempty"`
	// EverReady is set permanently when the instance first enters rotation.
	EverReady bool `json:"everReady,omitempty"`
	// Gone is true if the process has exited or its removal is confirmed.
	Gone bool `json:"gone,omitempty"`
	// Missing counts the listings that omitted the instance while its removal awaits confirmation.
	Missing int `json:"missing,omitempty"`
}

// Registry holds all instances. It is indexed so that the cost of a query depends on the size of
// its result.
type Registry struct {
	instances map[string]*Instance // by ID
	handles   map[uint32]*Instance
	gone      map[string]*Instance // instances with Gone set, by ID
	services  index
	scopes    map[Source]index // by source, then by scope
	sources   map[Source]index // by source, then by service
	next      uint32
}

// New returns an empty Registry that assigns numeric instance IDs starting at last+1.
func New(last uint32) *Registry {
	return &Registry{
		instances: map[string]*Instance{}, handles: map[uint32]*Instance{}, gone: map[string]*Instance{},
		services: index{}, scopes: map[Source]index{}, sources: map[Source]index{},
		next: last + 1,
	}
}

// Handle returns an instance's numeric ID (0 if unknown) and service. It is cheaper than Get.
func (r *Registry) Handle(id string) (handle uint32, service string) {
	if x := r.instances[id]; x != nil {
		return x.Handle, x.Service
	}
	return 0, ""
}

// Get returns the instance with the given ID.
func (r *Registry) Get(id string) (Instance, bool) {
	if x := r.instances[id]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// ByHandle returns the instance with the given numeric ID (handle).
func (r *Registry) ByHandle(h uint32) (Instance, bool) {
	if x := r.handles[h]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// ByService returns a service's instances, sorted by ID.
func (r *Registry) ByService(service string) []Instance { return sortedCopy(r.services[service]) }

// InScope returns the instances reported by one part of a source, such as one host, sorted by ID.
func (r *Registry) InScope(source Source, scope string) []Instance {
	return sortedCopy(r.scopes[source][scope])
}

// All iterates over the instances, which must not be modified.
func (r *Registry) All() iter.Seq[*Instance] { return maps.Values(r.instances) }

// Gone returns the instances that have exited but are not removed yet, sorted by ID.
func (r *Registry) Gone() []Instance { return sortedCopy(r.gone) }

// Scopes iterates over the parts of a source, such as individual hosts, that have instances.
func (r *Registry) Scopes(source Source) iter.Seq[string] { return maps.Keys(r.scopes[source]) }

// AllFromSource reports whether a service has instances and all of them come from the source.
func (r *Registry) AllFromSource(service string, source Source) bool {
	n := len(r.sources[source][service])
	return n > 0 && n == len(r.services[service])
}

// ServicesFrom returns the names of the services with an instance from the source, sorted.
func (r *Registry) ServicesFrom(source Source) []string {
	return slices.Sorted(maps.Keys(r.sources[source]))
}

// Next returns the numeric ID (handle) that the next new instance will get.
func (r *Registry) Next() uint32 { return r.next }

// Len returns the number of instances.
func (r *Registry) Len() int { return len(r.instances) }

// Put adds or replaces an instance, and returns the stored value and whether it changed. An existing
// instance keeps its numeric ID (Handle) and EverReady. A new one gets a Handle if it has none.
func (r *Registry) Put(x Instance) (Instance, bool) {
	old := r.instances[x.ID]
	switch {
	case old != nil:
		x.Handle, x.EverReady = old.Handle, x.EverReady || old.EverReady
		if *old == x {
			return x, false
		}
		r.Remove(x.ID)
	case x.Handle == 0:
		x.Handle, r.next = r.next, r.next+1
	default:
		r.next = max(r.next, x.Handle+1)
	}
	r.insert(x)
	return x, true
}

func (r *Registry) insert(x Instance) {
	r.instances[x.ID], r.handles[x.Handle] = &x, &x
	r.services.add(x.Service, &x)
	if r.sources[x.Source] == nil {
		r.sources[x.Source], r.scopes[x.Source] = index{}, index{}
	}
	r.sources[x.Source].add(x.Service, &x)
	r.scopes[x.Source].add(x.Scope, &x)
	if x.Gone {
		r.gone[x.ID] = &x
	}
}

// Remove deletes an instance. Its numeric ID is not reused.
func (r *Registry) Remove(id string) {
	x := r.instances[id]
	if x == nil {
		return
	}
	delete(r.instances, id)
	delete(r.handles, x.Handle)
	delete(r.gone, id)
	r.services.remove(x.Service, id)
	r.sources[x.Source].remove(x.Service, id)
	r.scopes[x.Source].remove(x.Scope, id)
}
