package image

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestClient_AllowsPlainHTTPOnlyWhereConfigured(t *testing.T) {
	c := Client{Insecure: []string{"10.0.0.5:5000"}}
	for _, host := range []string{"127.0.0.1:5000", "[::1]:5000", "localhost", "10.0.0.5:5000"} {
		if !c.allowsHTTP(host) {
			t.Errorf("plain HTTP to %s is refused", host)
		}
	}
	for _, host := range []string{"10.0.0.5:5001", "192.168.1.1", "registry.local", "127.0.0.1.example.com"} {
		_, err := policyTransport{client: c}.RoundTrip(httptest.NewRequest(http.MethodGet, "http://"+host+"/v2/", nil))
		if !errors.Is(err, errPlainHTTP) {
			t.Errorf("plain HTTP to %s: %v, want it refused", host, err)
		}
	}
}

func TestCredentials_ApplyOnlyToTheirRegistry(t *testing.T) {
	for _, tc := range []struct {
		server, repository string
		want               bool
	}{
		{"ghcr.io", "ghcr.io/org/app", true},
		{"docker.io", "nginx", true},
		{"https://index.docker.io/v1/", "docker.io/org/app", true},
		{"ghcr.io", "ghcr.io.example.com/app", false},
		{"example.com:5000", "example.com/app", false},
	} {
		creds, credsErr := NewCredentials(tc.server, "user", "password")
		repo, repoErr := name.NewRepository(tc.repository)
		auth, err := creds.authenticator(t.Context(), repo, nil)
		if err := errors.Join(credsErr, repoErr, err); err != nil || (auth != authn.Anonymous) != tc.want {
			t.Errorf("%+v: authenticator = %v, %v", tc, auth, err)
		}
	}
}

func TestClient_ReachesLoopbackOnlyWhereAnOperatorChoseIt(t *testing.T) {
	var reached atomic.Bool
	private := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		reached.Store(true)
		w.WriteHeader(http.StatusNotFound)
	}))
	defer private.Close()
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			http.Redirect(w, r, private.URL, http.StatusFound)
		}
	}))
	defer registry.Close()
	address, other := registry.Listener.Addr().String(), private.Listener.Addr().String()
	for name, tc := range map[string]struct {
		insecure        []string
		registry, want  string
		local, reaching bool
	}{
		"an operator's registry":       {registry: address, want: ReasonNotFound, local: true, reaching: true},
		"redirect by a listed one":     {insecure: []string{address}, registry: address, want: ReasonAddressDenied},
		"redirect to a listed one":     {insecure: []string{address, other}, registry: address, want: ReasonNotFound, reaching: true},
		"another spelling of loopback": {registry: strings.Replace(other, "127.0.0.1", "0.0.0.0", 1), want: ReasonAddressDenied},
	} {
		reached.Store(false)
		c, reference := Client{Insecure: tc.insecure}, tc.registry+"/app"
		_, err := c.Resolve(t.Context(), reference, nil)
		if !errcode.HasReason(err, tc.want) || reached.Load() != tc.reaching || (c.LocalRegistry(reference) != "") != tc.local {
			t.Errorf("%s: %v, want %s; reached = %t, local = %q", name, err, tc.want, reached.Load(), c.LocalRegistry(reference))
		}
	}
}

func TestClient_RejectsRelativeRepositoryNames(t *testing.T) {
	for _, reference := range []string{"127.0.0.1:1/mine/../theirs:1", "127.0.0.1:1/./theirs:1", "127.0.0.1:1/team//app:1"} {
		if _, err := (Client{}).Resolve(t.Context(), reference, Credentials{}); !errors.Is(err, errcode.Invalid) {
			t.Errorf("Resolve(%q) = %v, want Invalid", reference, err)
		}
	}
}
