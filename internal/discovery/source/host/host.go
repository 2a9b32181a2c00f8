// Package host reports to discovery which instances run on Fairlead hosts, with one list per host.
package host

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// maxHeartbeatAge is how long a host's report counts as current. Hosts send one heartbeat a second.
const maxHeartbeatAge = 3 * time.Second

// Lister lists hosts and the instances they report.
type Lister interface {
	// ChangesSince returns the hosts that changed after version, which makes an exit cheap to find in a
	// large region. For version zero, it returns every host seen since the leader started. The result
	// must not be modified afterwards. For speed, an unchanged host should keep the same Instances slice.
	ChangesSince(version uint64) fleet.HostChanges
	// Changed is closed at the next change of a host.
	Changed() <-chan struct{}
}

// Source discovers the instances that run on Fairlead hosts, from the hosts' own reports.
type Source struct{ Hosts Lister }

func (Source) Name() registry.Source { return registry.Host }

// Traits declares that Fairlead itself starts and stops this source's instances.
func (Source) Traits() source.Traits { return source.Traits{Deployed: true} }

// Run reports each host's instances to discovery through sink, until ctx ends.
func (s Source) Run(ctx context.Context, sink source.Sink) {
	r := &forwarder{hosts: s.Hosts, sink: sink, reports: map[string]*cachedReport{}}
	changed := s.Hosts.Changed()
	sink.Start(r.sendListings)
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			changed = s.Hosts.Changed()
			sink.PublishExitsNow()
		}
	}
}

// forwarder sends hosts' instance lists to discovery. It caches them, so unchanged hosts cost little.
type forwarder struct {
	hosts Lister
	sink  source.Sink

	mu       sync.Mutex
	reports  map[string]*cachedReport // by host name
	listings []source.Listing         // reused buffer
	version  uint64                   // of the last HostChanges
}

// cachedReport caches one host's instances, as reported and as converted for discovery.
type cachedReport struct {
	zone      string
	raw       []fleet.Instance
	converted []source.Instance
	present   bool // the host appeared in the current call to sendListings
}

// sendListings sends hosts' instance lists to discovery, and drops hosts that are gone.
func (f *forwarder) sendListings(isTick bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if isTick { // a tick needs every host's heartbeat
		f.version = 0
	}
	changes := f.hosts.ChangesSince(f.version)
	f.version, f.listings = changes.Version, f.listings[:0]
	for i := range changes.Hosts {
		h := &changes.Hosts[i]
		c := f.reports[h.Name]
		if c == nil || c.zone != h.Zone || !equalInstances(c.raw, h.Instances) {
			c = &cachedReport{zone: h.Zone, converted: instancesOnHost(h)}
			f.reports[h.Name] = c
		}
		c.raw, c.present = h.Instances, changes.Complete
		f.listings = append(f.listings, source.Listing{
			Scope: h.Name, Instances: c.converted, Partial: !h.Reported,
			Serial: h.FullReports, Watching: h.Connected, Age: h.SinceLastSeen,
			ReadinessCurrent: h.Connected && h.SinceLastSeen <= maxHeartbeatAge,
			ExitExpected:     func(x registry.Instance) bool { return exitExpected(h, x) },
		})
	}
	f.sink.SetListings(f.listings...)
	if !changes.Complete {
		return
	}
	for name, c := range f.reports {
		if !c.present {
			delete(f.reports, name)
			f.sink.Forget(name)
		}
		c.present = false
	}
}

func equalInstances(a, b []fleet.Instance) bool {
	if len(a) != len(b) || len(a) == 0 || &a[0] == &b[0] {
		return len(a) == len(b)
	}
	for i := range a {
		if a[i].ID != b[i].ID || a[i].Serial != b[i].Serial || a[i].Serial == 0 && !reflect.DeepEqual(&a[i], &b[i]) {
			return false
		}
	}
	return true
}

// instancesOnHost omits running instances that have no address, such as a pool's. Discovery ignores the
// exit of an instance that it does not know.
func instancesOnHost(h *fleet.HostState) []source.Instance {
	out := make([]source.Instance, 0, len(h.Instances))
	for k := range h.Instances {
		i := &h.Instances[k]
		if i.Address == "" && i.State != fleet.InstanceExited {
			continue
		}
		out = append(out, source.Instance{
			Instance: registry.Instance{
				ID: i.ID, Service: i.Service, Revision: i.Revision, Slot: i.Slot,
				Host: h.Name, Zone: h.Zone, Address: i.Address, MTLS: i.MTLS,
				Listening:   i.State == fleet.InstanceLive,
				Terminating: i.State == fleet.InstanceDraining,
				Gone:        !i.State.HasProcess(),
			},
			RevisionUID: i.RevisionUID,
			Readiness:   source.Readiness{State: i.State, SelfReport: i.SelfReport, Detail: i.Detail},
		})
	}
	return out
}

// exitExpected reports whether there is a known reason why the host no longer lists inst: the process
// exited, the host shut down, or another process has taken its slot.
func exitExpected(h *fleet.HostState, inst registry.Instance) bool {
	_, ended := slices.BinarySearch(h.RecentlyExited, inst.ID)
	return ended || h.Left || slices.ContainsFunc(h.Instances, func(i fleet.Instance) bool {
		return inst.Slot != "" && i.Slot == inst.Slot && i.Service == inst.Service &&
			i.State != fleet.InstanceExited
	})
}
