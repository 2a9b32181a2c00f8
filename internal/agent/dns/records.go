package dns

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sort"
	"strings"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// recordKey selects the A, AAAA or SRV records of one of a service's names.
type recordKey struct {
	tag, zone string
	qtype     uint16
}

// recordSet is the immutable data from which answers are built. It is more compact than dns.RR values.
type recordSet struct {
	primary, standby recordList
	namesInstances   bool
}

// recordList is in random order, so that any range of it is a fair sample of revisions and zones.
type recordList []record

type record struct {
	ip           netip.Addr // invalid if the endpoint is a host name
	target       string     // SRV only
	port, weight uint16     // SRV only
	share        float32    // in a recordList, the sum of this record's share and those before it
}

// buildRecords computes the records for clients in clientZone.
func buildRecords(v *view.Service, key recordKey, clientZone string) *recordSet {
	if key.qtype != dns.TypeSRV && v.Deployed {
		var gateways []record
		for _, address := range v.Gateways {
			// A gateway cannot limit a request to one zone.
			if a, err := netip.ParseAddrPort(address); err == nil && key.zone == "" {
				gateways = append(gateways, record{ip: a.Addr(), share: 1})
			}
		}
		return &recordSet{primary: newRecordList(uniqueAddresses(gateways, key.qtype))}
	}
	if key.zone != "" {
		clientZone = ""
	}
	if v.Standby != nil && (key.zone != "" || key.qtype != dns.TypeSRV && !gatewaysShareThePort(v)) {
		v = v.Standby
	}
	var primary, standby []record
	targets := balance.Targets(v, key.tag, clientZone)
	if key.zone != "" {
		targets = slices.DeleteFunc(targets, func(t balance.Target) bool { return !strings.EqualFold(t.Zone, key.zone) })
	}
	if key.qtype != dns.TypeSRV { // address records have no weights
		targets = balance.WithoutCapped(targets)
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
