package dns

import (
	"math"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/view"
)

func exampleViews() []view.Service {
	db := view.Service{
		Name:       "db",
		Attributes: view.Attributes{Tags: []view.Tag{{Name: "new", Revisions: []string{"2"}}}},
		Endpoints: []view.Endpoint{
			{ID: "1", Address: "10.0.0.1:5432", Zone: "a", Weight: 1000},
			{ID: "2", Address: "10.0.0.1:5433", Zone: "a", Weight: 500, Revision: "2"},
			{ID: "3", Address: "10.0.0.3:5432", Zone: "B", Weight: 1000},
			{ID: "4", Address: "10.0.0.4:5432", Zone: "a"},
		},
	}
	web, tcp := serviceAt("web", "10.0.0.1:30001"), serviceAt("tcp", "10.0.0.1:30002")
	web.Endpoints[0].Zone = "a"
	web.Deployed, web.Gateways = true, []string{"10.1.0.1:80", "10.1.0.1:81", "10.1.0.2:80", "[fd00::1]:80"}
	tcp.Deployed, tcp.Zones = true, []view.ZoneStatus{{DegradedConfidence: true}}
	private := serviceAt("private", "10.0.0.1:80")
	private.Callers = []string{"*"}
	return []view.Service{
		db, web, tcp, private,
		{Name: "gone", Deleted: true},
		{Name: "idle", Empty: true},
		serviceAt("ip", "10.0.0.9:80"),
		serviceAt("mixed", "[fd00::2]:80", "DB.example.com:80", "https://example.com/path", "[fe80::1%eth0]:80", "a..b:80"),
	}
}

func TestAnswers(t *testing.T) {
	const (
		dbSRV = "NOERROR 0 32768 5433 10-0-0-1.ip, 0 65535 5432 10-0-0-1.ip, 1 65535 5432 10-0-0-3.ip"
		ipv6  = "fd000000000000000000000000000002.ip"
	)
	tests := []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"db", dns.TypeSRV, dbSRV},
		{"_pg._TCP.Db.FairLead.internal.", dns.TypeSRV, dbSRV},
		{"db", dns.TypeA, "NOERROR 10.0.0.1"},
		{"db", dns.TypeAAAA, "NOERROR"},
		{"db", dns.TypeMX, "NOERROR"},
		{"db", dns.TypeANY, `NOERROR "RFC8482" ""`},
		{"db", dns.TypeTXT, `NOERROR "age=2s", "guard=none", "version=i/1/1"`},
		{"tcp", dns.TypeTXT, `NOERROR "age=2s", "guard=fraction", "version=i/1/3"`},
		{"new---db", dns.TypeSRV, "NOERROR 0 65535 5433 10-0-0-1.ip"},
		{"db.b.zone", dns.TypeA, "NOERROR 10.0.0.3"},
		{"_pg._tcp.db.b.zone", dns.TypeSRV, "NOERROR 0 65535 5432 10-0-0-3.ip"},
		{"new---db.b.zone", dns.TypeSRV, "NOERROR"},
		{"db.c.zone", dns.TypeA, "NOERROR"},
		{"idle", dns.TypeSRV, "NOERROR"},
		{"mixed", dns.TypeSRV, "NOERROR 0 65535 80 db.example.com., 0 65535 80 " + ipv6},
		{"mixed", dns.TypeAAAA, "NOERROR fd00::2"},
		{"mixed", dns.TypeA, "NOERROR"},

		// Deployed services.
		{"web", dns.TypeA, "NOERROR 10.1.0.1, 10.1.0.2"},
		{"web", dns.TypeAAAA, "NOERROR fd00::1"},
		{"web", dns.TypeSRV, "NOERROR 0 65535 30001 10-0-0-1.ip"},
		{"web.a.zone", dns.TypeA, "NOERROR"},
		{"tcp", dns.TypeA, "NOERROR"},

		// Names that need no view.
		{"10-0-0-7.ip", dns.TypeA, "NOERROR 10.0.0.7"},
		{"10-0-0-7.ip", dns.TypeAAAA, "NOERROR"},
		{ipv6, dns.TypeAAAA, "NOERROR fd00::2"},
		{origin, dns.TypeNS, "NOERROR 127-0-0-1.ip"},
		{"FAIRLEAD.internal.", dns.TypeSOA, "NOERROR 127-0-0-1.ip hostmaster 1 3600 600 86400 5"},
		{origin, dns.TypeA, "NOERROR"},

		// Empty non-terminals, one of which is also a service.
		{"_tcp.db", dns.TypeSRV, "NOERROR"},
		{"_pg._tcp.db", dns.TypeA, "NOERROR"},
		{"b.zone", dns.TypeA, "NOERROR"},
		{"zone", dns.TypeA, "NOERROR"},
		{"ip", dns.TypeA, "NOERROR 10.0.0.9"},

		{"missing", dns.TypeA, "NXDOMAIN"},
		{"_tcp.missing", dns.TypeA, "NXDOMAIN"},
		{"private", dns.TypeSRV, "NXDOMAIN"},
		{"private", dns.TypeTXT, "NXDOMAIN"},
		{"gone", dns.TypeA, "NXDOMAIN"},
		{"old---db", dns.TypeA, "NXDOMAIN"},
		{"---db", dns.TypeA, "NXDOMAIN"},
		{"www.db", dns.TypeA, "NXDOMAIN"},
		{"_pg._udp.db", dns.TypeSRV, "NXDOMAIN"},
		{"10-0-0-256.ip", dns.TypeA, "NXDOMAIN"},

		{"example.com.", dns.TypeA, "REFUSED"},
		{"internal.", dns.TypeNS, "REFUSED"},
		{`db\.fairlead.internal.`, dns.TypeA, "REFUSED"},
		{origin, dns.TypeAXFR, "REFUSED"},
		{origin, dns.TypeIXFR, "REFUSED"},
	}
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, exampleViews()...)
		for _, test := range tests {
			if got := summary(f.ask(test.name, test.qtype)); got != test.want {
				t.Errorf("%s %s:\n got %s\nwant %s", test.name, dns.TypeToString[test.qtype], got, test.want)
			}
		}
		glue := f.ask("db", dns.TypeSRV).Extra
		if got := summary(&dns.Msg{Answer: glue}); got != "NOERROR 10.0.0.1, 10.0.0.3" {
			t.Errorf("additional records: %v", glue)
		}
	})
}

func TestRejectedQueries(t *testing.T) {
	f := newFixture(t, exampleViews()...)
	for name, test := range map[string]struct {
		edit func(*dns.Msg)
		want int
	}{
		"EDNS version 1":  {func(m *dns.Msg) { m.SetEdns0(1232, false).IsEdns0().SetVersion(1) }, dns.RcodeBadVers},
		"two OPT records": {func(m *dns.Msg) { m.SetEdns0(1232, false).SetEdns0(1232, false) }, dns.RcodeFormatError},
		"no question":     {func(m *dns.Msg) { m.Question = nil }, dns.RcodeFormatError},
		"two questions":   {func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }, dns.RcodeFormatError},
		"update":          {func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }, dns.RcodeNotImplemented},
		"class CH":        {func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }, dns.RcodeRefused},
	} {
		q := newQuery("db", dns.TypeA)
		test.edit(q)
		if m := f.exchange(q, true); m.Rcode != test.want || len(m.Answer) > 0 {
			t.Errorf("%s: want response code %d, got:\n%v", name, test.want, m)
		}
	}
	if n := count(f.metrics.malformed); n != 3 || f.retained.Load() != 0 {
		t.Errorf("counted %d malformed queries and subscribed to %d services, want 3 and 0", n, f.retained.Load())
	}
}

func TestLargeService(t *testing.T) {
	const endpoints = 3000
	f := newFixture(t, largeService("big", endpoints), largeService("medium", 8))
	for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV} {
		for _, size := range []uint16{0, 100, 1232, 65535} {
			q := newQuery("big", qtype)
			if size > 0 {
				q.SetEdns0(size, false)
			}
			if m := f.exchange(q, true); !m.Truncated || len(m.Answer) == 0 {
				t.Errorf("UDP size %d: truncated is %t with %d answers", size, m.Truncated, len(m.Answer))
			}
		}
		// The chance that 400 answers miss an endpoint is below 1e-11.
		seen := map[string]bool{}
		for range 400 {
			m := f.exchange(newQuery("big", qtype), false)
			if m.Truncated || len(m.Answer) != maxAnswers {
				t.Fatalf("TCP: truncated is %t with %d answers", m.Truncated, len(m.Answer))
			}
			for _, rr := range m.Answer {
				seen[rr.String()] = true
			}
		}
		if len(seen) != endpoints {
			t.Errorf("answers named %d endpoints, want %d", len(seen), endpoints)
		}
	}
	if m := f.ask("medium", dns.TypeSRV); m.Truncated || len(m.Answer) != 8 || len(m.Extra) == 8 {
		t.Errorf("want all answers without truncation, and only some additional records:\n%v", m)
	}
	if n := count(f.metrics.truncated); n != 8 {
		t.Errorf("counted %d truncated responses, want 8", n)
	}
}

func TestFirstAddressFollowsTheSplit(t *testing.T) {
	v := largeService("web", 3)
	v.Endpoints[0].Revision = "canary"
	v.Shares = []view.Share{{Percent: 90, Revisions: []string{""}}, {Percent: 10, Revisions: []string{"canary"}}}
	f := newFixture(t, v)
	const queries = 10_000
	first := map[string]float64{}
	for range queries {
		first[f.ask("web", dns.TypeA).Answer[0].(*dns.A).A.String()] += 1.0 / queries
	}
	for ip, want := range map[string]float64{"10.0.0.0": 0.1, "10.0.0.1": 0.45, "10.0.0.2": 0.45} {
		if math.Abs(first[ip]-want) > 0.04 { // eight standard deviations
			t.Errorf("%s is first in %.3f of the answers, want %.2f", ip, first[ip], want)
		}
	}
}

func FuzzQuery(f *testing.F) {
	views := append(exampleViews(), largeService("big", 300))
	server := newFixture(f, views...)
	for _, v := range views {
		server.load(f.Context(), v.Name)
		for _, q := range []*dns.Msg{
			newQuery(v.Name, dns.TypeA), newQuery("_x._tcp.new---"+v.Name+".a.zone", dns.TypeSRV),
			newQuery(v.Name, dns.TypeSRV).SetEdns0(1232, true), newQuery("10-0-0-1.ip", dns.TypeANY),
		} {
			packet, _ := q.Pack()
			f.Add(packet, true)
			f.Add(packet[:len(packet)-3], false)
		}
	}
	f.Fuzz(func(t *testing.T, packet []byte, udp bool) {
		if q, ok := server.parse(packet, udp); ok {
			checkedResponse(t, server.responder, &q)
		}
	})
}

func BenchmarkRespond(b *testing.B) {
	f := newFixture(b, largeService("web", 5))
	f.load(b.Context(), "web")
	for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV} {
		packet, _ := newQuery("web", qtype).Pack()
		buf := make([]byte, maxPacketSize)
		b.Run(dns.TypeToString[qtype], func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				q, _ := f.parse(packet, true)
				f.respond(&q, buf)
			}
		})
	}
}
