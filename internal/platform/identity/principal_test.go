package identity

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestGuard_OnlyControlMayForwardAPrincipal(t *testing.T) {
	authority := newAuthority(t, time.Now)
	const operator, caller = "spiffe://fairlead/operator/other", "spiffe://fairlead/caller/other"
	for _, tc := range []struct {
		role   Role
		header string
		want   string // principal passed to the handler; empty if the request is denied
	}{
		{Control, operator, "other"},
		{Control, caller, ""},
		{Control, "malformed", ""},
		{Control, "", ""},
		{Operator, operator, "self"},
		{Caller, operator, ""},
	} {
		leaf := newRole(t, authority, tc.role, "self", time.Now).current.leaf
		r := httptest.NewRequest(http.MethodPost, "/fairlead.v1.ServiceAPIService/ScaleService", nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
		r.Header.Set(PrincipalHeader, tc.header)
		got := ""
		handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			got = PeerFromContext(r.Context()).ID.Name
		})
		Guard{Socket: SocketControl}.HTTP(handler).ServeHTTP(httptest.NewRecorder(), r)
		if got != tc.want {
			t.Errorf("%s forwarding %q: principal = %q, want %q", tc.role, tc.header, got, tc.want)
		}
	}
}
