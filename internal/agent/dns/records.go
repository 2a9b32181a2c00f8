package dns

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sort"
	"strings"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// recordKey selects the A, AAAA or SRV records of one of a service's names.
type recordKey struct {
	tag, zone, port string
	qtype           uint16
	consul          bool // the name is in that zone
}

// recordSet is the immutable data from which answers are built. It is more compact than dns.RR values.
type recordSet struct {
	primary, standby recordList
	namesInstances   bool
	missing          bool // the name does not exist
}

func (s *recordSet) NamesInstances() bool { return s.namesInstances }

// recordList is in random order, so that any range of it is a fair sample of revisions and zones.
type recordList []record

type record struct {
	ip           netip.Addr // invalid if the endpoint is a host name
	target       string     // SRV only
	port, weight uint16     // SRV only
	share        float32    // in a recordList, the sum of this record's share and those before it
}

// recordsFor is like buildRecords, but also handles ports, the zone consul and names that select nothing.
// keep is false for those, because a client can send any number of them.
func recordsFor(v *view.Service, key recordKey, clientZone string) (_ *recordSet, keep bool) {
	switch {
	case key.zone != "":
		v = balance.WithoutStandIns(v)
	case key.qtype == dns.TypeSRV:
		v = balance.WithoutFeedback(v)
	default:
		v = balance.WithoutFeedbackOrPorts(v)
	}
	if key.consul {
		set := buildConsulRecords(v, key)
		return set, !set.missing
	}
	if v = v.ForPort(key.port); v == nil {
		return &recordSet{missing: true}, false
	}
	if key.zone != "" && !slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool { return strings.EqualFold(e.Zone, key.zone) }) {
		return &recordSet{}, false
	}
	return buildRecords(v, key, clientZone), true
}

// buildConsulRecords names the instances that pass in the Consul API. As in Consul, the name exists only if
// there are some.
func buildConsulRecords(v *view.Service, key recordKey) *recordSet {
	targets := consul.Targets(v, slices.DeleteFunc([]string{key.tag}, func(tag string) bool { return tag == "" })...)
	if len(targets) == 0 {
		return &recordSet{missing: true}
	}
	if key.qtype != dns.TypeSRV {
		if fixed := withFixedPorts(v, targets); len(fixed) > 0 {
			targets = fixed
		}
	}
	var records []record
	for _, t := range targets {
		if r, ok := newRecord(t, key.qtype); ok {
			if r.ip.IsValid() && key.qtype == dns.TypeSRV {
				r.target = encodeConsulAddress(r.ip, consul.Datacenter(v.Version.Region))
			}
			records = append(records, r)
		}
	}
	if key.qtype != dns.TypeSRV {
		records = uniqueAddresses(records, key.qtype)
	}
	return &recordSet{primary: newRecordList(records), namesInstances: len(records) > 0}
}

// isDeployed reports whether Fairlead runs a revision's instances, whose ports are then dynamic.
func isDeployed(v *view.Service, revision string) bool {
	if !slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Source != "" }) {
		return v.Deployed
	}
	return slices.ContainsFunc(v.Shares, func(s view.Share) bool { return s.Source == "" && slices.Contains(s.Revisions, revision) })
}

// withFixedPorts returns the targets that a client can reach with only their IP address.
func withFixedPorts(v *view.Service, targets []balance.Target) []balance.Target {
	return slices.DeleteFunc(slices.Clone(targets), func(t balance.Target) bool { return isDeployed(v, t.Revision) })
}

// usesGateways reports whether address records name the gateways, given the targets that have fixed ports.
// Clients call a port that they were configured with. So while traffic moves between a deployment and
// another source, they stay with that source, unless the gateways listen on its port or the declared one.
func usesGateways(v *view.Service, tag string, fixed []balance.Target) bool {
	deployed := v.Deployed
	if tag != "" {
		deployed = slices.ContainsFunc(v.TaggedRevisions(tag), func(revision string) bool { return isDeployed(v, revision) })
	}
	if !deployed || len(fixed) == 0 {
		return deployed
	}
	_, instancePort, _ := balance.HostPort(fixed[0].Address)
	return len(v.Gateways) > 0 && !slices.ContainsFunc(v.Gateways, func(address string) bool {
		_, port, _ := balance.HostPort(address)
		return port != instancePort && (len(v.Ports) == 0 || int(port) != v.Ports[0].Number)
	})
}

// buildRecords computes the records for clients in clientZone.
func buildRecords(v *view.Service, key recordKey, clientZone string) *recordSet {
	if key.zone != "" {
		clientZone = ""
	}
	if v.Standby != nil && (key.zone != "" || key.qtype != dns.TypeSRV && !gatewaysShareThePort(v)) {
		v = v.Standby
	}
	var primary, standby []record
	targets := slices.DeleteFunc(balance.Targets(v, key.tag, clientZone), func(t balance.Target) bool {
		return t.MTLS && t.IsActivator() // the client could not know to use TLS, or to expect a gateway
	})
	if key.zone != "" {
		targets = slices.DeleteFunc(targets, func(t balance.Target) bool { return !strings.EqualFold(t.Zone, key.zone) })
	}
	if key.qtype == dns.TypeSRV { // many clients ignore the weights
		targets = balance.WithoutFailing(targets)
	} else { // address records have no weights
		targets = withFixedPorts(v, balance.WithoutCapped(targets))
		// A gateway cannot limit a request to one zone.
		if key.zone == "" && usesGateways(v, key.tag, targets) {
			return gatewayRecords(v, key.qtype)
		}
	}
	for _, t := range targets {
		switch r, ok := newRecord(t, key.qtype); {
		case !ok:
		case t.Standby:
			standby = append(standby, r)
		default:
			primary = append(primary, r)
		}
	}
	if len(primary) == 0 {
		primary, standby = standby, nil
	}
	if key.qtype != dns.TypeSRV {
		primary, standby = uniqueAddresses(primary, key.qtype), nil
	}
	return &recordSet{primary: newRecordList(primary), standby: newRecordList(standby), namesInstances: len(primary) > 0}
}

func gatewayRecords(v *view.Service, qtype uint16) *recordSet {
	var gateways []record
	for _, address := range v.Gateways {
		if a, err := netip.ParseAddrPort(address); err == nil {
			gateways = append(gateways, record{ip: a.Addr(), share: 1})
		}
	}
	return &recordSet{primary: newRecordList(uniqueAddresses(gateways, qtype))}
}

// gatewaysShareThePort reports whether a client that knows only the instances' port reaches the failover
// gateways on it.
func gatewaysShareThePort(v *view.Service) bool {
	ports := map[uint16]bool{}
	for i := range v.Endpoints {
		_, port, _ := balance.HostPort(v.Endpoints[i].Address)
		ports[port] = true
	}
	return len(ports) == 1 || len(v.Standby.Endpoints) == 0
}

// newRecord converts a target, unless DNS cannot represent its address.
func newRecord(t balance.Target, qtype uint16) (record, bool) {
	host, port, ok := balance.HostPort(t.Address)
	ip, err := netip.ParseAddr(host)
	r := record{ip: ip, port: port, share: float32(t.Share)}
	switch {
	case !ok || ip.Zone() != "":
		return r, false
	case err != nil:
		r.target = dns.Fqdn(host)
		_, ok = dns.IsDomainName(r.target)
		ok = ok && qtype == dns.TypeSRV
	case qtype == dns.TypeSRV:
		r.target = encodeAddress(ip)
	}
	return r, ok
}

// uniqueAddresses returns one record for each IP address of the given type, with its total share.
func uniqueAddresses(records []record, qtype uint16) (unique []record) {
	shares := map[netip.Addr]float32{}
	for _, r := range records {
		if r.ip.IsValid() && addressType(r.ip) == qtype {
			shares[r.ip] += r.share
		}
	}
	for ip, share := range shares {
		unique = append(unique, record{ip: ip, share: share})
	}
	return unique
}

func newRecordList(records []record) recordList {
	list := slices.Clone(records) // drops spare capacity
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	var largest, total float32
	for _, r := range list {
		largest = max(largest, r.share)
	}
	for i := range list {
		// HAProxy divides weights by 256, so use the whole range.
		list[i].weight = uint16(max(1, math.Round(float64(list[i].share/largest)*math.MaxUint16)))
		total += list[i].share
		list[i].share = total
	}
	return list
}

// sample yields up to limit records. The first is chosen in proportion to its share, which spreads the
// load both of clients that use only the first record and of those that receive only some records.
func (l recordList) sample(limit int, yield func(*record)) {
	if len(l) == 0 {
		return
	}
	point := rand.Float32() * l[len(l)-1].share
	first := sort.Search(len(l)-1, func(i int) bool { return l[i].share > point })
	for i := range min(limit, len(l)) {
		yield(&l[(first+i)%len(l)])
	}
}

// SRV priorities. Clients prefer the lower number.
const (
	primaryPriority = 0
	standbyPriority = 1
)

// addTo adds up to limit answers to m, and the addresses of SRV targets.
func (s *recordSet) addTo(m *dns.Msg, q dns.Question, limit int) {
	for priority, list := range [...]recordList{primaryPriority: s.primary, standbyPriority: s.standby} {
		list.sample(limit-len(m.Answer), func(r *record) {
			if q.Qtype != dns.TypeSRV {
				m.Answer = append(m.Answer, addressRecord(q.Name, r.ip))
				return
			}
			m.Answer = append(m.Answer, &dns.SRV{
				Hdr: header(q.Name, dns.TypeSRV), Priority: uint16(priority), Weight: r.weight, Port: r.port, Target: r.target,
			})
			sameTarget := func(rr dns.RR) bool { return rr.Header().Name == r.target }
			if r.ip.IsValid() && !slices.ContainsFunc(m.Extra, sameTarget) {
				m.Extra = append(m.Extra, addressRecord(r.target, r.ip))
			}
		})
	}
}

func header(name string, rrtype uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: rrtype, Class: dns.ClassINET, Ttl: ttlSeconds}
}

func addressType(ip netip.Addr) uint16 {
	if ip.Is4() {
		return dns.TypeA
	}
	return dns.TypeAAAA
}

func addressRecord(name string, ip netip.Addr) dns.RR {
	if ip.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA), A: ip.AsSlice()}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA), AAAA: ip.AsSlice()}
}
