// Package registry indexes the instances that sources report, independently of their health. It has
// no clock, I/O or goroutines.
//
// An instance ID identifies one process and is never reused. Instances stay registered while their
// source is unreachable. If many vanish unexpectedly, their removal waits for confirmation.
package registry

import (
	"cmp"
	"iter"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// Source names the system that reports an instance.
type Source string

const (
	Host   Source = "host"   // runs on a Fairlead host
	Lease  Source = "lease"  // self-registered with a renewable lease
	Static Source = "static" // declared by an operator
	// Orchestrator instances run on Kubernetes or AWS. Their Scope is "SOURCE/SERVICE".
	Orchestrator Source = "orchestrator"
)

// Instance is the identity, location and lifecycle state of a registered instance.
type Instance struct {
	ID        string `json:"id"`
	NumericID uint32 `json:"handle"` // compact ID used in health evidence; never reused within a store
	Service   string `json:"service"`
	Revision  string `json:"revision,omitempty"`
	// Group is the name of the entry in the service's sources that selects this instance. It is empty for a
	// deployed instance, and if the service has no such list. Set it with [Instance.WithGroup].
	Group string `json:"group,omitempty"`
	Name  string `json:"name,omitempty"` // the orchestrator's name for it, such as a pod's
	Slot  string `json:"slot,omitempty"`
	Host  string `json:"host,omitempty"`
	Zone  string `json:"zone,omitempty"`
	// Address is host:port, or a URL.
	Address string `json:"address"`
	Source  Source `json:"source"`
	// Metadata is published with the instance's endpoint.
	Metadata view.EncodedMetadata `json:"metadata,omitempty"`
	// Protocol is the one that its source declares, or empty.
	Protocol view.Protocol `json:"protocol,omitempty"`
	// FollowReadiness is true if its source declares that unready instances of the service are standbys.
	FollowReadiness bool `json:"followReadiness,omitempty"`
	// MTLS is true if the instance belongs to a deployed revision that serves mutual TLS.
	MTLS bool `json:"mtls,omitempty"`
	// Scope groups the instances of a source: by host, by lease owner or by static service.
	Scope string `json:"scope,omitempty"`
	// Expired means that its lease was not renewed in time.
	Expired bool `json:"expired,omitempty"`
	// Ephemeral means that Address passes to other workloads when the instance stops.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Distrusted means that an ephemeral address refused connections while its source could not be read.
	// Only the source can tell whether it still belongs to the instance.
	Distrusted bool `json:"distrusted,omitempty"`
	// Listening is true if the source reports that the instance is serving, and Terminating if it was
	// asked to stop.
	Listening   bool `json:"listening,omitempty"`
	Terminating bool `json:"terminating,omitempty"`
	// EverReady is set permanently when the instance first enters rotation.
	EverReady bool `json:"everReady,omitempty"`
	// Gone is true if the process has exited or its removal is confirmed.
	Gone bool `json:"gone,omitempty"`
	// MissedListings counts the consecutive instance lists from its source that omitted the instance.
	MissedListings int `json:"missing,omitempty"`
}

// Unlisted is the group of an instance that none of its service's sources selects. It gets no traffic.
const Unlisted = "_"

// WithGroup returns x in another group, or in none. Its revision becomes GROUP or GROUP/REVISION, so that
// views can tell the groups apart.
func (x Instance) WithGroup(group string) Instance {
	if group == x.Group {
		return x
	}
	if x.Group != "" {
		_, x.Revision, _ = strings.Cut(x.Revision, "/")
	}
	if x.Group = group; group != "" && x.Revision != "" {
		x.Revision = group + "/" + x.Revision
	} else if group != "" {
		x.Revision = group
	}
	return x
}

// GroupOf returns the group of an instance that has one, given its revision.
func GroupOf(revision string) string {
	group, _, _ := strings.Cut(revision, "/")
	return group
}

// StableName identifies the instance within its service by something that a restart does not change:
// its slot, its orchestrator's name for it, or its host and port.
func (x Instance) StableName() string {
	if x.Source == Orchestrator && x.Name != "" {
		source, _, _ := strings.Cut(x.Scope, "/")
		return source + "/" + x.Name
	}
	if x.Slot != "" {
		return x.Slot
	}
	return HostPort(x.Address)
}

// DNSName returns the NAME:PORT that resolved to the instance's address, or "".
func (x Instance) DNSName() string {
	if x.Source != Static || x.Metadata == "" {
		return ""
	}
	return HostPort(view.Endpoint{Address: x.Address, Metadata: x.Metadata}.Origin())
}

// HostPort returns the same HOST:PORT for every spelling of an address or URL.
func HostPort(address string) string {
	text := address
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil {
		return address
	}
	port := cmp.Or(strings.TrimLeft(u.Port(), "0"), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	if port == "" {
		return address
	}
	host := strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.Unmap().String()
	}
	return net.JoinHostPort(host, port)
}

// ServesMTLS reports whether the instance serves mutual TLS, given the setting in its service's policy.
// That does not apply to deployed instances.
func (x Instance) ServesMTLS(policy bool) bool { return x.MTLS || policy && x.Source != Host }

// Registry holds all instances, indexed so that a query's cost depends on the size of its result.
type Registry struct {
	byID          map[string]*Instance
	byNumericID   map[uint32]*Instance
	gone          map[string]*Instance // instances with Gone set, by ID
	byService     index
	byScope       map[Source]index // by source, then by Instance.Scope (such as a host name)
	bySource      map[Source]index // by source, then by service
	nextNumericID uint32           // for the next new instance
}

// New returns an empty Registry that assigns numeric instance IDs starting at lastNumericID+1.
func New(lastNumericID uint32) *Registry {
	return &Registry{
		byID: map[string]*Instance{}, byNumericID: map[uint32]*Instance{}, gone: map[string]*Instance{},
		byService: index{}, byScope: map[Source]index{}, bySource: map[Source]index{},
		nextNumericID: lastNumericID + 1,
	}
}

// NumericID returns an instance's numeric ID (0 if unknown) and service. It is cheaper than Get.
func (r *Registry) NumericID(id string) (numericID uint32, service string) {
	if x := r.byID[id]; x != nil {
		return x.NumericID, x.Service
	}
	return 0, ""
}

// Peek is like Get, but does not copy the instance. The result is nil if the instance is unknown. It is
// read-only, and valid until the Registry is next changed.
func (r *Registry) Peek(id string) *Instance { return r.byID[id] }

// Get returns the instance with the given ID.
func (r *Registry) Get(id string) (Instance, bool) {
	if x := r.byID[id]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// ByNumericID returns the instance with the given numeric ID.
func (r *Registry) ByNumericID(numericID uint32) (Instance, bool) {
	if x := r.byNumericID[numericID]; x != nil {
		return *x, true
	}
	return Instance{}, false
}

// ByService returns a service's instances, sorted by ID.
func (r *Registry) ByService(service string) []Instance { return sortedCopy(r.byService[service]) }

// InService iterates over a service's instances, which must not be modified.
func (r *Registry) InService(service string) iter.Seq[*Instance] {
	return maps.Values(r.byService[service])
}

// CountInService returns the number of a service's instances.
func (r *Registry) CountInService(service string) int { return len(r.byService[service]) }

// InScope returns a source's instances with the given Scope, such as a host name, sorted by ID.
func (r *Registry) InScope(source Source, scope string) []Instance {
	return sortedCopy(r.byScope[source][scope])
}

// CountInScope returns the number of instances that InScope would return.
func (r *Registry) CountInScope(source Source, scope string) int {
	return len(r.byScope[source][scope])
}

// All iterates over the instances, which must not be modified.
func (r *Registry) All() iter.Seq[*Instance] { return maps.Values(r.byID) }

// Gone returns the instances that have exited but are not removed yet, sorted by ID.
func (r *Registry) Gone() []Instance { return sortedCopy(r.gone) }

// Scopes iterates over the distinct Scope values, such as host names, of a source's instances.
func (r *Registry) Scopes(source Source) iter.Seq[string] { return maps.Keys(r.byScope[source]) }

// Revisions iterates over the distinct revisions of a service's instances from the source.
func (r *Registry) Revisions(service string, source Source) iter.Seq[string] {
	revisions := map[string]bool{}
	for _, x := range r.bySource[source][service] {
		revisions[x.Revision] = true
	}
	return maps.Keys(revisions)
}

// NextNumericID returns the numeric ID that the next new instance will get.
func (r *Registry) NextNumericID() uint32 { return r.nextNumericID }

// Len returns the number of instances.
func (r *Registry) Len() int { return len(r.byID) }

// Put adds or replaces an instance. A new instance gets a numeric ID if it has none. An existing
// instance keeps its numeric ID and its EverReady flag.
func (r *Registry) Put(x Instance) (stored Instance, changed bool) {
	old := r.byID[x.ID]
	switch {
	case old != nil:
		x.NumericID, x.EverReady = old.NumericID, x.EverReady || old.EverReady
		if *old == x {
			return x, false
		}
		r.Remove(x.ID)
	case x.NumericID == 0:
		x.NumericID, r.nextNumericID = r.nextNumericID, r.nextNumericID+1
	default:
		r.nextNumericID = max(r.nextNumericID, x.NumericID+1)
	}
	r.insert(x)
	return x, true
}

func (r *Registry) insert(x Instance) {
	for sibling := range r.InService(x.Service) { // shared strings save memory, and compare without a cache miss
		if x.Service = sibling.Service; x.Revision == sibling.Revision {
			x.Revision = sibling.Revision
		}
		break
	}
	r.byID[x.ID], r.byNumericID[x.NumericID] = &x, &x
	r.byService.add(x.Service, &x)
	if r.bySource[x.Source] == nil {
		r.bySource[x.Source], r.byScope[x.Source] = index{}, index{}
	}
	r.bySource[x.Source].add(x.Service, &x)
	r.byScope[x.Source].add(x.Scope, &x)
	if x.Gone {
		r.gone[x.ID] = &x
	}
}

// Remove deletes an instance. Its numeric ID is not reused.
func (r *Registry) Remove(id string) {
	x := r.byID[id]
	if x == nil {
		return
	}
	delete(r.byID, id)
	delete(r.byNumericID, x.NumericID)
	delete(r.gone, id)
	r.byService.remove(x.Service, id)
	r.bySource[x.Source].remove(x.Service, id)
	r.byScope[x.Source].remove(x.Scope, id)
}

// index groups instances by a key, and then by ID. It holds no empty groups.
type index map[string]map[string]*Instance

func (ix index) add(key string, x *Instance) {
	if ix[key] == nil {
		ix[key] = map[string]*Instance{}
	}
	ix[key][x.ID] = x
}

func (ix index) remove(key, id string) {
	delete(ix[key], id)
	if len(ix[key]) == 0 {
		delete(ix, key)
	}
}

// sortedCopy returns copies of the instances, sorted by ID.
func sortedCopy(group map[string]*Instance) []Instance {
	out := make([]Instance, 0, len(group))
	for _, id := range slices.Sorted(maps.Keys(group)) {
		out = append(out, *group[id])
	}
	return out
}
