// Package balance computes the fraction of a client's requests that each endpoint of a view should
// receive. It combines endpoint weights, the traffic split, tags and zone preference, for clients that
// can only follow a list of weights.
package balance

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Target is an address that may receive requests.
type Target struct {
	// Endpoint is the instance at the address. If several share the address, it is the one with the
	// highest ID, and Share is their total.
	*view.Endpoint
	// Standby is set if the target should be used only when no other target is reachable.
	Standby bool
	// Share is positive. The shares of the standby targets add up to 1, as do those of the others.
	Share float64
}

// Targets returns the endpoints of v that a client in clientZone may call, sorted by ID. If tag is
// not empty, it selects the revisions, and the traffic split and zones are ignored. An empty
// clientZone means no zone preference. While gateways choose the region, the instances are standby.
func Targets(v *view.Service, tag, clientZone string) []Target {
	var weights, preferred []float64
	if tag != "" {
		revisions := v.TaggedRevisions(tag)
		weights = weightsOf(v, func(e *view.Endpoint) bool { return slices.Contains(revisions, e.Revision) })
		preferred = weights
	} else {
		weights = SplitWeights(v)
		preferred, _ = PreferZone(v, weights, func(i int) *view.Endpoint { return &v.Endpoints[i] }, clientZone)
	}
	if v.Standby != nil && tag == "" {
		local := SplitWeights(v.Standby)
		for i, k := 0, 0; k < len(local); i++ { // v lists the same endpoints, and the gateways
			if v.Endpoints[i].ID == v.Standby.Endpoints[k].ID {
				weights[i], k = local[k], k+1
			}
		}
	}
	targets := make([]Target, 0, len(v.Endpoints))
	for i := range v.Endpoints {
		if preferred[i] > 0 {
			targets = append(targets, Target{Endpoint: &v.Endpoints[i], Share: preferred[i]})
		} else if weights[i] > 0 {
			targets = append(targets, Target{Endpoint: &v.Endpoints[i], Share: weights[i], Standby: true})
		}
	}
	return normalize(mergeDuplicates(targets))
}

// WithoutCapped returns the targets for a client that cannot follow weights. It omits those that must
// get only a part of their usual traffic. If there are no others, it keeps the healthy ones, and those of
// the rest that have the highest weight.
func WithoutCapped(targets []Target) []Target {
	if !slices.ContainsFunc(targets, func(t Target) bool { return !t.Capped }) {
		highest := 0
		for _, t := range targets {
			highest = max(highest, t.Weight)
		}
		return slices.DeleteFunc(targets, func(t Target) bool { return !t.Verdict.InRotation() && t.Weight < highest })
	}
	return slices.DeleteFunc(targets, func(t Target) bool { return t.Capped })
}

// WithoutFailing omits the targets that several signals call faulty, unless there are no others. The fraction guard
// gives them a trickle of requests, which is of no use to a client that reports no outcomes.
func WithoutFailing(targets []Target) []Target {
	failing := func(t Target) bool { return t.Capped && !t.Verdict.InRotation() }
	if !slices.ContainsFunc(targets, func(t Target) bool { return !failing(t) }) {
		return targets
	}
	return slices.DeleteFunc(targets, failing)
}

// LastResorts returns the healthy endpoints in evacuated zones that could serve a tag or, if it is
// empty, the traffic split. They are standby targets with equal shares.
func LastResorts(v *view.Service, tag string) (targets []Target) {
	revisions := v.TaggedRevisions(tag)
	for i := range v.Endpoints {
		if e := &v.Endpoints[i]; e.IsLastResort() && isSelected(v, e, tag, revisions) {
			targets = append(targets, Target{Endpoint: e, Standby: true, Share: 1})
		}
	}
	return normalize(targets)
}

// weightsOf returns the weight of each endpoint of v, or 0 if it is not selected.
func weightsOf(v *view.Service, selected func(*view.Endpoint) bool) []float64 {
	weights := make([]float64, len(v.Endpoints))
	for i := range v.Endpoints {
		if e := &v.Endpoints[i]; e.InRotation() && selected(e) {
			weights[i] = float64(e.Weight)
		}
	}
	return weights
}

// SplitWeights returns the weight of each endpoint of v, scaled so that traffic follows the split between
// revisions. A share's weights add up to its percentage.
func SplitWeights(v *view.Service) []float64 {
	out := make([]float64, len(v.Endpoints))
	for _, s := range v.Shares {
		weights := weightsOf(v, func(e *view.Endpoint) bool { return slices.Contains(s.Revisions, e.Revision) })
		if total := sum(weights); total > 0 {
			for i, w := range weights {
				out[i] += w * float64(s.Percent) / total
			}
		}
	}
	if sum(out) > 0 {
		return out
	}
	// The split has no usable endpoint, so fall back to the revisions that it does not list.
	return weightsOf(v, func(e *view.Endpoint) bool {
		return !slices.ContainsFunc(v.Shares, func(s view.Share) bool { return slices.Contains(s.Revisions, e.Revision) })
	})
}

// HasSources reports whether v, which may be nil, divides its traffic between weighted sources.
func HasSources(v *view.Service) bool {
	return v != nil && slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Source != "" })
}

// SourceOf returns the weighted source of v that has a revision, or "" if it is deployed or there is none.
func SourceOf(v *view.Service, revision string) string {
	source, _, _ := strings.Cut(revision, "/")
	if slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Source == source }) {
		return source
	}
	return ""
}

// PreferZone redistributes the weights of v's endpoints for a client in clientZone, and reports whether
// it prefers that zone. endpoint returns the one with weights[i]. v may be nil.
//
// Sources seldom have the same zones, so each one keeps its share and divides it by itself.
func PreferZone(v *view.Service, weights []float64, endpoint func(i int) *view.Endpoint, clientZone string) (_ []float64, local bool) {
	zoneOf := func(i int) string { return endpoint(i).Zone }
	if !HasSources(v) {
		return preferZone(v, weights, zoneOf, clientZone)
	}
	percents, parts := map[string]int{}, map[string][]float64{}
	for _, s := range v.Shares {
		percents[s.Source] += s.Percent
	}
	for i, w := range weights {
		source := SourceOf(v, endpoint(i).Revision)
		if parts[source] == nil {
			parts[source] = make([]float64, len(weights))
		}
		parts[source][i] = w
	}
	out := make([]float64, len(weights))
	for source, part := range parts {
		own := view.Service{Attributes: v.Attributes}
		own.Zones = slices.DeleteFunc(slices.Clone(v.Zones), func(z view.ZoneStatus) bool { return routing.SourceOfGroup(z.Group) != source })
		part, prefers := preferZone(&own, part, zoneOf, clientZone)
		total := sum(part)
		for i, w := range part {
			if w > 0 { // a source without a share has weights only if nothing else can serve
				out[i] = w / total * float64(max(percents[source], 1))
			}
		}
		local = local || prefers
	}
	return out, local
}

// preferZone is [PreferZone] for the endpoints of one source.
//
// It assumes that clients are spread evenly over the zones. A zone with at least the mean weight serves
// all of its own clients. A smaller one serves a proportional part, and the rest goes to the other
// zones in proportion to their surplus. This equalizes load with minimal cross-zone traffic.
func preferZone(v *view.Service, weights []float64, zoneOf func(i int) string, clientZone string) (_ []float64, local bool) {
	zones := usableZones(v, weights, zoneOf)
	var total, surplus float64
	for _, z := range zones {
		total += z.weight
	}
	mean := total / float64(len(zones))
	for _, z := range zones {
		surplus += max(0, z.weight-mean)
	}
	own := findZone(zones, clientZone)
	local = own >= 0 && clientZone != "" && (v == nil || !v.AnyZone)
	scale := make([]float64, len(zones))
	for i, z := range zones {
		switch {
		case !local:
			scale[i] = 1
		case i == own:
			scale[i] = min(z.weight, mean) / z.weight
		case z.weight > mean*(1+epsilon) && zones[own].weight < mean*(1-epsilon):
			scale[i] = (mean - zones[own].weight) * (z.weight - mean) / surplus / z.weight
		}
	}
	out := make([]float64, len(weights))
	for i, w := range weights {
		if at := findZone(zones, zoneOf(i)); at >= 0 {
			out[i] = w * scale[at]
		}
	}
	return out, local
}

// epsilon keeps rounding errors from sending requests to other zones of the same size.
const epsilon = 1e-9

// zone is the total weight of a service's endpoints in one zone.
type zone struct {
	name   string
	weight float64
}

func findZone(zones []zone, name string) int {
	return slices.IndexFunc(zones, func(z zone) bool { return z.name == name }) // there are few zones
}

// usableZones returns the zones that need not be avoided, or all zones if there are none.
func usableZones(v *view.Service, weights []float64, zoneOf func(i int) string) (all []zone) {
	for i, w := range weights {
		if w == 0 {
			continue
		}
		name := zoneOf(i)
		at := findZone(all, name)
		if at < 0 {
			at, all = len(all), append(all, zone{name: name})
		}
		all[at].weight += w
	}
	healthy := slices.DeleteFunc(slices.Clone(all), func(z zone) bool { return avoidZone(v, z.name) })
	if len(healthy) == 0 {
		return all
	}
	return healthy
}

// avoidZone reports whether requests should go to other zones because this one is degraded. That is
// so only if degraded zones have at most half of the instances. Otherwise a wrong health check could
// send all traffic to the few instances that it does not cover. v may be nil.
func avoidZone(v *view.Service, zone string) bool {
	if !ZoneDegraded(v, zone) {
		return false
	}
	degraded, total := 0, 0
	for _, s := range v.Zones {
		if total += s.Counted; s.DegradedConfidence {
			degraded += s.Counted
		}
	}
	return 2*degraded <= total
}

// ZoneDegraded reports whether the fraction guard keeps unhealthy endpoints of the zone in rotation.
// v may be nil.
func ZoneDegraded(v *view.Service, zone string) bool {
	return v != nil && slices.ContainsFunc(v.Zones, func(s view.ZoneStatus) bool { return v.HealthIgnored(s.Group, zone) })
}

// mergeDuplicates leaves one target for each address. A restarted process has the address of its
// predecessor, and a view can briefly list both.
func mergeDuplicates(targets []Target) []Target {
	byAddress := addressMaps.Get().(map[string]*Target)
	defer addressMaps.Put(byAddress)
	defer clear(byAddress)
	for i := range slices.Backward(targets) {
		t := &targets[i]
		address := canonicalAddress(t.Address)
		switch kept := byAddress[address]; {
		case kept == nil:
			byAddress[address] = t
		case kept.Standby == t.Standby:
			kept.Share, t.Share = kept.Share+t.Share, 0
		case kept.Standby:
			byAddress[address], kept.Share = t, 0
		default:
			t.Share = 0
		}
	}
	return slices.DeleteFunc(targets, func(t Target) bool { return t.Share == 0 })
}

var addressMaps = sync.Pool{New: func() any { return map[string]*Target{} }}

// canonicalAddress returns the same text for all spellings of a host and port.
func canonicalAddress(address string) string {
	if a, err := netip.ParseAddrPort(address); err == nil && a.Addr().Is4() && !strings.Contains(address, ":0") {
		return address
	}
	if host, port, ok := HostPort(address); ok {
		return net.JoinHostPort(host, strconv.Itoa(int(port)))
	}
	return address
}

func normalize(targets []Target) []Target {
	var primary, standby float64
	totalOf := func(t *Target) *float64 {
		if t.Standby {
			return &standby
		}
		return &primary
	}
	for i := range targets {
		*totalOf(&targets[i]) += targets[i].Share
	}
	for i := range targets {
		targets[i].Share /= *totalOf(&targets[i])
	}
	return targets
}

func sum(values []float64) (total float64) {
	for _, v := range values {
		total += v
	}
	return total
}

// HostPort splits an endpoint's address. It returns an IP address in its canonical form, and a host name
// in lower case. ok is false for a URL that needs more than a connection to its host and port, that is,
// one with TLS or a path.
func HostPort(address string) (host string, port uint16, ok bool) {
	if strings.Contains(address, "://") {
		u, err := url.Parse(address)
		if err != nil || u.Scheme != "http" || strings.Trim(u.Path, "/") != "" {
			return "", 0, false
		}
		if address = u.Host; u.Port() == "" {
			address += ":80"
		}
	}
	host, portText, err := net.SplitHostPort(address)
	if err != nil {
		return "", 0, false
	}
	if ip := net.ParseIP(host); ip != nil {
		host = ip.String()
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	return strings.ToLower(host), uint16(n), err == nil && n > 0 && host != ""
}

// CountUsable counts the instances that could get a request for a tag or, if it is empty, for the
// traffic split. It leaves out those with the given IDs, and stops at limit. v may be nil.
func CountUsable(v *view.Service, tag string, limit int, except ...string) (n int) {
	if v == nil {
		return 0
	}
	revisions := v.TaggedRevisions(tag)
	for i := 0; i < len(v.Endpoints) && n < limit; i++ {
		if e := &v.Endpoints[i]; e.InRotation() && isSelected(v, e, tag, revisions) && !slices.Contains(except, e.ID) {
			n++
		}
	}
	return n
}

// isSelected reports whether e belongs to a tag, which has the given revisions, or to the traffic split.
func isSelected(v *view.Service, e *view.Endpoint, tag string, tagged []string) bool {
	inSplit := func(s view.Share) bool { return s.Percent > 0 && slices.Contains(s.Revisions, e.Revision) }
	return slices.Contains(tagged, e.Revision) || tag == "" && (len(v.Shares) == 0 || slices.ContainsFunc(v.Shares, inSplit))
}
