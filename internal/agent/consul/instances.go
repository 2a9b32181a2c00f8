package consul

import (
	"cmp"
	"maps"
	"math"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// Datacenter returns the name under which Consul's clients know a region. That of an unnamed region is
// Consul's default.
func Datacenter(region string) string { return cmp.Or(region, "dc1") }

// Targets returns the endpoints that pass for a query with the given lower-case tags. Most of Consul's
// clients ignore weights, and send an equal part of their requests to each, in plain text. See docs/adr/0095.
func Targets(v *view.Service, tags ...string) []balance.Target {
	return slices.DeleteFunc(passing(v, trafficTags(v, tags)), func(t balance.Target) bool {
		return len(tags) > 0 && !hasTags(tagsOf(v, t.Endpoint, t.Metadata.Decode()), tags)
	})
}

// local returns the view without failover gateways.
func local(v *view.Service) *view.Service { return cmp.Or(v.Standby, v) }

// trafficTags returns those of the tags that select revisions.
func trafficTags(v *view.Service, tags []string) []string {
	return slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return v.TaggedRevisions(tag) == nil })
}

// passing returns the targets of the traffic split, and those of the revisions that have the traffic tags.
func passing(v *view.Service, trafficTags []string) (all []balance.Target) {
	listed := map[string]bool{}
	for _, tag := range append(slices.Clip(trafficTags), "") {
		targets := balance.WithoutCapped(slices.DeleteFunc(balance.Targets(local(v), tag, ""), func(t balance.Target) bool {
			return unreachable(t.Endpoint) != ""
		}))
		hasPrimary := slices.ContainsFunc(targets, func(t balance.Target) bool { return !t.Standby })
		for _, t := range targets {
			if (!t.Standby || !hasPrimary) && !listed[t.ID] {
				all, listed[t.ID] = append(all, t), true
			}
		}
	}
	return all
}

// unreachable explains why a client that knows only an endpoint's host and port must not call it, or
// returns "".
func unreachable(e *view.Endpoint) string {
	switch _, _, plain := balance.HostPort(e.Address); {
	case e.IsActivator(): // it would pass a request to whichever service the Host header names
		return "is a gateway"
	case e.MTLS:
		return "requires mutual TLS, which Consul's API cannot describe"
	case !plain:
		return "requires TLS or a path, which Consul's API cannot describe"
	}
	return ""
}

// problem explains why an endpoint does not pass.
func problem(e *view.Endpoint) string {
	switch {
	case !e.InRotation():
		return "is out of rotation (" + cmp.Or(e.RemovalReason.String(), "health") + ")"
	case e.Capped:
		return "may receive only a part of its usual traffic"
	}
	return cmp.Or(unreachable(e), "has no share of the traffic")
}

// tagsOf returns the tags of the service, then those of the endpoint, and then its traffic tags.
func tagsOf(v *view.Service, e *view.Endpoint, m view.Metadata) []string {
	all := slices.Concat(v.ConsulTags, m.Tags)
	for _, t := range v.Tags {
		if slices.Contains(t.Revisions, e.Revision) {
			all = append(all, t.Name)
		}
	}
	unique := make([]string, 0, len(all))
	for _, tag := range all {
		if !slices.Contains(unique, tag) {
			unique = append(unique, tag)
		}
	}
	return unique
}

func hasTags(tags, wanted []string) bool {
	return !slices.ContainsFunc(wanted, func(w string) bool {
		return !slices.ContainsFunc(tags, func(tag string) bool { return strings.EqualFold(tag, w) })
	})
}

// maxWeight is the weight of the instances with the largest share. HAProxy accepts no more.
const maxWeight = 256

// instance is an endpoint as the API presents it.
type instance struct {
	healthEntry
	check []byte // its only check, encoded; a query for all checks joins those of the whole region
}

// listing has the instances of one view, sorted by node and ID. It is immutable.
type listing struct{ instances []instance }

func (l *listing) NamesInstances() bool { return len(l.instances) > 0 }

// newListing lists v's instances for queries with the given traffic tags.
func newListing(v *view.Service, trafficTags []string) *listing {
	v = balance.WithoutFeedback(v)
	shares, largest := map[string]float64{}, 0.0
	for _, t := range passing(v, trafficTags) {
		shares[t.ID], largest = t.Share, max(largest, t.Share)
	}
	// A restarted process has the address and name of its predecessor, and a view can briefly list both.
	l, addresses, ids := &listing{}, map[address]bool{}, map[[2]string]bool{}
	endpoints := local(v).Endpoints
	for _, passes := range []bool{true, false} {
		for i := range slices.Backward(endpoints) {
			e := &endpoints[i]
			at, ok := addressOf(e.Address)
			if !ok || (shares[e.ID] > 0) != passes || addresses[at] || e.IsActivator() {
				continue
			}
			entry := newHealthEntry(v, e, at)
			if ids[[2]string{entry.Node.Node, entry.Service.ID}] {
				entry.Service.ID = e.ID
			}
			addresses[at], ids[[2]string{entry.Node.Node, entry.Service.ID}] = true, true
			status, output := statusCritical, problem(e)
			if passes {
				status, output = statusPassing, "is in rotation"
				entry.Service.Weights.Passing = max(1, int(math.Round(maxWeight*shares[e.ID]/largest)))
				if !e.Verdict.InRotation() {
					output = "is unhealthy, but stays in rotation because too few instances are healthy"
				}
			}
			// Traefik watches only the checks, so they must change with the address.
			entry.Checks = []check{newCheck(&entry, status, e.Address+" "+output)}
			l.instances = append(l.instances, instance{healthEntry: entry})
		}
	}
	slices.SortFunc(l.instances, func(a, b instance) int {
		return cmp.Or(cmp.Compare(a.Node.Node, b.Node.Node), cmp.Compare(a.Service.ID, b.Service.ID))
	})
	return l
}

// encodeChecks completes a new listing. indexOf returns the index at which its argument last changed.
//
// Traefik fetches the instances when the list of checks differs from the previous one. It may fetch a state
// that is undone before its watch resumes, so the checks must differ even after a change that was undone.
func (l *listing) encodeChecks(indexOf func([]byte) uint64) {
	var states []byte
	for i := range l.instances {
		states = append(states, l.instances[i].Checks[0].Output...) // it has the address, and implies the status
	}
	index := indexOf(states)
	for i := range l.instances {
		c := l.instances[i].Checks[0]
		c.ModifyIndex = index
		l.instances[i].check = encode(c)
	}
}

func addressOf(endpoint string) (address, bool) {
	if u, err := url.Parse(endpoint); err == nil && strings.Contains(endpoint, "://") {
		endpoint = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]))
	}
	host, port, ok := balance.HostPort(endpoint)
	return address{host, int(port)}, ok
}

// newHealthEntry returns an entry without checks, and with the lowest weight.
func newHealthEntry(v *view.Service, e *view.Endpoint, at address) healthEntry {
	m := e.Metadata.Decode()
	s := service{
		ID: cmp.Or(m.Name, e.ID), Service: v.Name, Tags: tagsOf(v, e, m), address: at,
		TaggedAddresses: map[string]address{}, Meta: map[string]string{}, Weights: weights{1, 1}, indexes: fixedIndexes,
	}
	maps.Copy(s.Meta, v.Labels)
	maps.Copy(s.Meta, m.Labels)
	for key, value := range map[string]string{"fairlead_revision": e.Revision, "fairlead_zone": e.Zone, "fairlead_host": m.HostName} {
		if value != "" {
			s.Meta[key] = value
		}
	}
	for _, share := range v.Shares {
		if share.Source != "" && slices.Contains(share.Revisions, e.Revision) {
			s.Meta["fairlead_source"] = share.Source
		}
	}
	for i, p := range v.Ports {
		port := m.Ports[p.Name]
		if i == 0 {
			port = at.Port
		}
		if port != 0 {
			s.TaggedAddresses[p.Name], s.Meta["port_"+p.Name] = address{at.Address, port}, strconv.Itoa(port)
			s.Ports = append(s.Ports, namedPort{Name: p.Name, Port: port, Default: i == 0})
		}
	}
	return healthEntry{Node: newNode(cmp.Or(m.Node, at.Address), at.Address, Datacenter(v.Version.Region)), Service: s}
}
