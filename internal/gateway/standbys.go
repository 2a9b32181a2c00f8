package gateway

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// switchoverGrace is how long hosts still decide after an outage. A new leader starts from the stored verdicts.
const switchoverGrace = 10 * time.Second

// standbyService is a deployed service whose view has standbys. While the control plane cannot publish a
// switchover, the gateway makes it in its own copy of the view. requestRouter.mu guards it.
type standbyService struct {
	published *view.Service
	until     time.Time       // hosts decide before this time
	serving   map[string]bool // by published ID; it lacks the endpoints that the gateway knows nothing about
	moved     []string        // the published IDs of those that serve at another address
}

func isStandby(e view.Endpoint) bool { return e.RemovalReason == view.RemovedAsStandby }

// trackStandbysLocked records a published view, and returns the one to route by.
func (rt *requestRouter) trackStandbysLocked(v *view.Service) *view.Service {
	if !v.Deployed || !slices.ContainsFunc(v.Endpoints, isStandby) {
		delete(rt.standbys, v.Name)
		return v
	}
	s := cmp.Or(rt.standbys[v.Name], &standbyService{})
	s.published, rt.standbys[v.Name] = v, s
	return rt.switchOverLocked(s)
}

// followHostsLocked brings a service's view up to date with what hosts report, if it has standbys.
func (rt *requestRouter) followHostsLocked(service string) {
	if s := rt.standbys[service]; s != nil {
		same := func(a, b view.Endpoint) bool { return a.ID == b.ID && a.Weight == b.Weight }
		if v := rt.switchOverLocked(s); !slices.EqualFunc(v.Endpoints, rt.views[service].Endpoints, same) {
			rt.setViewLocked(v)
		}
	}
}

// rank orders a revision's instances by their claim to its requests. Only those with the highest get any.
type rank int

const (
	notReady rank = iota
	// The hosts of these two are disconnected, so their readiness may be out of date.
	presumedStandby
	presumedPrimary
	// A standby replaces a primary but does not join one, because the control plane may know more than its host.
	readyStandby
	readyPrimary
)

// switchOverLocked updates s, and returns its view with the roles that hosts report, if it is up to them.
func (rt *requestRouter) switchOverLocked(s *standbyService) *view.Service {
	v, offered := s.published, rt.offeredLocked(s.published.Name)
	if rt.disconnected || slices.ContainsFunc(offered, rt.isUnattendedLocked) {
		s.until = time.Now().Add(switchoverGrace)
	}
	hostsDecide := time.Now().Before(s.until)
	backends, ranks, best := map[string]*backend{}, map[string]rank{}, map[string]rank{} // best is by revision
	for _, e := range v.Endpoints {
		if !e.InRotation() && !isStandby(e) || e.IsActivator() || e.Stopped {
			continue
		}
		b, r := backendOf(v, e, offered), notReady
		_, unready := rt.unready[b]
		_, known := s.serving[e.ID]
		switch confirmed := b != nil && b.host.outbox.Load() != nil; {
		case unready, b == nil && (known || isStandby(e)): // hosts offer a process only once it has been ready
		case confirmed && e.InRotation():
			r = readyPrimary
		case confirmed:
			r = readyStandby
		case e.InRotation():
			r = presumedPrimary
		default:
			r = presumedStandby
		}
		backends[e.ID], ranks[e.ID], best[e.Revision] = b, r, max(best[e.Revision], r)
	}
	out, before := *v, s.serving
	out.Endpoints, out.Sum = slices.Clone(v.Endpoints), [2]uint64{}
	s.serving, s.moved = map[string]bool{}, nil
	for i := range out.Endpoints {
		e := &out.Endpoints[i]
		r, ranked := ranks[e.ID]
		b, serves := backends[e.ID], e.InRotation()
		if hostsDecide && ranked {
			serves = r != notReady && (r == best[e.Revision] || r == presumedPrimary && best[e.Revision] == readyPrimary)
		}
		if _, known := before[e.ID]; ranked && (known || b != nil || serves != e.InRotation()) {
			s.serving[e.ID] = serves
		}
		if federation.SetServing(e, serves); hostsDecide && b != nil {
			if serves && b.address != e.Address {
				s.moved = append(s.moved, e.ID)
			}
			e.ID, e.Address = b.inst.ID, b.address
		}
	}
	if !hostsDecide {
		return v
	}
	slices.SortFunc(out.Endpoints, func(a, b view.Endpoint) int { return cmp.Compare(a.ID, b.ID) })
	return &out
}

// offeredLocked returns a service's instances that hosts have offered and not withdrawn.
func (rt *requestRouter) offeredLocked(service string) (out []*backend) {
	for _, gq := range rt.queues[service] {
		gq.mu.Lock()
		for _, inst := range gq.q.Instances() {
			if b := inst.UserData.(*backend); b.host != nil && inst.State() < dispatch.Terminating {
				out = append(out, b)
			}
		}
		gq.mu.Unlock()
	}
	return out
}

// backendOf returns the instance of one of v's endpoints, or else its unlisted successor, or nil.
func backendOf(v *view.Service, e view.Endpoint, offered []*backend) (found *backend) {
	for _, b := range offered {
		if b.inst.ID == e.ID {
			return b
		} else if b.inst.Revision == e.Revision && naming.SameSlot(b.inst.ID, e.ID) {
			if _, listed := v.Endpoint(b.inst.ID); !listed {
				found = b
			}
		}
	}
	return found
}

// addStandbys adds the roles of a service's endpoints to a report. It returns false if the service has no standbys.
func (rt *requestRouter) addStandbys(report *federation.GatewayReport, service string) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	s := rt.standbys[service]
	if s == nil {
		return false
	}
	for id, serves := range s.serving {
		if serves {
			report.Primaries = append(report.Primaries, federation.Digest(id))
		} else {
			report.Standbys = append(report.Standbys, federation.Digest(id))
		}
	}
	for _, id := range s.moved {
		report.Replaced = append(report.Replaced, federation.Digest(id))
	}
	return true
}
