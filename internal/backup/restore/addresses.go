package restore

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// holder is a service or a route, with its host names and TCP port in the format of [service.Reservation].
type holder struct {
	name      string
	addresses []string
	backends  []string // of a route
}

func (h holder) isRoute() bool { return strings.Contains(h.name, ".") }

func portAddress(port int) string { return ":" + strconv.Itoa(port) }

// storedRules returns the readable routes among docs.
func storedRules(docs documents) (sets []*rules.Set) {
	for _, name := range docs.names(rules.Kind) {
		if s, ok := get(docs, rules.Kind, name); ok {
			sets = append(sets, &s)
		}
	}
	return sets
}

// holdersOf lists services and routes with their addresses. It omits the default names, which nobody else can take.
func holdersOf(services map[string]reach, sets []*rules.Set) (all []holder) {
	own := func(hosts []string) []string {
		return slices.DeleteFunc(slices.Clone(hosts), func(host string) bool { return naming.IsLocalHost(host) || naming.IsInternalHost(host) })
	}
	for _, name := range slices.Sorted(maps.Keys(services)) {
		h := holder{name: name, addresses: own(services[name].hosts)}
		if port := services[name].tcpPort; port != 0 {
			h.addresses = append(h.addresses, portAddress(port))
		}
		all = append(all, h)
	}
	for _, s := range sets {
		if len(s.Listeners) > 0 {
			all = append(all, holder{s.Name, own(s.Hosts), s.References()})
		}
	}
	return all
}

// reserve keeps for each of the later holders the addresses that the documents do not give it.
func (a *amendment) reserve(later []holder) {
	has := map[string][]string{}
	for _, h := range holdersOf(reachOfServices(a.docs), storedRules(a.docs)) {
		has[h.name] = h.addresses
	}
	for _, h := range later {
		r, _ := get(a.docs, service.KindReservation, h.name)
		if r.Addresses == nil {
			r = service.Reservation{Holder: h.name, Addresses: map[string]service.ReservedAddress{}}
		}
		for _, address := range h.addresses {
			if !slices.Contains(has[h.name], address) && r.Addresses[address].Expired(a.now) {
				r.Addresses[address] = service.ReservedAddress{Backends: h.backends, Since: a.now}
			}
		}
		if len(r.Addresses) > 0 && records.Key(service.KindReservation, h.name).Validate() == nil {
			put(a.docs, service.KindReservation, h.name, r)
		}
	}
}

// successor returns the holder that gets the requests for an address of previous: that of the address itself, or else of the closest
// shorter path or wildcard. It returns "" if there is none, or if the requests reach the same service as before.
func successor(previous holder, address string, byAddress map[string][]holder) string {
	host, fullPath := naming.CutPath(address)
	for depth, more := 0, true; more; depth++ {
		for path := fullPath; ; path = path[:strings.LastIndexByte(path, '/')] {
			for _, h := range byAddress[host+path] {
				if depth > 1 && path == "" && !h.isRoute() { // a service's wildcard stands for one label
					continue
				}
				if h.name == previous.name || slices.Contains(previous.backends, h.name) || slices.Contains(h.backends, previous.name) {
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
