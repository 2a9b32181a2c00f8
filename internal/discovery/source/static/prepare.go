package static

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	maxEndpoints = 1000 // of a service
	// preparedLifetime is how long an answer that Prepare received can be a name's first one.
	preparedLifetime = time.Minute
)

// Prepare validates the static endpoints in next, and returns a copy in which they have IDs and no
// duplicates. Those that old has too keep their IDs, even in another source. Unless force is set, it refuses
// a DNS name that old lacks and that does not resolve, and a new endpoint that leads to another source's address.
func (s *Source) Prepare(ctx context.Context, old, next policy.Sources, force bool) (policy.Sources, error) {
	ids, n := map[policy.Endpoint]string{}, 0
	for _, x := range old.List {
		for _, e := range x.Endpoints {
			ids[policy.Endpoint{Address: e.Address, Zone: e.Zone}] = e.ID
		}
	}
	type place struct{ source, zone string }
	places := map[string]place{} // by spelling
	next.List = slices.Clone(next.List)
	for i, x := range next.List {
		if n += len(x.Endpoints); n > maxEndpoints {
			return next, errcode.New(errcode.Invalid, "", "too many endpoints: %d exceeds the limit of %d", n, maxEndpoints)
		}
		next.List[i].Endpoints = nil
		for _, e := range x.Endpoints {
			if err := cmp.Or(checkEndpoint(e.Address), checkNotMetadata(e.Address)); err != nil {
				return next, err
			}
			switch first, seen := places[spelling(e.Address)]; {
			case !seen:
				places[spelling(e.Address)], e.ID = place{x.Name, e.Zone}, cmp.Or(ids[e], ulid.Make().String())
				next.List[i].Endpoints = append(next.List[i].Endpoints, e)
			case first != place{x.Name, e.Zone}:
				return next, errcode.New(errcode.Invalid, "list it once", "endpoint %s is in two sources or zones", e.Address).WithReason("DuplicateEndpoint")
			}
		}
	}
	known := namesIn(old)
	added := slices.DeleteFunc(namesIn(next), func(host string) bool { return slices.Contains(known, host) })
	if err := s.resolveAll(ctx, added); err != nil && !force {
		return next, errcode.New(errcode.Invalid, "check the name and the control plane's DNS servers; to add it anyway, add --force",
			"%v", err).WithReason("NameNotResolved")
	}
	if force || len(next.List) < 2 {
		return next, nil
	}
	return next, s.checkOverlap(ctx, ids, next)
}

// checkOverlap returns an error if endpoints of two sources resolve to the same address and port, and one of
// them is not in old. URLs do not overlap, because their names select virtual hosts.
func (s *Source) checkOverlap(ctx context.Context, old map[policy.Endpoint]string, next policy.Sources) error {
	type user struct {
		source, address string
		isNew           bool
	}
	var all []user
	for _, x := range next.List {
		for _, e := range x.Endpoints {
			if !isURL(e.Address) {
				all = append(all, user{x.Name, e.Address, old[policy.Endpoint{Address: e.Address, Zone: e.Zone}] == ""})
			}
		}
	}
	if !slices.ContainsFunc(all, func(u user) bool { return u.isNew }) {
		return nil
	}
	unanswered := slices.DeleteFunc(namesIn(next), func(host string) bool { return !s.preparedAnswer(host).at.IsZero() })
	_ = s.resolveAll(ctx, unanswered) // a name without addresses overlaps nothing
	users := map[string]user{}
	for _, u := range all {
		ips := []string{hostOf(u.address)}
		if host := dnsName(u.address); host != "" {
			ips = s.preparedAnswer(host).addresses
		}
		for _, ip := range ips {
			address := view.WithHost(u.address, ip)
			if other, taken := users[spelling(address)]; taken && other.source != u.source && (u.isNew || other.isNew) {
				return errcode.New(errcode.Invalid, "list it in one source; to do it anyway, add --force",
					"%s is in two sources: as %s in %s, and as %s in %s", address, other.address, other.source, u.address, u.source).
					WithReason("DuplicateEndpoint")
			}
			users[spelling(address)] = u
		}
	}
	return nil
}

// resolveAll adds the answers for some names to s.prepared, and returns the first error among them.
func (s *Source) resolveAll(ctx context.Context, hosts []string) (err error) {
	if len(hosts) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	answers, slots := make([]answer, len(hosts)), make(chan struct{}, maxConcurrentLookups)
	var lookups sync.WaitGroup
	for i, host := range hosts {
		lookups.Go(func() { answers[i] = s.lookup.resolve(ctx, slots, host) })
	}
	lookups.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.prepared, func(_ string, a answer) bool { return time.Since(a.at) > preparedLifetime })
	for i, host := range hosts {
		s.prepared[host], err = answers[i], cmp.Or(err, answers[i].err)
	}
	return err
}

func (s *Source) preparedAnswer(host string) answer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.prepared[host]; time.Since(a.at) <= preparedLifetime {
		return a
	}
	return answer{}
}

func checkEndpoint(address string) error {
	if u, err := url.Parse(address); err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != "" {
		return nil
	}
	if validate.Address(strings.ToLower(address)) == nil {
		return nil
	}
	return errcode.New(errcode.Invalid, "use HOST:PORT, or an http or https URL; omit any trailing dot, and write an IP address in its shortest form",
		"invalid endpoint %q", address)
}

// checkNotMetadata refuses an IP address to which gateways would not connect.
func checkNotMetadata(address string) error {
	ip, _ := netip.ParseAddr(hostOf(address))
	return errcode.Wrap(errcode.Invalid, "use another endpoint", remote.Dialer{}.Check(netip.AddrPortFrom(ip, 0)))
}

func isURL(address string) bool { return strings.Contains(address, "://") }

// parse returns an address, which is host:port or a URL, as a URL.
func parse(address string) *url.URL {
	if u, err := url.Parse(address); err == nil && isURL(address) {
		return u
	}
	return &url.URL{Scheme: "http", Host: address}
}

func hostOf(address string) string { return parse(address).Hostname() }

// dnsName returns the host of an address in lower case, or "" if that is an IP address.
func dnsName(address string) string {
	host := hostOf(address)
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return strings.ToLower(host)
}

// spelling returns the same text for every way to write an address.
func spelling(address string) string {
	u := parse(address)
	return u.Scheme + "://" + registry.HostPort(address) + strings.TrimSuffix(u.RequestURI(), "/")
}

// namesIn returns the sorted DNS names of the static endpoints.
func namesIn(sources policy.Sources) (hosts []string) {
	for _, s := range sources.List {
		for _, e := range s.Endpoints {
			if host := dnsName(e.Address); host != "" {
				hosts = append(hosts, host)
			}
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
