package httpresolver_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/mtls"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/httpresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMTLS(t *testing.T) {
	srv, ca := resolvertest.New(t), mtlstest.NewCA(t, identity.CAOptions{})
	mtlstest.Trust(t, srv.IdentityDir(), ca.Dir("caller/any"))
	endpoint := func(id string, cfg *tls.Config) view.Endpoint {
		e := resolvertest.Endpoint(id, mtlstest.Serve(t, cfg, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if id == "bad" {
				t.Error("the wrong process received a request")
			}
			body, _ := io.ReadAll(r.Body)
			fmt.Fprintf(w, "%s %s", mtls.Client(r.TLS), body)
		})))
		e.MTLS = true
		return e
	}
	// open returns a function that posts to service web.
	open := func(t *testing.T, v view.Service, edit func(*resolver.Config)) (*resolver.Resolver, func() (string, error)) {
		srv.Publish(v)
		cfg := srv.Config(t.TempDir(), "web")
		cfg.Ejection.Disabled = true
		if edit != nil {
			edit(&cfg)
		}
		r, err := resolver.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		client := &http.Client{Transport: httpresolver.New(r)}
		t.Cleanup(func() { client.CloseIdleConnections(); r.Close() })
		if cfg.Fallback == nil {
			r.Await(t.Context(), "web")
		}
		return r, func() (string, error) {
			resp, err := client.Post("http://web/", "text/plain", strings.NewReader("data"))
			if err != nil {
				return "", err
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			return string(body), err
		}
	}
	web := func(endpoints ...view.Endpoint) view.Service {
		return view.Service{Name: "web", Endpoints: endpoints, Attributes: view.Attributes{Revoked: []string{"host/stolen", "deleted/web.old"}}}
	}
	good := endpoint("good", mtlstest.ServerTLS(ca.Issue("service/web", identity.ForWorkload("new"))))

	for name, tc := range map[string]struct {
		server *tls.Config
		want   error
	}{
		"other service":   {mtlstest.ServerTLS(ca.Issue("service/other")), resolver.ErrWrongIdentity},
		"revoked host":    {mtlstest.ServerTLS(ca.Issue("service/web", identity.ForHost("stolen"))), resolver.ErrRevoked},
		"deleted service": {mtlstest.ServerTLS(ca.Issue("service/web", identity.ForWorkload("old"))), resolver.ErrRevoked},
		"gateway":         {mtlstest.ServerTLS(ca.Issue("gateway/web")), resolver.ErrWrongIdentity},
		"plaintext":       {},
	} {
		t.Run(name, func(t *testing.T) {
			bad := endpoint("bad", tc.server)
			_, post := open(t, web(bad), nil)
			if _, err := post(); err == nil || tc.want != nil && !errors.Is(err, tc.want) {
				t.Errorf("error = %v, want %v", err, tc.want)
			}
			_, post = open(t, web(bad, good), nil)
			for range 20 {
				if got, err := post(); got != "caller/test data" {
					t.Fatalf("response = %q, %v", got, err)
				}
			}
		})
	}
	t.Run("activator", func(t *testing.T) {
		for server, want := range map[string]error{"gateway/g1": nil, "gateway/stolen": resolver.ErrRevoked, "service/web": resolver.ErrWrongIdentity} {
			cfg := mtlstest.ServerTLS(ca.Issue(server))
			cfg.VerifyConnection = func(cs tls.ConnectionState) error {
				if cs.ServerName != "web.fairlead.internal" {
					t.Errorf("server name = %q", cs.ServerName)
				}
				return nil
			}
			v := web(endpoint(view.ActivatorPrefix+"a", cfg))
			v.Revoked = []string{"gateway/stolen"}
			_, post := open(t, v, nil)
			if _, err := post(); !errors.Is(err, want) {
				t.Errorf("%s: error = %v, want %v", server, err, want)
			}
		}
	})
	t.Run("both kinds", func(t *testing.T) {
		plain := endpoint("plain", nil)
		plain.MTLS = false
		_, post := open(t, web(good, plain), nil)
		for seen := map[string]bool{}; !seen["caller/test data"] || !seen[" data"]; {
			got, err := post()
			if seen[got] = true; err != nil || len(seen) > 2 {
				t.Fatalf("response = %q, %v", got, err)
			}
		}
	})
	t.Run("revocation stops open connections", func(t *testing.T) {
		v := web(good)
		_, post := open(t, v, nil)
		_, err := post()
		if err != nil {
			t.Fatal(err)
		}
		v.Revoked = []string{"service/web"}
		srv.Publish(v)
		for end := time.Now().Add(20 * time.Second); err == nil && time.Now().Before(end); time.Sleep(time.Millisecond) {
			_, err = post()
		}
		if !errors.Is(err, resolver.ErrRevoked) {
			t.Errorf("error = %v", err)
		}
	})
	t.Run("required for fallback", func(t *testing.T) {
		srv.Stop()
		_, post := open(t, web(), func(c *resolver.Config) {
			c.RequireMTLS, c.Fallback = []string{"web"}, map[string][]string{"web": {good.Address, endpoint("bad", nil).Address}}
		})
		for range 10 {
			if got, err := post(); got != "caller/test data" {
				t.Fatalf("response = %q, %v", got, err)
			}
		}
	})
}
