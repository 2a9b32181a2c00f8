package gateway

import (
	"io"
	"maps"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// protection is a rule's [rules.Protection] with the state that enforces it. The rule's host names and the
// guards of its back ends share one. It is immutable.
type protection struct {
	*rules.Protection
	ruleKey
	buckets    *clientBuckets // nil without a rate limit
	maxClients int
	passwords  map[string]*password // by hash
	hashes     []string             // of Users, sorted
}

// isOfPaths reports whether p belongs to a service's paths, and not to a route.
func (p *protection) isOfPaths() bool { return strings.HasPrefix(p.route, pathsPrefix) }

// owner names the service or route that has p.
func (p *protection) owner() string {
	if service, ok := strings.CutPrefix(p.route, pathsPrefix); ok {
		return "service " + service
	}
	return "route " + p.route
}

// protections holds the protection of all rules. It is immutable.
type protections struct {
	of map[*rules.Protection]*protection
	// These carry state from one route table to the next.
	buckets   map[limitKey]*clientBuckets
	passwords map[string]*password // by hash
}

// limitKey identifies a rate limit in a way that survives other changes to its route.
type limitKey struct {
	ruleKey
	rules.RateLimit
	nth int // among the route's unnamed rules with this limit
}

// next returns the protection of sets, with the state that still applies.
func (old protections) next(sets map[string]*rules.Set) protections {
	ps := protections{map[*rules.Protection]*protection{}, map[limitKey]*clientBuckets{}, map[string]*password{}}
	for _, s := range sets {
		unnamed := map[rules.RateLimit]int{}
		for i := range s.Rules {
			r := &s.Rules[i]
			if r.Protection == nil {
				continue
			}
			p := &protection{Protection: r.Protection, ruleKey: ruleKey{s.Name, r.Name}, passwords: ps.passwords}
			if limit := p.RateLimit; limit != nil {
				k := limitKey{ruleKey: p.ruleKey, RateLimit: *limit}
				if r.Name == "" {
					unnamed[*limit]++
					k.nth = unnamed[*limit]
				}
				p.buckets = carryOver(old.buckets, ps.buckets, k)
			}
			p.hashes = slices.Sorted(maps.Values(p.Users))
			for _, hash := range p.hashes {
				carryOver(old.passwords, ps.passwords, hash)
			}
			ps.of[r.Protection] = p
		}
	}
	for _, p := range ps.of {
		p.maxClients = max(minClientsPerLimit, maxLimitedClients/max(1, len(ps.buckets)))
	}
	return ps
}

// carryOver returns next[k], which it first takes from old, or else creates.
func carryOver[K comparable, V any](old, next map[K]*V, k K) *V {
	if next[k] == nil {
		if next[k] = old[k]; next[k] == nil {
			next[k] = new(V)
		}
	}
	return next[k]
}

// applied is the part of a protection that applies to a request; see [rules.Applied].
type applied struct {
	*protection
	only rules.Controls
}

// admit enforces the protections that were selected for r, the request as its client sent it. If one refuses it, admit
// responds and returns false. Rate limits precede authentication, so that they limit guessing.
func (x *exchange) admit(r *http.Request, to selection) bool {
	if to.vouched != nil {
		x.vouched = http.Header{}
		for _, name := range to.vouched {
			x.vouched[name] = nil
		}
	}
	list := to.protections
	if len(list) == 0 {
		return true
	}
	client, _ := netip.ParseAddr(x.g.cfg.TrustedProxies.ClientIP(r)) // an invalid one is in no network
	client = client.Unmap().WithZone("")
	for _, p := range list {
		x.protection = p.protection
		switch listed := slices.ContainsFunc(p.AllowFrom, func(n netip.Prefix) bool { return unmapPrefix(n).Contains(client) }); {
		case !listed && p.only&rules.Maintenance != 0:
			return x.showMaintenancePage()
		case !listed && p.only&rules.Addresses != 0:
			return x.refuse(http.StatusForbidden, "denied", "does not allow requests from "+client.String())
		}
	}
	for _, p := range list {
		if x.protection = p.protection; p.only&rules.Rate != 0 {
			if wait := p.buckets.take(p.protection, clientKey(client), time.Now()); wait > 0 {
				x.finalHeader().Set("Retry-After", strconv.Itoa(int(math.Ceil(wait.Seconds()))))
				return x.refuse(http.StatusTooManyRequests, "rate-limited", "limits the rate of requests from "+client.String())
			}
		}
		if p.only&rules.Body != 0 && (x.bodyLimit == nil || p.MaxBodyBytes < x.bodyLimit.MaxBodyBytes) {
			x.bodyLimit = p.protection
		}
	}
	if x.bodyLimit != nil && x.r.ContentLength > x.bodyLimit.MaxBodyBytes {
		return x.refuseBody()
	}
	for _, ofPaths := range []bool{true, false} { // neither a route's users nor those of the service replace the other's
		i := slices.IndexFunc(list, func(p applied) bool { return p.only&rules.Password != 0 && p.isOfPaths() == ofPaths })
		if i < 0 {
			continue
		}
		if x.protection = list[i].protection; !x.checkPassword(r, clientKey(client)) {
			return false
		}
	}
	for _, p := range list {
		if x.protection = p.protection; p.only&rules.Approval != 0 && !x.askAuthService(r, client) {
			return false
		}
	}
	return true
}

func unmapPrefix(p netip.Prefix) netip.Prefix {
	if p.Addr().Is4In6() {
		return netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p
}

// clientKey returns the address under which a client is limited. An IPv6 client has at least a /64 to choose from.
func clientKey(client netip.Addr) netip.Addr {
	if client.Is6() {
		return netip.PrefixFrom(client, 64).Masked().Addr()
	}
	return client
}

// refuse fails the request on behalf of its protection, and returns false. text follows the name of its owner.
func (x *exchange) refuse(status int, code, text string) bool {
	x.result.refused = true
	x.fail(status, code, x.protection.owner()+" "+text)
	return false
}

// refuseWith is like refuse, but sends a page, whose header the caller has set.
func (x *exchange) refuseWith(status int, code, page string) bool {
	x.result.refused, x.result.status, x.result.errorCode = true, status, code
	h := x.finalHeader()
	x.editResponse(h)
	h[errorHeader], h["X-Request-Id"] = []string{code}, x.info.id
	if x.crossing != nil {
		x.crossing.markIfNotExecuted(status, h)
	}
	_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(clientIdleTimeout))
	x.w.WriteHeader(status)
	_, _ = io.WriteString(x.w, page) // the client has gone, or the status allows no body
	return false
}

func (x *exchange) showMaintenancePage() bool {
	h := x.finalHeader()
	h["Retry-After"], h["Cache-Control"] = []string{"60"}, []string{"no-store"}
	if x.info.grpc {
		return x.refuse(http.StatusServiceUnavailable, "maintenance", "is under maintenance")
	}
	h.Set("Content-Type", "text/html; charset=utf-8")
	return x.refuseWith(http.StatusServiceUnavailable, "maintenance", x.protection.Maintenance)
}

func (x *exchange) refuseBody() bool {
	x.protection = x.bodyLimit
	return x.refuse(http.StatusRequestEntityTooLarge, "body-too-large",
		"limits request bodies to "+strconv.FormatInt(x.protection.MaxBodyBytes, 10)+" bytes")
}
