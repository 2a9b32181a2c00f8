package upstream

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestCall_URLEndpoint(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Received", "https://"+r.Host+r.RequestURI)
		}))
		s.EnableHTTP2, s.Config.ErrorLog = http2, log.New(io.Discard, "", 0)
		s.StartTLS()
		t.Cleanup(s.Close)
		p := NewPool(s.URL + "/v1/")
		t.Cleanup(func() { <-p.Close() })
		get := func(target string) (string, error) {
			req, _ := http.NewRequest(http.MethodGet, "http://pay.localhost"+target, nil)
			call := Call{HTTP2: http2}
			defer call.Close()
			resp, err := call.Do(t.Context(), p, req)
			if err != nil {
				return "", err
			}
			return resp.Header.Get("Received"), nil
		}

		p.origin.roots = x509.NewCertPool()
		if _, err := get("/"); !errors.As(err, new(*tls.CertificateVerificationError)) {
			t.Errorf("untrusted server: error = %v, want a verification error", err)
		}
		p.origin.roots.AddCert(s.Certificate())
		for target, want := range map[string]string{
			"/": "/v1/", "/a%2Fb?c=d": "/v1/a%2Fb?c=d", "/../x": "/v1/x", "/%2e%2e%2fx": "/v1/x",
		} {
			if got, err := get(target); got != s.URL+want {
				t.Errorf("HTTP/2 %t: GET %s arrived as %q, %v; want %s", http2, target, got, err, s.URL+want)
			}
		}
	}
}
