package viewclient

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// A stale view cannot list a pod's successors, but the pod's Kubernetes Service leads to them. This file keeps asking
// the cluster which Services may stand in for pods, and which pods have left them. See docs/adr/0131.

// Network is the part of the client's own network that shows where a Kubernetes Service is.
type Network struct {
	// Interval is the pause between two rounds of questions. Every client in a cluster asks during an outage, so a
	// quiet round is one DNS query for each Service.
	Interval time.Duration
	Lookup   func(ctx context.Context, network, host string) ([]netip.Addr, error)
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
}

func systemNetwork() *Network {
	return &Network{Interval: 2 * time.Second, Lookup: net.DefaultResolver.LookupNetIP, Dial: new(net.Dialer).DialContext}
}

// standIns is what the cluster has said about one view.
type standIns struct {
	services []string // see [view.Service.StandIns]
	departed []string // the sorted IDs of the pods that have left those Services
}

func (s standIns) equal(other standIns) bool {
	return slices.Equal(s.services, other.services) && slices.Equal(s.departed, other.departed)
}

// WithoutDistrusted returns v without the endpoints that have the given sorted IDs, and with the stand-ins of those that
// can have one. It does not modify v, which may be nil.
func WithoutDistrusted(v *view.Service, ids []string) *view.Service {
	if len(ids) == 0 {
		return v
	}
	isDistrusted := func(e view.Endpoint) bool {
		_, found := slices.BinarySearch(ids, e.ID)
		return found
	}
	return EntryWithout(v.WithStandIns(isDistrusted), ids)
}

// followCluster keeps the stand-ins of stale views up to date, until ctx is done.
func (c *Client) followCluster(ctx context.Context) {
	checks := map[string]clusterChecks{} // by Fairlead service
	var lastStale time.Time
	for retry.Sleep(ctx, c.cfg.Network.Interval) {
		if c.conn.stale() {
			lastStale = c.cfg.Clock()
		} else if len(checks) == 0 {
			continue
		}
		previous := checks
		checks = map[string]clusterChecks{}
		for service, v := range c.table.servingViews() {
			var found standIns
			// A new leader first publishes the pods that it has stored, which may be gone.
			mayLag := v.Unconfirmed || c.cfg.Clock().Sub(lastStale) < confirmationTime
			if c.conn.stale() || mayLag && c.table.listsLostPods(service, v) {
				checks[service], found = previous[service].update(ctx, c.cfg.Network, v, c.cfg.Clock())
			}
			if ctx.Err() == nil && c.table.setStandIns(service, found) {
				c.deliver(service, viewdiff.Withdraws)
			}
		}
	}
}

// servingViews returns the views that are in use, by service.
func (t *serviceTable) servingViews() map[string]*view.Service {
	t.mu.Lock()
	defer t.mu.Unlock()
	views := map[string]*view.Service{}
	for service, x := range t.entries {
		if x.current != nil && !x.denied() {
			views[service] = x.current.Serving()
		}
	}
	return views
}

// listsLostPods reports whether v lists a pod that has refused a connection or left its Service.
func (t *serviceTable) listsLostPods(service string, v *view.Service) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.entries[service]
	return x != nil && slices.ContainsFunc(x.distrust.lost(), func(id string) bool {
		_, listed := v.Endpoint(id)
		return listed
	})
}

func (t *serviceTable) setStandIns(service string, found standIns) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.entries[service]
	if x == nil || x.distrust.standIns.equal(found) {
		return false
	}
	if len(found.services) > 0 && len(x.distrust.standIns.services) == 0 {
		t.warnings.Add("the endpoints of " + service + " are degraded: they are not being updated, so its Kubernetes Service replaces the pods that leave")
	}
	x.distrust.standIns, x.distrust.view = found, routedView{}
	return true
}

// clusterChecks has the checks of the Services behind one view, by [view.KubernetesService.ID].
type clusterChecks map[string]*serviceCheck

// update asks the questions that are due about v, and returns the checks for the next round.
func (previous clusterChecks) update(ctx context.Context, n *Network, v *view.Service, now time.Time) (next clusterChecks, found standIns) {
	next = clusterChecks{}
	pods, decoded := map[string][]view.Endpoint{}, map[view.EncodedMetadata]view.KubernetesService{}
	for _, e := range v.Endpoints {
		k, known := decoded[e.Metadata]
		if !known {
			k = e.Metadata.Decode().Service
			decoded[e.Metadata] = k
		}
		if k.Name == "" || !e.Ephemeral {
			continue
		}
		if next[k.ID()] = previous[k.ID()]; next[k.ID()] == nil {
			next[k.ID()] = &serviceCheck{service: k, departed: map[string]bool{}}
		}
		pods[k.ID()] = append(pods[k.ID()], e)
	}
	for _, id := range slices.Sorted(maps.Keys(next)) {
		check := next[id]
		if check.update(ctx, n, pods[id], now); check.mayStandIn(pods[id]) {
			found.services = append(found.services, id)
			found.departed = slices.AppendSeq(found.departed, maps.Keys(check.departed))
		}
	}
	slices.Sort(found.departed)
	return next, found
}
