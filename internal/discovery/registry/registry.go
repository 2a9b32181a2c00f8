// Package registry holds which instances exist, by the word of the authorities
// that run them, and the facts of each that evidence does not change. Read
// [Registry] first.
//
// An instance's identity is one process's, and never used again. No single
// answer empties a service: a source that cannot be reached says nothing, and
// one that suddenly lists far less than before is held, instance by instance,
// until something else confirms it.
//
// It has no clock, no I/O and no goroutine.
package registry

import (
	"iter"
	"maps"
	"slices"
)

// Source is the authority that says that an instance exists.
type Source string

const (
	Host     Source = "host"     // our own hosts
	Lease    Source = "lease"    // registered by itself, and renewed
	External Source = "external" // declared by a person
)

// Instance is a row: what exists, where, and what of it never changes.
type Instance struct {
	ID       string `json:"id"`
	Handle   uint32 `json:"handle"` // its number in evidence; never used again within an incarnation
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
	// Expired means that it was not renewed in time.
	Expired bool `json:"expired,omitempty"`
	// Listening says that its authority sees it serve; Terminating that it
	// was asked to stop.
	Listening   bool `json:"listening,omitempty"`
	Terminating bool `json:"terminating,omitempty"`
	// EverReady is written once, when it first comes into rotation.
	EverReady bool `json:"everReady,omitempty"`
	// Gone says that its authority saw the process end.
	Gone bool `json:"gone,omitempty"`
	// Missing says that its authority no longer lists it, which is held until
	// something else confirms it. Listings are counted.
	Missing int `json:"missing,omitempty"`
}

// Registry holds all instances. It is indexed so that the cost of a query depends on the size of
// its result.
type Registry struct {
	rows     map[string]*Instance // by ID
	handles  map[uint32]*Instance
	gone     map[string]*Instance // instances with Gone set, by ID
	services index
	scopes   map[Source]index // by source, then by scope
	sources  map[Source]index // by source, then by service
	next     uint32
}

// New makes a registry whose first handle is the one after last.
func New(last uint32) *Registry {
	return &Registry{
		rows: map[string]*Instance{}, handles: map[uint32]*Instance{}, gone: map[string]*Instance{},
		services: index{}, scopes: map[Source]index{}, sources: map[Source]index{},
		next: last + 1,
	}
}

// Handle of an instance, and its service; 0 is nobody's. It is for who asks about
// thousands at once, of whom a whole row is not needed.
func (r *Registry) Handle(id string) (handle uint32, service string) {
	if x := r.rows[id]; x != nil {
		return x.Handle, x.Service
	}
	return 0, ""
}

// Get finds a row by the instance's identity.
func (r *Registry) Get(id string) (Instance, bool) {
	if x := r.rows[id]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// ByHandle finds a row by its number in evidence.
func (r *Registry) ByHandle(h uint32) (Instance, bool) {
	if x := r.handles[h]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// Of are a service's rows, by identity.
func (r *Registry) Of(service string) []Instance { return sortedCopy(r.services[service]) }

// InScope returns the instances of one scope of a source, sorted by ID.
func (r *Registry) InScope(source Source, scope string) []Instance {
	return sortedCopy(r.scopes[source][scope])
}

// All iterates over the instances, which must not be modified.
func (r *Registry) All() iter.Seq[*Instance] { return maps.Values(r.rows) }

// Gone returns the instances that have ended but are not removed yet, sorted by ID.
func (r *Registry) Gone() []Instance { return sortedCopy(r.gone) }

// Scopes iterates over the scopes of a source that have instances.
func (r *Registry) Scopes(source Source) iter.Seq[string] { return maps.Keys(r.scopes[source]) }

// Only reports whether a service has instances and all of them come from the source.
func (r *Registry) Only(service string, source Source) bool {
	n := len(r.sources[source][service])
	return n > 0 && n == len(r.services[service])
}

// ServicesFrom returns the names of the services with an instance from the source, sorted.
func (r *Registry) ServicesFrom(source Source) []string {
	return slices.Sorted(maps.Keys(r.sources[source]))
}

// Services names every service that has rows, sorted.
func (r *Registry) Services() []string { return slices.Sorted(maps.Keys(r.services)) }

// Next is the handle that the next new row is given.
func (r *Registry) Next() uint32 { return r.next }

// Len is the number of rows.
func (r *Registry) Len() int { return len(r.rows) }

// Put enters a row, or replaces one of the same identity. A row keeps its
// handle, and that it was ever ready; a row that never had a handle is given
// one. It reports whether anything changed.
func (r *Registry) Put(x Instance) (Instance, bool) {
	was := r.rows[x.ID]
	switch {
	case was != nil:
		x.Handle, x.EverReady = was.Handle, x.EverReady || was.EverReady
		if *was == x {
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
	r.rows[x.ID], r.handles[x.Handle] = &x, &x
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

// Remove forgets a row. Its identity and its handle are not used again.
func (r *Registry) Remove(id string) {
	x := r.rows[id]
	if x == nil {
		return
	}
	delete(r.rows, id)
	delete(r.handles, x.Handle)
	delete(r.gone, id)
	r.services.remove(x.Service, id)
	r.sources[x.Source].remove(x.Service, id)
	r.scopes[x.Source].remove(x.Scope, id)
}
