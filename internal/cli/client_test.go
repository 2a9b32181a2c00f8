package cli

import (
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type roundTripFunc func(*http.Request) (*http.Response, error)

func (a roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return a(r) }

func TestSlowWarningTransport_WarnsOnce(t *testing.T) {
	for _, x := range []struct {
		name, kind string
		delay      time.Duration
		want       int
	}{
		{"fast response", "application/proto", time.Second, 0},
		{"slow response", "application/proto", time.Minute, 1},
		{"idle stream", "application/connect+proto", time.Hour, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			warnings := 0
			p := &slowWarningTransport{threshold: slowResponseThreshold, warn: func() { warnings++ }, next: roundTripFunc(func(*http.Request) (*http.Response, error) {
				time.Sleep(x.delay)
				synctest.Wait()
				return &http.Response{Body: http.NoBody}, nil
			})}
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://fairlead/", strings.NewReader(""))
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Content-Type", x.kind)
			resp, err := p.RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			if err := resp.Body.Close(); err != nil || warnings != x.want {
				t.Errorf("%s: unexpected warning count %d or error %v", x.name, warnings, err)
			}
		})
	}
}

func TestSlowWarningTransport_WarnsOfAStaleResponse(t *testing.T) {
	for stale, header := range map[bool]http.Header{true: {rpcauth.StaleHeader: {"true"}}, false: {}} {
		warned := false
		p := &slowWarningTransport{threshold: time.Hour, warnStale: func() { warned = true }, next: roundTripFunc(func(*http.Request) (*http.Response, error) {
			return &http.Response{Header: header, Body: http.NoBody}, nil
		})}
		resp, err := p.RoundTrip(httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil))
		if err != nil || resp.Body.Close() != nil || warned != stale {
			t.Errorf("stale = %v: warned = %v, error = %v", stale, warned, err)
		}
	}
}

func TestAPIError_ExplainsRejectedCertificate(t *testing.T) {
	alert := &net.OpError{Op: "remote error", Err: tls.AlertError(42)} // bad_certificate
	err := apiError(connect.NewError(connect.CodeUnavailable, alert))
	if !errors.Is(err, errCertificateRejected) || errcode.HintOf(err) == "" || isRetryable(err) {
		t.Errorf("apiError = %v, want a final error with a hint", err)
	}
}
