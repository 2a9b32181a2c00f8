// Package static is the source of endpoints that an operator declares, such as VMs or a third party's API.
// It reports one list of instances per service. An endpoint with a DNS name has one for each of its addresses.
package static

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// Source reports the static endpoints that services list. It is safe for concurrent use.
type Source struct {
	lookup Lookup

	mu sync.Mutex
	// prepared has the recent answers that Prepare received, so that a new name has addresses in the first view
	// that needs them.
	prepared map[string]answer
}

// New returns a Source that resolves names with lookup.
func New(lookup Lookup) *Source { return &Source{lookup: lookup, prepared: map[string]answer{}} }

func (*Source) Name() registry.Source { return registry.Static }

func (*Source) Traits() source.Traits { return source.Traits{Declared: true} }

// Run reports the declared endpoints to the sink whenever they or their names' addresses change, until ctx ends.
func (s *Source) Run(ctx context.Context, sink source.Sink) {
	t := &term{source: s, sink: sink, listed: map[string][]source.Instance{}, stale: map[string]bool{}}
	for _, x := range sink.Instances() {
		t.listed[x.Scope] = append(t.listed[x.Scope], source.Instance{Instance: x})
	}
	ticked := make(chan struct{}, 1)
	sink.Start(func() {
		t.tick()
		notify.Signal(ticked)
	})
	var lookups sync.WaitGroup
	defer lookups.Wait()
	slots := make(chan struct{}, maxConcurrentLookups)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticked:
		}
		for host, n := range t.claimDue() {
			lookups.Go(func() { t.record(n, s.lookup.resolve(ctx, slots, host)) })
		}
	}
}

// term is the state of the source during one leadership term.
type term struct {
	source *Source
	sink   source.Sink

	mu       sync.Mutex
	declared *source.Declarations
	names    map[string]*name             // the declared DNS names
	listed   map[string][]source.Instance // by service; at first, those of the previous leader
	stale    map[string]bool              // services whose listings may be out of date
	emptied  []string                     // services that lost their last instance in the previous tick
}

// name is a DNS name that is being followed.
type name struct {
	answer   // the addresses are those of the last lookup that had any
	services []string
	inFlight bool
}

func (t *term) tick() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, service := range t.emptied {
		t.sink.Forget(service)
	}
	if t.emptied = nil; t.declared != t.sink.Declarations() {
		t.adopt(t.sink.Declarations())
	}
	for service := range t.stale {
		if t.declared.Unreadable[service] {
			continue
		}
		listing := t.listing(service)
		if t.listed[service] = listing.Instances; len(listing.Instances) == 0 {
			delete(t.listed, service)
			t.emptied = append(t.emptied, service)
		}
		t.sink.SetListings(listing)
	}
	clear(t.stale)
}

// adopt starts to follow new declarations.
func (t *term) adopt(d *source.Declarations) {
	old := t.names
	t.declared, t.names = d, map[string]*name{}
	for service := range t.listed {
		t.stale[service] = true
	}
	for service, sources := range d.Sources {
		if sources.Has(policy.StaticSource) {
			t.stale[service] = true
		}
		for _, host := range namesIn(sources) {
			if t.names[host] == nil {
				n := old[host]
				if n == nil {
					n = &name{answer: t.source.preparedAnswer(host)}
				}
				t.names[host], n.services = n, nil
			}
			t.names[host].services = append(t.names[host].services, service)
		}
	}
}

// claimDue returns the names that must be looked up now.
func (t *term) claimDue() map[string]*name {
	t.mu.Lock()
	defer t.mu.Unlock()
	due := map[string]*name{}
	for host, n := range t.names {
		if !n.inFlight && time.Since(n.at) > lookupInterval-time.Second/2 { // this runs once a second
			due[host], n.inFlight = n, true
		}
	}
	return due
}

func (t *term) record(n *name, a answer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.err != nil {
		a.addresses = n.addresses
	}
	if a.err != nil || n.err != nil || !slices.Equal(a.addresses, n.addresses) {
		for _, service := range n.services {
			t.stale[service] = true
		}
	}
	n.answer, n.inFlight = a, false
}

// identity is what an instance of a DNS name keeps its ID by.
type identity struct {
	address, zone string
	metadata      view.EncodedMetadata
}

func identityOf(x registry.Instance) identity { return identity{x.Address, x.Zone, x.Metadata} }

// listing returns the instances of a service's static endpoints.
func (t *term) listing(service string) source.Listing {
	out := source.Listing{Scope: service, ExitExpected: func(registry.Instance) bool { return true }}
	previous := map[identity][]source.Instance{} // those that are not listed again yet
	for _, x := range t.listed[service] {
		previous[identityOf(x.Instance)] = append(previous[identityOf(x.Instance)], x)
	}
	sources, awaitsLookup := t.declared.Sources[service], false
	for _, s := range sources.List {
		// An address that the source has twice gets one share. If it is declared, that instance has it.
		taken := map[string]bool{}
		for _, e := range s.Endpoints {
			taken[spelling(e.Address)] = dnsName(e.Address) == ""
		}
		for _, e := range s.Endpoints {
			instances, pending := t.instancesOf(service, e)
			awaitsLookup = awaitsLookup || pending
			for _, x := range instances {
				if x.Metadata != "" && !isURL(x.Address) { // the names in URLs select virtual hosts
					if taken[spelling(x.Address)] {
						continue
					}
					taken[spelling(x.Address)] = true
				}
				if old := previous[identityOf(x)]; len(old) > 0 {
					previous[identityOf(x)] = old[1:]
					x.ID = cmp.Or(x.ID, old[0].ID)
				} else if x.ID == "" {
					x.ID = ulid.Make().String()
				}
				x.Service, x.Listening = service, true
				out.Instances = append(out.Instances, source.Instance{Instance: x.WithGroup(s.Name)})
			}
		}
	}
	if awaitsLookup { // the name may be the replacement of the removed endpoints
		out.Instances = slices.Concat(append(slices.Collect(maps.Values(previous)), out.Instances)...)
	}
	for _, host := range namesIn(sources) {
		if err := t.names[host].err; err != nil {
			out.Unresolved = append(out.Unresolved, err)
		}
	}
	return out
}

// instancesOf returns an endpoint's instances. Those of a DNS name have no IDs yet. pending is true if it has no
// addresses because its first lookup has not finished.
func (t *term) instancesOf(service string, e policy.Endpoint) (out []registry.Instance, pending bool) {
	host := dnsName(e.Address)
	if host == "" {
		return []registry.Instance{{ID: e.ID, Address: e.Address, Zone: e.Zone}}, false
	}
	n, metadata := t.names[host], view.Metadata{HostName: host}.Encode()
	addresses := n.addresses
	if len(addresses) == 0 { // an earlier leader may have resolved it
		for _, x := range t.listed[service] {
			if x.Metadata == metadata && !slices.Contains(addresses, hostOf(x.Address)) {
				addresses = append(addresses, hostOf(x.Address))
			}
		}
	}
	for _, ip := range addresses {
		out = append(out, registry.Instance{Address: view.WithHost(e.Address, ip), Zone: e.Zone, Metadata: metadata})
	}
	if len(out) == 0 { // clients may be able to resolve it
		return []registry.Instance{{Address: e.Address, Zone: e.Zone}}, n.at.IsZero()
	}
	return out, false
}
