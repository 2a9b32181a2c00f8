package explain

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestDescribeHTTPS(t *testing.T) {
	now := time.Unix(1e9, 0)
	soon, later := now.Add(time.Hour), now.AddDate(0, 2, 0)
	const url = "https://shop.example.com/"
	type certs = []routing.HostCertificate // one for each gateway
	for _, tt := range []struct {
		certs        certs
		url, reasons string
	}{
		{certs{{NotAfter: later}, {NotAfter: later}}, url, "Ready"},
		{certs{{NotAfter: soon, ACME: true}, {ACME: true}}, "", "Ready Pending"},
		{certs{{}}, "", "Missing"},
		{certs{{ACME: true, Error: "x"}}, "", "IssuanceFailed"},
		{certs{{ACME: true, Error: "x", NotAfter: soon}}, url, "RenewalFailed"},
		{certs{{NotAfter: soon}}, url, "Expiring"},
		{certs{{NotAfter: now}}, "", "Expired"},
		{certs{{Host: "*.example.com"}, {Host: "*.example.com", ACME: true, Error: "x"}}, "", "Missing IssuanceFailed"},
		{certs{{NotAfter: later, Host: "*.example.com"}}, "", "Ready"},
		{certs{{NotAfter: later, Host: "shop.localhost"}, {NotAfter: later}}, url, "Ready Ready"},
		{certs{{NotAfter: later, Service: "other"}}, "", ""},
	} {
		var gateways []routing.GatewayState
		for _, c := range tt.certs {
			c.Service, c.Host = cmp.Or(c.Service, "shop"), cmp.Or(c.Host, "shop.example.com")
			report := &routing.HTTPSReport{Port: 443, Certificates: certs{c}}
			gateways = append(gateways, routing.GatewayState{Connected: true, HTTPS: report})
		}
		got := DescribeHTTPS("shop", nil, gateways, now)
		var reasons []string
		for _, a := range slices.Concat(got.States, got.Alerts.Notes()) {
			reasons = append(reasons, strings.TrimPrefix(string(a.Reason), "Certificate"))
		}
		for _, a := range got.States {
			if pending := a.Reason == "CertificatePending"; pending != (a.Details["url"] == url) {
				t.Errorf("%s has the future URL %q", a.Reason, a.Details["url"])
			}
		}
		if got.URL != tt.url || strings.Join(reasons, " ") != tt.reasons {
			t.Errorf("%+v: got %q, %v; want %q, %s", tt.certs, got.URL, reasons, tt.url, tt.reasons)
		}
	}
}
