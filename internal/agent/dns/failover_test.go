package dns

import (
	"testing"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/view"
)

func TestBuildRecords_Failover(t *testing.T) {
	const instanceIP, gatewayIP = "10.0.0.1", "10.0.0.9"
	for _, c := range []struct {
		gatewayPort string
		key         recordKey
		want        string
	}{
		{"8080", recordKey{qtype: dns.TypeSRV}, gatewayIP},
		{"8080", recordKey{qtype: dns.TypeSRV, zone: "a"}, instanceIP},
		{"8080", recordKey{qtype: dns.TypeA}, instanceIP},
		{"80", recordKey{qtype: dns.TypeA}, gatewayIP},
	} {
		v := &view.Service{Name: "s", Endpoints: []view.Endpoint{{ID: "i1", Address: instanceIP + ":80", Zone: "a", Weight: 1000}}}
		v.Failover = view.Failover{Gateways: []string{gatewayIP + ":" + c.gatewayPort}, Regions: []view.RegionStatus{
			{Name: "eu", HealthyPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
		}}
		if got := buildRecords(federation.Route(v, federation.Signal{}), c.key, "a").primary; len(got) != 1 || got[0].ip.String() != c.want {
			t.Errorf("records for %+v with gateway port %s = %v, want %s", c.key, c.gatewayPort, got, c.want)
		}
	}
}

func TestBuildRecords_OmitGatewaysThatRequireMTLS(t *testing.T) {
	const gateway = view.MTLSScheme + "10.9.9.9:80"
	asleep, failing := view.Service{Endpoints: []view.Endpoint{view.Activator(gateway, "", "")}}, serviceAt("web", "10.0.0.1:80")
	failing.Failover = view.Failover{Gateways: []string{gateway}, Regions: []view.RegionStatus{
		{Name: "eu", HealthyPercent: 100}, {Name: "us", HealthyPercent: 100, AdmitPercent: 100},
	}}
	for v, want := range map[*view.Service]int{&asleep: 0, federation.Route(&failing, federation.Signal{}): 1} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV} {
			if got := buildRecords(v, recordKey{qtype: qtype}, "").primary; len(got) != want || want > 0 && got[0].ip.String() != "10.0.0.1" {
				t.Errorf("records of type %d for %v = %v", qtype, v.Endpoints, got)
			}
		}
	}
}

func TestBuildRecords_OmitALostZoneThatTheGuardKeeps(t *testing.T) {
	v := &view.Service{Name: "s", Endpoints: []view.Endpoint{
		{ID: "dead", Address: "10.0.0.1:80", Zone: "a", Weight: 1, Verdict: view.Ineligible, Capped: true},
		{ID: "returning", Address: "10.0.0.2:80", Zone: "b", Weight: 100, Verdict: view.Eligible, Capped: true},
	}}
	for zone, want := range map[string]string{"": "10.0.0.2", "a": "10.0.0.1"} {
		for _, clientZone := range []string{"", "a", "b"} {
			set := buildRecords(v, recordKey{qtype: dns.TypeSRV, zone: zone}, clientZone)
			if len(set.primary) != 1 || set.primary[0].ip.String() != want || len(set.standby) > 0 {
				t.Errorf("records of zone %q for a client in %q = %+v, want only %s", zone, clientZone, set, want)
			}
		}
	}
}
