package gateway

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/view"
)

// index is a route table prepared for lookups. It is immutable.
type index struct {
	version  view.Version
	hosts    map[string]target   // keyed by normalized host name
	services map[string]*service // keyed by service name
	// known lists the untagged host names of services that are not deleted, sorted.
	known []string
}

// target is the service and tag that a host name selects.
type target struct {
	svc *service
	tag string
}

// service is a route prepared for serving requests.
type service struct {
	name    string
	deleted bool
	chooser *dispatch.Chooser
	splits  []routetable.Split
	shards  []*shard // the request queue of each split
	limits  routetable.Limits
	meter   *meter
}

func (s *service) firstByteTimeout() time.Duration {
	if s.limits.FirstByte > 0 {
		return s.limits.FirstByte
	}
	return routetable.DefaultFirstByte
}

// buildIndex indexes a route table by host name, using prepare to convert each route. A contested
// name goes to a live service over a deleted one, then to the service for which it is the default
// NAME.localhost, then to the older route.
func buildIndex(t *routetable.Table, prepare func(routetable.Route) *service) *index {
	ix := &index{version: t.Version, hosts: map[string]target{}, services: map[string]*service{}}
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
		ix.services[r.Service] = prepare(r)
	}
	for _, r := range routes {
		if !r.Deleted {
			ix.claim(r, r.Service+localSuffix)
		}
	}
	for _, r := range routes {
		for _, h := range r.Hosts {
			ix.claim(r, h)
		}
		if r.Deleted {
			ix.claim(r, r.Service+localSuffix)
		}
	}
	slices.Sort(ix.known)
	return ix
}

// claim routes host, and TAG---host for each of r's tags, to r's service, unless host is taken.
func (ix *index) claim(r routetable.Route, host string) {
	if _, taken := ix.hosts[host]; taken {
		return
	}
	svc := ix.services[r.Service]
	ix.hosts[host] = target{svc: svc}
	if r.Deleted {
		return
	}
	ix.known = append(ix.known, host)
	for _, s := range r.Splits {
		if s.Tag != "" {
			ix.hosts[s.Tag+tagSeparator+host] = target{svc: svc, tag: s.Tag}
		}
	}
}

// find returns the target for a Host header.
func (ix *index) find(host string) (target, bool) {
	t, ok := ix.hosts[cleanHost(host)]
	return t, ok
}
