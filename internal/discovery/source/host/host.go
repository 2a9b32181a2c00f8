// Package host tells discovery which instances run on Fairlead hosts, with one list per host.
package host

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// maxHeartbeatAge is how long a host's report counts as current. Hosts send one heartbeat a second.
const maxHeartbeatAge = 3 * time.Second

// Lister lists hosts and the instances they report.
type Lister interface {
	// States returns every host seen since the leader started. The result must not be modified
	// afterwards. Returning the same Instances slice for an unchanged host saves comparing it.
	States() []fleet.HostState
	// Changed is closed at the next change of States.
	Changed() <-chan struct{}
}

// Source tells discovery which instances the hosts report.
type Source struct{ Hosts Lister }

func (Source) Name() registry.Source { return registry.Host }

func (Source) Traits() source.Traits { return source.Traits{Deployed: true} }

func (s Source) Run(ctx context.Context, sink source.Sink) {
	r := &reader{hosts: s.Hosts, sink: sink, reports: map[string]*report{}}
	changed := s.Hosts.Changed()
	sink.Start(r.refresh)
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			changed = s.Hosts.Changed()
			sink.Wake()
		}
	}
}

// reader passes hosts' instance lists to the sink. It caches them, so unchanged hosts cost little.
type reader struct {
	hosts Lister
	sink  source.Sink

	mu       sync.Mutex
	reports  map[string]*report // by host name
	listings []source.Listing   // reused buffer
}

// report caches one host's instances, as reported and as converted for the sink.
type report struct {
	zone      string
	raw       []fleet.Instance
	converted []source.Instance
	present   bool // seen in the current refresh
}

// refresh sends every host's current instances to the sink, and drops hosts that are gone.
func (r *reader) refresh(bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	states := r.hosts.States()
	r.listings = r.listings[:0]
	for i := range states {
		h := &states[i]
		c := r.reports[h.Name]
		if c == nil || c.zone != h.Zone || !sameInstances(c.raw, h.Instances) {
			c = &report{zone: h.Zone, converted: convert(h)}
			r.reports[h.Name] = c
		}
		c.raw, c.present = h.Instances, true
		r.listings = append(r.listings, source.Listing{
			Scope: h.Name, Instances: c.converted, Partial: !h.Reported,
			Serial: h.FullReports, Watching: h.Connected, Age: h.SinceLastSeen,
			ReadinessCurrent: h.Connected && h.SinceLastSeen <= maxHeartbeatAge,
			Explains:         func(x registry.Instance) bool { return omissionExpected(h, x) },
		})
	}
	r.sink.List(r.listings...)
	for name, c := range r.reports {
		if !c.present {
			delete(r.reports, name)
			r.sink.Forget(name)
		}
		c.present = false
	}
}

func sameInstances(a, b []fleet.Instance) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0] || reflect.DeepEqual(a, b))
}

func convert(h *fleet.HostState) []source.Instance {
	out := make([]source.Instance, len(h.Instances))
	for k, i := range h.Instances {
		out[k] = source.Instance{
			Instance: registry.Instance{
				ID: i.ID, Service: i.Service, Revision: i.Revision, Slot: i.Slot,
				Host: h.Name, Zone: h.Zone, Address: i.Address,
				Listening:   i.State == fleet.InstanceLive,
				Terminating: i.State == fleet.InstanceDraining,
				Gone:        i.State == fleet.InstanceExited,
			},
			RevisionUID: i.RevisionUID,
			Readiness:   source.Readiness{State: i.State, SelfReport: i.SelfReport, Detail: i.Detail},
		}
	}
	return out
}

// omissionExpected reports whether there is a known reason why host h no longer lists instance x: it
// reported the exit, shut down with nothing running, or runs another process in x's place.
func omissionExpected(h *fleet.HostState, x registry.Instance) bool {
	_, ended := slices.BinarySearch(h.RecentlyExited, x.ID)
	return ended || h.Left || slices.ContainsFunc(h.Instances, func(i fleet.Instance) bool {
		return x.Slot != "" && i.Slot == x.Slot && i.Service == x.Service &&
			i.State != fleet.InstanceExited
	})
}
