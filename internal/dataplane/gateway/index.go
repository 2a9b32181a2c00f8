package gateway

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// routeIndex is a route table prepared for lookups. It is immutable.
type routeIndex struct {
	version    view.Version
	byHostname map[string]target   // keyed by normalized HTTP Host header
	services   map[string]*service // keyed by service name
	// hostnames lists the DNS names of live services, sorted. It omits the aliases for traffic tags.
	hostnames []string
}

// target is the service and tag that a host name selects.
type target struct {
	svc *service
	tag string
}

// service is a route prepared for serving requests.
type service struct {
	name     string
	deleted  bool
	chooser  *dispatch.SplitChooser
	splits   []routetable.Split
	queues   []*groupQueue // the request queue of each split
	limits   routetable.Limits
	counters *statusCounters
}

func (s *service) firstByteTimeout() time.Duration {
	if s.limits.FirstByte > 0 {
		return s.limits.FirstByte
	}
	return routetable.DefaultFirstByteTimeout
}

// buildIndex indexes a route table by host name, using newService to convert each route.
func buildIndex(t *routetable.Table, newService func(routetable.Route) *service) *routeIndex {
	ix := &routeIndex{version: t.Version, byHostname: map[string]target{}, services: map[string]*service{}}
	// A contested name goes to a live service over a deleted one, then to the service for which it
	// is the default NAME.localhost, then to the older route.
	routes := t.Routes()
	slices.SortStableFunc(routes, func(a, b routetable.Route) int {
		switch {
		case a.Deleted != b.Deleted && b.Deleted:
			return -1
		case a.Deleted != b.Deleted:
			return 1
		}
		return cmp.Or(cmp.Compare(a.Sequence, b.Sequence), cmp.Compare(a.Service, b.Service))
	})
	for _, r := range routes {
		ix.services[r.Service] = newService(r)
	}
	for _, r := range routes {
		if !r.Deleted {
			ix.addHostname(r, r.Service+localSuffix)
		}
	}
	for _, r := range routes {
		for _, h := range r.Hosts {
			ix.addHostname(r, h)
		}
		if r.Deleted {
			ix.addHostname(r, r.Service+localSuffix)
		}
	}
	slices.Sort(ix.hostnames)
	return ix
}

// addHostname routes the DNS name host, and an alias per traffic tag, to r's service if host is free.
func (ix *routeIndex) addHostname(r routetable.Route, host string) {
	if _, taken := ix.byHostname[host]; taken {
		return
	}
	svc := ix.services[r.Service]
	ix.byHostname[host] = target{svc: svc}
	if r.Deleted {
		return
	}
	ix.hostnames = append(ix.hostnames, host)
	for _, s := range r.Splits {
		if s.Tag != "" {
			ix.byHostname[s.Tag+tagSeparator+host] = target{svc: svc, tag: s.Tag}
		}
	}
}

// find returns the target for a Host header.
func (ix *routeIndex) find(host string) (target, bool) {
	t, ok := ix.byHostname[normalizeHostname(host)]
	return t, ok
}
