package image

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
)

func TestClient_AllowsPlainHTTPOnlyWhereConfigured(t *testing.T) {
	c := Client{Insecure: []string{"10.0.0.5:5000"}}
	for _, host := range []string{"127.0.0.1:5000", "[::1]:5000", "localhost", "10.0.0.5:5000"} {
		if !c.allowsHTTP(host) {
			t.Errorf("plain HTTP to %s is refused", host)
		}
	}
	for _, host := range []string{"10.0.0.5:5001", "192.168.1.1", "registry.local", "127.0.0.1.example.com"} {
		_, err := requireTLS{c}.RoundTrip(httptest.NewRequest(http.MethodGet, "http://"+host+"/v2/", nil))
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
