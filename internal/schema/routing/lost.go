package routing

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// LostAddressPeriod is how long a gateway reports a [LostAddress] after it has stopped serving it.
const LostAddressPeriod = 24 * time.Hour

// LostAddress is a host name or TCP port that a gateway served before the store was restored or replaced, and that
// the store has not given to the same service again.
type LostAddress struct {
	// Service is the [Route.Service] that had it.
	Service string `json:"service"`
	// Address is a host name with its path, if any, or a TCP port as ":PORT".
	Address string `json:"address"`
	// Removed is when the gateway stopped serving it for Service. It is zero while an orphan has it.
	Removed time.Time `json:"removed,omitzero"`
	// Successor is the [Route.Service] of another route that has gained it since, if there is one.
	Successor string `json:"successor,omitempty"`
}

// Expired reports whether [LostAddressPeriod] has ended.
func (a LostAddress) Expired(now time.Time) bool {
	return !a.Removed.IsZero() && now.Sub(a.Removed) > LostAddressPeriod
}

// LostAddresses returns the lost addresses, sorted by service and address. Some may have expired. The caller must not modify them.
func (c *TableCache) LostAddresses() []LostAddress { return c.orEmpty().lost }

// addresses returns r's values for [LostAddress.Address]. It omits the default names, which no other service can take.
func (r Route) addresses() []string {
	all := slices.Clone(r.Hosts)
	sets, _ := rules.Decode(r.Rules) // they are being served, so they are valid
	for _, set := range sets {
		if len(set.Listeners) > 0 {
			all = append(all, set.Hosts...)
		}
	}
	if r.TCP.Number != 0 {
		all = append(all, r.TCP.address())
	}
	return slices.DeleteFunc(all, func(a string) bool { return r.Deleted || naming.IsLocalHost(a) || naming.IsInternalHost(a) })
}

type serviceAddress struct{ service, address string }

// lostAfter returns the lost addresses of next, which results from one update of c.
func (c *TableCache) lostAfter(next *TableCache, now time.Time) []LostAddress {
	if c.received == nil {
		return nil
	}
	restored := c.received.Version.Incarnation != next.received.Version.Incarnation || isRestored(c.received.Version, next.received.Version)
	lost := c.possiblyLost(next, restored, now)
	if len(lost) == 0 {
		return nil
	}
	gainedBy, deleted := map[string]string{}, map[string]bool{}
	changed, _ := next.serving.Diff(c.serving)
	for _, r := range changed {
		deleted[r.Service] = r.Deleted && !restored // a tombstone from the backup is older than the loss
		before := c.servedAddresses(r.Service)
		for _, address := range r.addresses() {
			if _, hadIt := lost[serviceAddress{r.Service, address}]; !hadIt && !slices.Contains(before, address) {
				gainedBy[address] = r.Service
			}
		}
	}
	var out []LostAddress
	for _, a := range lost {
		_, isOrphan := next.orphaned[a.Service]
		served := slices.Contains(next.servedAddresses(a.Service), a.Address)
		if deleted[a.Service] || served && !isOrphan {
			continue
		}
		if !served && a.Removed.IsZero() {
			a.Removed = now
		}
		if !slices.Contains(next.servedAddresses(a.Successor), a.Address) {
			a.Successor = gainedBy[a.Address]
		}
		out = append(out, a)
	}
	slices.SortFunc(out, func(a, b LostAddress) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Address, b.Address))
	})
	return out
}

// possiblyLost returns c's lost addresses, and those that it serves for the orphans of next or, after a restore, for any route.
func (c *TableCache) possiblyLost(next *TableCache, restored bool, now time.Time) map[serviceAddress]LostAddress {
	lost, services := map[serviceAddress]LostAddress{}, slices.Collect(maps.Keys(next.orphaned))
	if restored {
		services = nil
		for _, r := range c.serving.Routes() {
			services = append(services, r.Service)
		}
	}
	for _, service := range services {
		for _, address := range c.servedAddresses(service) {
			lost[serviceAddress{service, address}] = LostAddress{Service: service, Address: address}
		}
	}
	for _, a := range c.lost {
		if !a.Expired(now) {
			lost[serviceAddress{a.Service, a.Address}] = a
		}
	}
	return lost
}

func (c *TableCache) servedAddresses(service string) []string {
	r, _ := c.serving.Route(service)
	return r.addresses()
}
