package rpcauth

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestGuard_OnlyControlMayForwardAPrincipal(t *testing.T) {
	ca := newCA(t, time.Now)
	const operator, caller = "spiffe://fairlead/operator/other", "spiffe://fairlead/caller/other"
	for _, tc := range []struct {
		role   identity.Role
		header string
		want   string // principal passed to the handler; empty if the request is denied
	}{
		{identity.Control, operator, "other"},
		{identity.Control, caller, ""},
		{identity.Control, "malformed", ""},
		{identity.Control, "", ""},
		{identity.Operator, operator, "self"},
		{identity.Caller, operator, ""},
	} {
		leaf := leafOf(t, newRole(t, ca, tc.role, "self", time.Now))
		r := httptest.NewRequest(http.MethodPost, "/fairlead.v1.ServiceAPIService/ScaleService", nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
		r.Header.Set(PrincipalHeader, tc.header)
		got := ""
		handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			got = identity.PeerFromContext(r.Context()).ID.Name
		})
		Guard{Socket: SocketControl}.HTTP(handler).ServeHTTP(httptest.NewRecorder(), r)
		if got != tc.want {
			t.Errorf("%s forwarding %q: principal = %q, want %q", tc.role, tc.header, got, tc.want)
		}
	}
}

func TestGuard_OnlyControlMayForwardAWorkload(t *testing.T) {
	ca := newCA(t, time.Now)
	sibling := identity.Peer{
		ID:          identity.ID{TrustDomain: identity.DefaultTrustDomain, Role: identity.Service, Name: "web"},
		Attestation: identity.Attestation{Binding: "b", Source: "prod", Workload: "sibling"},
	}
	for role, want := range map[identity.Role]identity.Attestation{identity.Control: sibling.Attestation, identity.Service: {}} {
		r := httptest.NewRequest(http.MethodPost, "/fairlead.v1.WorkloadService/ReportSelf", nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leafOf(t, newRole(t, ca, role, "web", time.Now))}}
		r.Header.Add(attestationHeader, "workload=forged")
		SetPrincipal(r.Header, nil, sibling)
		got := identity.Attestation{Workload: "not called"}
		handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = identity.PeerFromContext(r.Context()).Attestation })
		Guard{Socket: SocketControl}.HTTP(handler).ServeHTTP(httptest.NewRecorder(), r)
		if got != want {
			t.Errorf("%s: attestation = %+v, want %+v", role, got, want)
		}
	}
}
