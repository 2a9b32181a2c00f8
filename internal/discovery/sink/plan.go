package sink

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// Reasons for problems, in addition to those of the remote package.
const (
	NoEndpoints          remote.Reason = "NoEndpoints" // no view, or one that is unexpectedly empty
	ServiceDeleted       remote.Reason = "ServiceDeleted"
	ScaledToZero         remote.Reason = "ScaledToZero"
	CallerDenied         remote.Reason = "CallerDenied"
	UnsupportedEndpoints remote.Reason = "UnsupportedEndpoints"
	MTLSRequired         remote.Reason = "MTLSRequired"
	TooManyEndpoints     remote.Reason = "TooManyEndpoints"
	SplitIgnored         remote.Reason = "SplitIgnored"
	EntriesInactive      remote.Reason = "EntriesInactive"
	Lagging              remote.Reason = "Lagging"
)

// Problem is a reason why a destination differs from the service's view.
type Problem struct {
	Reason          remote.Reason
	Message, Remedy string
	Since           time.Time
}

// ErrorProblem describes a driver's error.
func ErrorProblem(err error) Problem {
	reason, remedy := remote.Describe(err)
	return Problem{Reason: reason, Message: err.Error(), Remedy: remedy}
}

// weights holds the entries that a destination should have. If it is nil they are unknown, which is
// not the same as none.
type weights map[netip.AddrPort]int

// CheckAllowed returns a problem if the policy in v, which may be nil, denies the named sink.
func CheckAllowed(name string, v *view.Service) (p Problem, ok bool) {
	if v == nil || authz.Check(authz.Caller{Role: authz.RoleSink, Name: name}, v.Name, v.Callers) == nil {
		return p, true
	}
	return Problem{
		Reason: CallerDenied, Message: fmt.Sprintf("this sink is not an allowed caller of %s", v.Name),
		Remedy: fmt.Sprintf("run `fairlead set %s policy.allowedCallers+=%s/%s`", v.Name, authz.RoleSink, name),
	}, false
}

// desiredEntries translates v, which may be nil, into the entries of a destination.
func desiredEntries(v *view.Service, t Traits) (weights, []Problem) {
	switch {
	case v == nil:
		return nil, []Problem{{
			Reason: NoEndpoints, Message: "the service has no published endpoints",
			Remedy: "check the service's name, and deploy it or register its instances",
		}}
	case v.Deleted:
		return weights{}, []Problem{{
			Reason: ServiceDeleted, Message: "the service was deleted",
			Remedy: "remove the sink, or create the service again",
		}}
	case v.ScaledToZero:
		// The endpoints are gateways, through which a client could reach other services by name.
		return weights{}, []Problem{{
			Reason: ScaledToZero, Message: "the service is scaled to zero, and requests through a sink cannot wake it",
			Remedy: "keep at least one instance running, or send the requests to a gateway",
		}}
	case v.Empty, balance.CountUsable(v, "", 1) == 0 && slices.ContainsFunc(v.Endpoints, view.Endpoint.IsForbidden): // it must not keep its entry
		return weights{}, nil
	}
	targets := slices.DeleteFunc(balance.Targets(v, "", ""), func(t balance.Target) bool { return t.Standby || t.IsActivator() })
	if len(targets) == 0 {
		return nil, []Problem{{
			Reason: NoEndpoints, Message: "no endpoint is in rotation, so the existing entries are kept",
			Remedy: "run `fairlead instances " + v.Name + "`",
		}}
	}
	if slices.ContainsFunc(targets, requiresMTLS) {
		want, problems := weights{}, []Problem(nil)
		if targets = slices.DeleteFunc(targets, requiresMTLS); len(targets) > 0 {
			want, problems = entriesFor(v, targets, t)
		}
		return want, append(problems, Problem{
			Reason: MTLSRequired, Message: "endpoints that require mTLS are omitted, because the destination's clients would call them without it",
			Remedy: "send the requests to a gateway",
		})
	}
	return entriesFor(v, targets, t)
}

func requiresMTLS(t balance.Target) bool { return t.MTLS }

// entriesFor returns the entries for some of v's endpoints. targets must not be empty.
func entriesFor(v *view.Service, targets []balance.Target, t Traits) (weights, []Problem) {
	var problems []Problem
	if deployed := func(t balance.Target) bool { return balance.SourceOf(v, t.Revision) == "" }; t.FixedPort && v.Deployed {
		targets, problems = slices.DeleteFunc(targets, deployed), []Problem{{
			Reason: UnsupportedEndpoints, Message: "deployed instances have dynamic ports, which address records cannot hold",
			Remedy: "use a destination that has ports, or point the name at the gateways",
		}}
	}
	if t.MaxWeight == 0 {
		targets = balance.WithoutCapped(targets)
	}
	shares, unsupported := representable(targets, t)
	if problems = append(problems, unsupported...); len(shares) == 0 {
		return nil, problems
	}
	if t.MaxEntries > 0 && len(shares) > t.MaxEntries {
		problems = append(problems, Problem{
			Reason: TooManyEndpoints, Message: fmt.Sprintf("only %d of %d endpoints are written", t.MaxEntries, len(shares)),
			Remedy: "use a load balancer for a service of this size",
		})
		// Ordering by hash keeps the subset stable, and spreads it over subnets.
		hash := func(a netip.AddrPort) uint32 { return crc32.ChecksumIEEE(a.Addr().AsSlice()) }
		byHash := slices.SortedFunc(maps.Keys(shares), func(a, b netip.AddrPort) int { return cmp.Or(cmp.Compare(hash(a), hash(b)), a.Compare(b)) })
		for _, a := range byHash[t.MaxEntries:] {
			delete(shares, a)
		}
	}
	if t.MaxWeight == 0 && slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Percent > 0 && s.Percent < 100 }) {
		problems = append(problems, Problem{
			Reason: SplitIgnored, Message: "the destination has no weights, so every instance in the traffic split gets an equal share",
			Remedy: "set the instance count of each revision or source in proportion to its share",
		})
	}
	// Scaling to the largest share leaves the other weights unchanged when an equal endpoint is removed.
	want, largest := weights{}, slices.Max(slices.Collect(maps.Values(shares)))
	for a, share := range shares {
		want[a] = min(t.MaxWeight, max(1, int(math.Round(share/largest*float64(t.MaxWeight)))))
	}
	return want, problems
}

// ejectedAddresses returns the entries' addresses of the endpoints that v lists as unhealthy or out of rotation.
func ejectedAddresses(v *view.Service, t Traits) map[netip.AddrPort]bool {
	out := map[netip.AddrPort]bool{}
	for _, e := range v.Endpoints {
		if !e.Verdict.InRotation() || !e.InRotation() {
			out[t.entryAddress(parseAddress(e.Address))] = true
		}
	}
	return out
}

// parseAddress returns an invalid address for a host name, or a URL with TLS or a path.
func parseAddress(address string) netip.AddrPort {
	host, port, ok := balance.HostPort(address)
	if ip, err := netip.ParseAddr(host); ok && err == nil && ip.Zone() == "" {
		return netip.AddrPortFrom(ip, port)
	}
	return netip.AddrPort{}
}

func (t Traits) entryAddress(a netip.AddrPort) netip.AddrPort {
	if t.OmitsPort {
		return netip.AddrPortFrom(a.Addr(), 0)
	}
	return a
}

// representable returns the shares of the targets that a destination can hold, and reports the others.
func representable(targets []balance.Target, t Traits) (map[netip.AddrPort]float64, []Problem) {
	addresses, ports := make([]netip.AddrPort, len(targets)), map[uint16]int{}
	var commonPort uint16
	for i, target := range targets {
		a := parseAddress(target.Address)
		if strings.Contains(target.Address, "://") { // a URL needs its name as the Host
			a = parseAddress(target.Origin())
		}
		if !a.IsValid() || a.Addr().Is4() && t.NoIPv4 || a.Addr().Is6() && t.NoIPv6 {
			continue
		}
		addresses[i] = a
		port := a.Port()
		if ports[port]++; ports[port] > ports[commonPort] || ports[port] == ports[commonPort] && port < commonPort {
			commonPort = port
		}
	}
	shares := map[netip.AddrPort]float64{}
	var skipped []string
	for i, a := range addresses {
		if !a.IsValid() || t.FixedPort && a.Port() != commonPort {
			skipped = append(skipped, targets[i].Address)
		} else {
			shares[t.entryAddress(a)] += targets[i].Share
		}
	}
	if len(skipped) == 0 {
		return shares, nil
	}
	remedy := "register the endpoints as IP:PORT, in an address family that the destination supports"
	if t.FixedPort {
		remedy += ", all with the same port"
	}
	return shares, []Problem{{
		Reason: UnsupportedEndpoints, Remedy: remedy,
		Message: fmt.Sprintf("%d of %d endpoints cannot be written, such as %s", len(skipped), len(targets), skipped[0]),
	}}
}

// plan is the difference between a destination and the entries that it should have. Its lists are
// sorted by address.
type plan struct {
	puts     []Entry
	unwanted []Entry // in any state
	// best is the highest level of a wanted address.
	best serviceLevel
	// starting counts the wanted addresses that are expected to become active.
	starting int
	inactive []netip.AddrPort // wanted addresses that the destination has, but does not use
	taken    []netip.AddrPort // wanted addresses that foreign entries have
}

func newPlan(want weights, s Snapshot) (p plan) {
	if want == nil {
		return p
	}
	for _, a := range slices.SortedFunc(maps.Keys(want), netip.AddrPort.Compare) {
		if state := s.Taken[a]; state != Absent {
			p.taken = append(p.taken, a)
			p.best = max(p.best, state.service())
			continue
		}
		e := s.Entries[a]
		p.best = max(p.best, e.State.service())
		switch e.State {
		case Active:
		case Unhealthy, Unused:
			p.inactive = append(p.inactive, a)
		default:
			p.starting++
		}
		if !e.State.InService() || e.Weight != want[a] || e.Drifted {
			e.Address, e.Weight = a, want[a]
			p.puts = append(p.puts, e)
		}
	}
	for _, a := range slices.SortedFunc(maps.Keys(s.Entries), netip.AddrPort.Compare) {
		if _, wanted := want[a]; !wanted {
			p.unwanted = append(p.unwanted, s.Entries[a])
		}
	}
	return p
}

func (p plan) problems() (out []Problem) {
	if len(p.taken) > 0 {
		out = append(out, Problem{
			Reason:  remote.NameCollision,
			Message: fmt.Sprintf("%d endpoints, such as %s, were registered by someone else, so the sink will never remove them", len(p.taken), p.taken[0]),
			Remedy:  "deregister them one at a time; the sink then registers them as its own",
		})
	}
	if len(p.inactive) > 0 {
		out = append(out, Problem{
			Reason:  EntriesInactive,
			Message: fmt.Sprintf("the destination reports %d endpoints, such as %s, as unhealthy or unused", len(p.inactive), p.inactive[0]),
			Remedy:  "correct the load balancer's health check, or let it reach the endpoints and their zones",
		})
	}
	return out
}

// Action is a kind of change to an entry.
type Action string

const (
	Add    Action = "add"
	Update Action = "update"
	Remove Action = "remove"
)

// Change is a write that a destination needs.
type Change struct {
	Action  Action
	Address netip.AddrPort
	Weight  int
}

// Preview returns the changes that make a destination match v, in order. v may be nil.
func Preview(v *view.Service, s Snapshot) (changes []Change, problems []Problem) {
	want, problems := desiredEntries(v, s.Traits)
	p := newPlan(want, s)
	for _, e := range p.puts {
		changes = append(changes, Change{putAction(e), e.Address, e.Weight})
	}
	for _, e := range p.unwanted {
		if e.State.InService() {
			changes = append(changes, Change{Remove, e.Address, 0})
		}
	}
	return changes, append(problems, p.problems()...)
}

func putAction(e Entry) Action {
	if e.State.InService() {
		return Update
	}
	return Add
}
