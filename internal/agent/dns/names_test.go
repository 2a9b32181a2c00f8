package dns

import (
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/view"
)

func TestConsulNamesPortsAndAliases(t *testing.T) {
	ledger := serviceAt("ledger", "10.0.0.1:8000", "10.0.0.2:8000", "10.0.0.3:8000")
	ledger.Ports, ledger.ConsulTags = []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 81}}, []string{"all"}
	ledger.Endpoints[0].Metadata = view.Metadata{Tags: []string{"V1.2"}, Ports: map[string]int{"admin": 9000}}.Encode()
	ledger.Endpoints[2].Revision, ledger.Tags = "new", []view.Tag{{Name: "next", Revisions: []string{"new"}}}
	ledger.Shares = []view.Share{{Percent: 100, Revisions: []string{""}}, {Revisions: []string{"new"}}}
	directory := view.Service{Name: view.DirectoryName, Attributes: view.Attributes{Callers: []string{"agent/*"}, Directory: []view.DirectoryEntry{
		{Name: "ledger", Aliases: []string{"ledger.books.svc.cluster.local"}},
		{Name: "private", Aliases: []string{"private.example.com"}, Callers: []string{"service/web"}},
	}}}
	const both, first = "NOERROR 10.0.0.1, 10.0.0.2", "NOERROR 0 65535 8000 0a000001.addr.dc1.consul."
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, append(exampleViews(), ledger, directory)...)
		for _, test := range []struct {
			name  string
			qtype uint16
			want  string
		}{
			{"Ledger.Service.Consul.", dns.TypeA, both},
			{"ledger.service.consul.", dns.TypeAAAA, "NOERROR"},
			{"all.ledger.service.dc1.consul.", dns.TypeA, both},
			{"v1.2.ledger.service.consul.", dns.TypeSRV, first},
			{"next.ledger.service.consul.", dns.TypeA, "NOERROR 10.0.0.3"},
			{"_ledger._tcp.service.consul.", dns.TypeSRV, first + ", 0 65535 8000 0a000002.addr.dc1.consul."},
			{"_ledger._next.service.dc1.consul.", dns.TypeA, "NOERROR 10.0.0.3"},
			{"web.service.consul.", dns.TypeA, "NOERROR 10.0.0.1"}, // deployed
			{"0a000001.addr.dc1.consul.", dns.TypeA, "NOERROR 10.0.0.1"},
			{"service.consul.", dns.TypeA, "NOERROR"},
			{"dc1.consul.", dns.TypeA, "NOERROR"},
			{"_tcp.service.dc1.consul.", dns.TypeA, "NOERROR"},
			{"other.ledger.service.consul.", dns.TypeA, "NXDOMAIN"},
			{"idle.service.consul.", dns.TypeA, "NXDOMAIN"},
			{"private.service.consul.", dns.TypeA, "NXDOMAIN"},
			{"__directory._tcp.service.consul.", dns.TypeTXT, "NXDOMAIN"},
			{"n1.node.consul.", dns.TypeA, "NXDOMAIN"},
			{"0a.addr.consul.", dns.TypeA, "NXDOMAIN"},
			{"ledger.service.dc2.consul.", dns.TypeA, "SERVFAIL"},

			{"_admin._tcp.ledger", dns.TypeSRV, "NOERROR 0 65535 9000 10-0-0-1.ip"},
			{"_http._tcp.next---ledger", dns.TypeSRV, "NOERROR 0 65535 8000 10-0-0-3.ip"},
			{"_other._tcp.ledger", dns.TypeSRV, "NXDOMAIN"},

			{"Ledger.books.svc.cluster.local.", dns.TypeA, both},
			{"ledger.books.svc.cluster.local.", dns.TypeAAAA, "NOERROR"},
			{"_admin._tcp.ledger.books.svc.cluster.local.", dns.TypeSRV, "NOERROR 0 65535 9000 10-0-0-1.ip"},
			{"other.books.svc.cluster.local.", dns.TypeA, "REFUSED"},
			{"private.example.com.", dns.TypeA, "REFUSED"},
		} {
			if got := summary(f.ask(test.name, test.qtype)); got != test.want {
				t.Errorf("%s %s:\n got %s\nwant %s", test.name, dns.TypeToString[test.qtype], got, test.want)
			}
		}
	})
}

func TestAddresses_OfMixedSources(t *testing.T) {
	const vm, host, gateway = "NOERROR 10.0.0.1", "NOERROR 10.0.0.2", "NOERROR 10.0.0.9"
	const consulName = "s.service.consul."
	for _, test := range []struct {
		deployedPercent       int
		gatewayPort, name, is string
	}{
		{0, "8080", "s", vm},
		{0, "8080", "next---s", gateway},
		{50, "", "s", vm},
		{50, "8080", "s", vm},
		{50, "8080", "old---s", vm},
		{50, "8000", "s", gateway}, // the port of the VMs
		{50, "80", "s", gateway},   // the declared port
		{100, "8080", "s", gateway},
		{100, "", "s", "NOERROR"},
		{50, "8080", consulName, vm},
		{100, "8080", consulName, host},
	} {
		v := serviceAt("s", "10.0.0.1:8000", "10.0.0.2:30001")
		v.Endpoints[0].Revision, v.Endpoints[1].Revision = "vms", "s-1"
		v.Deployed, v.Ports = test.deployedPercent > 0, []view.Port{{Name: "http", Number: 80}}
		v.Tags = []view.Tag{{Name: "next", Revisions: []string{"s-1"}}, {Name: "old", Revisions: []string{"vms"}}}
		v.Shares = []view.Share{
			{Percent: 100 - test.deployedPercent, Source: "vms", Revisions: []string{"vms"}}, {Percent: test.deployedPercent, Revisions: []string{"s-1"}},
		}
		if test.gatewayPort != "" {
			v.Gateways = []string{"10.0.0.9:" + test.gatewayPort}
		}
		if got := summary(newFixture(t, v).ask(test.name, dns.TypeA)); got != test.is {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}
