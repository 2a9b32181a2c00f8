package dns

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	ttlSeconds = 5 // of all records, and of negative answers
	// answerLifetime is how long clients may use an answer. It allows a second for delivery and rounding.
	answerLifetime = acks.DNSCacheTime
	// maxAnswers limits the records in an answer. A larger service is answered with a random sample.
	maxAnswers = 256
	// maxPacketSize limits queries and UDP responses.
	maxPacketSize = 4096
	// maxLoadWait limits how long a query waits for a view. The hub normally decides sooner.
	maxLoadWait = 2 * downstream.LoadTimeout

	headerSize    = 12
	minRecordSize = 16 // an A record with a compressed name
)

// responder turns queries into responses, independently of the transport. It is safe for concurrent use.
type responder struct {
	hub     *downstream.Hub
	subs    *downstream.Cache[recordKey, *recordSet]
	zone    string
	soa     *dns.SOA
	metrics *metrics
	log     *slog.Logger
}

// newResponder returns a responder that names self as the zone's name server.
func newResponder(cfg Config, self netip.Addr) *responder {
	cfg.Identity.Anonymous = true
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &responder{
		hub: cfg.Hub, subs: downstream.NewCache[recordKey, *recordSet](cfg.Hub, cfg.Identity, acks.DNSLibrary, 0),
		zone: cfg.Zone, metrics: newMetrics(cfg.Metrics), log: cfg.Log,
		soa: &dns.SOA{
			Hdr: header(origin, dns.TypeSOA), Ns: encodeAddress(self), Mbox: "hostmaster." + origin,
			Serial: 1, Refresh: 3600, Retry: 600, Expire: 86400, Minttl: ttlSeconds,
		},
	}
}

// query is a decoded request.
type query struct {
	dns.MsgHdr
	question []dns.Question // has one element, unless rcode is set
	name     parsedName
	rcode    int  // set if the query is rejected
	edns     bool // the client sent an OPT record
	dnssecOK bool
	maxSize  int // of the response
}

// parse decodes a packet. It returns false if the packet must not be answered.
func (r *responder) parse(packet []byte, udp bool) (q query, ok bool) {
	if len(packet) < headerSize || packet[2]&0x80 != 0 { // answering a response could start a loop
		r.metrics.malformed.Inc()
		return q, false
	}
	var m dns.Msg
	err := m.Unpack(packet)
	q = query{MsgHdr: m.MsgHdr, maxSize: dns.MinMsgSize}
	opt := m.IsEdns0()
	if opt != nil {
		q.edns, q.dnssecOK = true, opt.Do()
		q.maxSize = min(max(int(opt.UDPSize()), dns.MinMsgSize), maxPacketSize)
	}
	if !udp {
		q.maxSize = dns.MaxMsgSize
	}
	// Unpack accepts a packet that ends early, and then leaves out questions or their class.
	if err == nil && binary.BigEndian.Uint16(packet[4:]) == 1 && len(m.Question) == 1 && m.Question[0].Qclass != 0 {
		q.question, q.name = m.Question, parseName(m.Question[0].Name)
	}
	otherOPT := func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeOPT && rr != dns.RR(opt) }
	switch {
	case err == nil && m.Opcode != dns.OpcodeQuery:
		q.rcode = dns.RcodeNotImplemented
	case q.question == nil || slices.ContainsFunc(m.Extra, otherOPT):
		q.rcode = dns.RcodeFormatError
		r.metrics.malformed.Inc()
	case opt != nil && opt.Version() != 0:
		q.rcode = dns.RcodeBadVers
	case m.Question[0].Qclass != dns.ClassINET, m.Question[0].Qtype == dns.TypeAXFR, m.Question[0].Qtype == dns.TypeIXFR:
		q.rcode = dns.RcodeRefused
	}
	return q, true
}

// mustLoad reports whether the response depends on a view whose state is not known yet.
func (r *responder) mustLoad(q *query) bool { return r.nextToLoad(q) != "" }

// nextToLoad names a view that q needs and whose state is not known yet, or returns "". It resolves an alias
// once the directory is loaded.
func (r *responder) nextToLoad(q *query) string {
	if q.rcode != dns.RcodeSuccess {
		return ""
	}
	if q.name.kind == outsideName {
		if !r.isLoaded(view.DirectoryName) {
			return view.DirectoryName
		}
		if d, _ := r.subs.Find(view.DirectoryName).Directory(); d != nil {
			q.name = parseAlias(q.question[0].Name, d.Aliases)
		}
	}
	if q.name.service == "" || r.isLoaded(q.name.service) {
		return ""
	}
	return q.name.service
}

func (r *responder) isLoaded(name string) bool {
	s := r.subs.Find(name)
	return s != nil && notify.IsClosed(s.Loaded())
}

// loadAll loads the views that q needs: for an alias, the directory and then the service.
func (r *responder) loadAll(ctx context.Context, q *query) {
	for last, name := "", r.nextToLoad(q); name != "" && name != last; last, name = name, r.nextToLoad(q) {
		r.load(ctx, name)
	}
}

// load subscribes to a service and waits for its state, for at most maxLoadWait.
func (r *responder) load(ctx context.Context, name string) {
	s, err := r.subs.Subscribe(name)
	if err != nil {
		r.log.Debug("cannot subscribe to a service for a DNS query", "service", name, "error", err)
		return
	}
	select {
	case <-s.Loaded():
	case <-time.After(maxLoadWait):
	case <-ctx.Done():
	}
}

// respond returns the encoded response, in buf if it fits. It does not block: a service that is not
// loaded gives SERVFAIL.
func (r *responder) respond(q *query, buf []byte) ([]byte, error) {
	m := dns.Msg{Question: q.question, MsgHdr: dns.MsgHdr{
		Id: q.Id, Response: true, Opcode: q.Opcode, Rcode: q.rcode,
		RecursionDesired: q.RecursionDesired, CheckingDisabled: q.CheckingDisabled,
	}}
	if q.rcode == dns.RcodeSuccess {
		m.Rcode = r.answer(&m, q)
		m.Authoritative = m.Rcode != dns.RcodeServerFailure && m.Rcode != dns.RcodeRefused
	}
	if m.Authoritative && len(m.Answer) == 0 {
		m.Ns = []dns.RR{r.soaOf(q.name.apex)}
	}
	if q.edns {
		m.SetEdns0(maxPacketSize, q.dnssecOK)
	}
	answers := len(m.Answer)
	m.Truncate(q.maxSize)
	// Omitting additional records is not truncation (RFC 2181, section 9).
	if m.Truncated = len(m.Answer) < answers; m.Truncated {
		r.metrics.truncated.Inc()
	}
	r.metrics.queries[m.Rcode].Inc()
	return m.PackBuffer(buf)
}

func (r *responder) soaOf(apex string) *dns.SOA {
	soa := *r.soa
	soa.Hdr.Name = apex
	return &soa
}

// answer adds the records for a valid query to m and returns the response code.
func (r *responder) answer(m *dns.Msg, q *query) int {
	question := q.question[0]
	switch qtype := question.Qtype; q.name.kind {
	case outsideName:
		return dns.RcodeRefused
	case invalidName:
		return dns.RcodeNameError
	case zoneName:
	case apexName:
		if qtype == dns.TypeSOA || qtype == dns.TypeANY {
			m.Answer = append(m.Answer, r.soaOf(question.Name))
		} else if qtype == dns.TypeNS {
			m.Answer = append(m.Answer, &dns.NS{Hdr: header(question.Name, dns.TypeNS), Ns: r.soa.Ns})
		}
	case addressName:
		if qtype == addressType(q.name.ip) || qtype == dns.TypeANY {
			m.Answer = append(m.Answer, addressRecord(question.Name, q.name.ip))
		}
	default:
		rcode := r.answerService(m, q)
		if rcode != dns.RcodeNameError || !q.name.hasChildren {
			return rcode
		}
	}
	return dns.RcodeSuccess
}

func (r *responder) answerService(m *dns.Msg, q *query) int {
	name, question, now := &q.name, q.question[0], time.Now()
	s := r.subs.Find(name.service)
	if s == nil {
		return dns.RcodeServerFailure
	}
	v, state := s.Current(now)
	key := recordKey{tag: name.tag, zone: name.zone, qtype: question.Qtype, consul: name.apex == consulOrigin}
	switch {
	case state == downstream.Loading, state == downstream.Unavailable:
		return dns.RcodeServerFailure
	case v == nil, v.Deleted, name.tag != "" && !key.consul && v.TaggedRevisions(name.tag) == nil:
		return dns.RcodeNameError
	case name.datacenter != "" && !strings.EqualFold(name.datacenter, consul.Datacenter(v.Version.Region)):
		return dns.RcodeServerFailure // the service may exist there
	case len(v.Ports) > 0: // otherwise any port name selects the only port
		key.port = name.port
	}
	switch qtype := question.Qtype; {
	case name.kind == protocolName:
	case qtype == dns.TypeANY: // RFC 8482
		m.Answer = append(m.Answer, &dns.HINFO{Hdr: header(question.Name, dns.TypeHINFO), Cpu: "RFC8482"})
	case qtype == dns.TypeSRV, name.kind == serviceName && (qtype == dns.TypeA || qtype == dns.TypeAAAA):
		limit := min(maxAnswers, q.maxSize/minRecordSize) // more than can fit, unless it is maxAnswers
		set := s.Derive(key, now.Add(answerLifetime), func(v *view.Service) (*recordSet, bool) { return recordsFor(v, key, r.zone) })
		if set.addTo(m, question, limit); set.missing {
			return dns.RcodeNameError
		}
	case qtype == dns.TypeTXT && name.kind == serviceName:
		// Each pair is its own record, because some resolvers concatenate the strings of one.
		for _, pair := range r.describe(v) {
			m.Answer = append(m.Answer, &dns.TXT{Hdr: header(question.Name, dns.TypeTXT), Txt: []string{pair}})
		}
	}
	return dns.RcodeSuccess
}

// describe returns the view's version, age and guard state as key=value pairs.
func (r *responder) describe(v *view.Service) []string {
	status, age, _ := r.hub.Status(v.Name)
	guard := "none"
	if status.NackReason != "" {
		guard = "shrink-cap"
	} else if slices.ContainsFunc(v.Zones, func(z view.ZoneStatus) bool { return z.DegradedConfidence }) {
		guard = "fraction"
	}
	return []string{"version=" + v.Version.String(), fmt.Sprintf("age=%ds", age/time.Second), "guard=" + guard}
}
