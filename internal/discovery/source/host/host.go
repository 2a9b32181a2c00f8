// Package host reports to discovery which instances run on Fairlead hosts, with one list per host.
package host

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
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

// minInterval lets the changes of many hosts be passed on together.
const minInterval = 5 * time.Millisecond

// Run reports each host's instances to discovery through sink, until ctx ends.
func (s Source) Run(ctx context.Context, sink source.Sink) {
	f := &forwarder{hosts: s.Hosts, sink: sink, reports: map[string]*report{}}
	changed := s.Hosts.Changed()
	f.sendListings(true)
	sink.Start(func() { f.sendListings(true) }) // a tick needs every host's heartbeat
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		changed = s.Hosts.Changed()
		f.sendListings(false)
		retry.Sleep(ctx, minInterval)
	}
}

// forwarder sends the changes in hosts' instances to discovery.
type forwarder struct {
	hosts Lister
	sink  source.Sink

	mu       sync.Mutex
	reports  map[string]*report // by host name
	listings []source.Listing   // reused buffer
	version  uint64             // of the last HostChanges
}

// report is what was last sent about a host.
type report struct {
	zone      string
	instances []*fleet.Instance // shared with the Lister
	present   bool              // the host appeared in the current call to sendListings
}

// sendListings sends the listings of all hosts or of those that have changed, and drops hosts that are gone.
func (f *forwarder) sendListings(all bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if all {
		f.version = 0
	}
	changes := f.hosts.ChangesSince(f.version)
	f.version, f.listings = changes.Version, f.listings[:0]
	for i := range changes.Hosts {
		h := &changes.Hosts[i]
		last := f.reports[h.Name]
		if last == nil {
			last = &report{}
			f.reports[h.Name] = last
		}
		before, after := fleet.TrimCommon(last.instances, h.Instances)
		changed, omitted := source.Diff(before, after, func(i **fleet.Instance) string { return (*i).ID }, equalInstances)
		if last.zone != h.Zone {
			changed = h.Instances
		}
		*last = report{h.Zone, h.Instances, changes.Complete}
		f.listings = append(f.listings, source.Listing{
			Scope: h.Name, Partial: !h.Reported, Serial: h.FullReports, Watching: h.Connected, Age: h.SinceLastSeen,
			ReadinessCurrent: h.Connected && h.SinceLastSeen <= maxHeartbeatAge,
			ExitExpected:     func(x registry.Instance) bool { return exitExpected(h, x) },
			Delta: &source.Delta{
				Changed: convert(h, changed), Omitted: convert(h, omitted),
				All: func() []source.Instance { return convert(h, h.Instances) },
			},
		})
	}
	f.sink.SetListings(f.listings...)
	if clear(f.listings); !changes.Complete {
		return
	}
	for name, r := range f.reports {
		if !r.present {
			delete(f.reports, name)
			f.sink.Forget(name)
		}
		r.present = false
	}
}

func equalInstances(a, b **fleet.Instance) bool { return fleet.SameReport(*a, *b) }

// convert omits running instances that have no address, such as a pool's. Discovery ignores the
// exit of an instance that it does not know.
func convert(h *fleet.HostState, instances []*fleet.Instance) []source.Instance {
	out := make([]source.Instance, 0, len(instances))
	for _, i := range instances {
		if i.Address == "" && i.State != fleet.InstanceExited {
			continue
		}
		out = append(out, source.Instance{
			Instance: registry.Instance{
				ID: i.ID, Service: i.Service, Revision: i.Revision, RevisionUID: i.RevisionUID, Slot: i.Slot,
				Host: h.Name, Zone: cmp.Or(i.Zone, h.Zone), Address: i.Address, MTLS: i.MTLS, Metadata: metadata(i),
				Listening:   i.State == fleet.InstanceLive,
				Terminating: i.State == fleet.InstanceDraining,
				Gone:        !i.State.HasProcess(),
				Unannounced: h.LastAnnounced != "" && i.ID > h.LastAnnounced,
			},
			Readiness: source.Readiness{State: i.State, SelfReport: i.SelfReport, Detail: i.Detail},
		})
	}
	return out
}

func metadata(i *fleet.Instance) view.EncodedMetadata {
	if i.TunnelPort == 0 {
		return "" // without allocating
	}
	return view.Metadata{Tunnel: i.TunnelPort}.Encode()
}

// exitExpected reports whether there is a known reason why the host no longer lists inst: the process
// exited, the host shut down, or another process has taken its slot.
func exitExpected(h *fleet.HostState, inst registry.Instance) bool {
	_, ended := slices.BinarySearch(h.RecentlyExited, inst.ID)
	return ended || h.Left || slices.ContainsFunc(h.Instances, func(i *fleet.Instance) bool {
		return inst.Slot != "" && i.Slot == inst.Slot && i.Service == inst.Service &&
			i.State != fleet.InstanceExited
	})
}
