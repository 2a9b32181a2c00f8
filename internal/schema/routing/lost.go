package routing

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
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
	// Backends has the [rules.Set.References] of Service, if that is an HTTPRoute or GRPCRoute.
	Backends []string `json:"backends,omitempty"`
	// Listed is the gateway's table version before the loss. See [LostAddress.OutdatedBy].
	Listed view.Version `json:"listed"`
	// Removed is when the gateway stopped serving it for Service. It is zero while an orphan has it.
	Removed time.Time `json:"removed,omitzero"`
	// Successor is the [Route.Service] of another route that gets its requests now, if there is one.
	Successor string `json:"successor,omitempty"`
}

// Expired reports whether [LostAddressPeriod] has ended.
func (a LostAddress) Expired(now time.Time) bool {
	return !a.Removed.IsZero() && now.Sub(a.Removed) > LostAddressPeriod
}

// OutdatedBy reports whether v, a backup or another gateway's table, is a later state of the history in which a was
// listed. It then knows better who had the address.
func (a LostAddress) OutdatedBy(v view.Version) bool {
	return a.Listed.Incarnation == v.Incarnation && a.Listed.Epoch <= v.Epoch && a.Listed.Counter < v.Counter && !PrecedesRestore(a.Listed, v.Epoch)
}

// Losses has the addresses that restores have removed from a gateway, and its table versions before them. It is immutable.
type Losses struct {
	// Addresses are sorted by service and address. Some may have expired.
	Addresses []LostAddress `json:"addresses,omitempty"`
	// Tables has the version of the gateway's table before each of the last restores, oldest first.
	Tables []view.Version `json:"tables,omitempty"`
}

// maxLostTables limits [Losses.Tables].
const maxLostTables = 8

// Losses returns what restores have taken from the cache.
func (c *TableCache) Losses() Losses { return c.orEmpty().losses }

// addresses returns r's values for [LostAddress.Address] and [LostAddress.Backends]. It omits the default names, which no
// other service can take.
func (r Route) addresses() (all, backends []string) {
	all = slices.Clone(r.Hosts)
	sets, _ := rules.Decode(r.Rules) // they are being served, so they are valid
	for _, set := range sets {
		if len(set.Listeners) > 0 {
			all, backends = append(all, set.Hosts...), append(backends, set.References()...)
		}
	}
	if r.TCP.Number != 0 {
		all = append(all, r.TCP.address())
	}
	return slices.DeleteFunc(all, func(a string) bool { return r.Deleted || naming.IsLocalHost(a) || naming.IsInternalHost(a) }), backends
}

type serviceAddress struct{ service, address string }

// lossesAfter returns the losses of next, which results from one update of c.
func (c *TableCache) lossesAfter(next *TableCache, now time.Time) Losses {
	if c.received == nil {
		return Losses{}
	}
	old, tables := c.received.Version, c.losses.Tables
	restored := old.Incarnation != next.received.Version.Incarnation || isRestored(old, next.received.Version)
	if restored {
		tables = append(slices.Clip(tables[max(len(tables)-maxLostTables+1, 0):]), old)
	}
	return Losses{c.lostAddresses(next, restored, now), tables}
}

func (c *TableCache) lostAddresses(next *TableCache, restored bool, now time.Time) []LostAddress {
	lost := c.possiblyLost(next, restored, now)
	if len(lost) == 0 {
		return nil
	}
	gainedBy, deleted := map[string]string{}, map[string]bool{}
	changed, dropped := next.serving.Diff(c.serving)
	moved := len(dropped) > 0
	for _, r := range changed {
		deleted[r.Service] = r.Deleted && !restored // a tombstone from the backup is older than the loss
		before, after := c.servedAddresses(r.Service), next.servedAddresses(r.Service)
		moved = moved || r.Rules != "" || !slices.Equal(before, after)
		for _, address := range after {
			if _, hadIt := lost[serviceAddress{r.Service, address}]; !hadIt && !slices.Contains(before, address) {
				gainedBy[address] = r.Service
			}
		}
	}
	var out []LostAddress
	holders := sync.OnceValue(next.serving.holders)
	for _, a := range lost {
		_, isOrphan := next.orphaned[a.Service]
		served := slices.Contains(next.servedAddresses(a.Service), a.Address)
		switch {
		case deleted[a.Service] || served && !isOrphan:
			continue
		case !served && moved:
			a.Removed, a.Successor = cmp.Or(a.Removed, now), a.successorAmong(holders())
		case served && !slices.Contains(next.servedAddresses(a.Successor), a.Address):
			a.Successor = gainedBy[a.Address] // an HTTPRoute or GRPCRoute takes precedence over the orphan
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
		r, _ := c.serving.Route(service)
		addresses, backends := r.addresses()
		for _, address := range addresses {
			lost[serviceAddress{service, address}] = LostAddress{Service: service, Address: address, Backends: backends, Listed: c.received.Version}
		}
	}
	for _, a := range c.losses.Addresses {
		if !a.Expired(now) {
			lost[serviceAddress{a.Service, a.Address}] = a
		}
	}
	return lost
}

func (c *TableCache) servedAddresses(service string) []string {
	r, _ := c.serving.Route(service)
	all, _ := r.addresses()
	return all
}

// holder is a service, or an HTTPRoute or GRPCRoute with its back ends.
type holder struct {
	name     string
	backends []string
}

// holders returns the routes that have each address.
func (t *Table) holders() map[string][]holder {
	byAddress := map[string][]holder{}
	for _, r := range t.Routes() {
		addresses, backends := r.addresses()
		for _, address := range addresses {
			byAddress[address] = append(byAddress[address], holder{r.Service, backends})
		}
	}
	return byAddress
}

// successorAmong returns the holder of a's address, or else of the closest shorter path or wildcard that covers it. It
// returns "" if there is none, or if the requests reach the same service as before.
func (a LostAddress) successorAmong(holders map[string][]holder) string {
	host, fullPath := naming.CutPath(a.Address)
	for depth, more := 0, true; more; depth++ {
		for path := fullPath; ; path = path[:strings.LastIndexByte(path, '/')] {
			for _, h := range holders[host+path] {
				if depth > 1 && path == "" && !strings.Contains(h.name, ".") { // a service's wildcard stands for one label
					continue
				}
				if h.name == a.Service || slices.Contains(a.Backends, h.name) || slices.Contains(h.backends, a.Service) {
					return ""
				}
				return h.name
			}
			if path == "" {
				break
			}
		}
		_, host, more = strings.Cut(strings.TrimPrefix(host, "*."), ".")
		host = "*." + host
	}
	return ""
}
