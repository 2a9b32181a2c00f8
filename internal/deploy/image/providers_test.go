package image

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// startRegistry serves an index of eight images as app:1. admit sees each later request, and may answer it instead.
func startRegistry(t *testing.T, admit func(http.ResponseWriter, *http.Request) bool) (address string, index v1.ImageIndex) {
	var pushed atomic.Bool
	contents := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !pushed.Load() || admit(w, r) {
			contents.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	address = server.Listener.Addr().String()
	index, err := random.Index(16, 1, 8)
	noError(t, err)
	tag, err := name.NewTag(address + "/app:1")
	noError(t, err)
	noError(t, remote.WriteIndex(tag, index))
	pushed.Store(true)
	return address, index
}

func deny(w http.ResponseWriter, status int, code, message string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"errors": [{"code": %q, "message": %q}]}`, code, message)
	return false
}

// Docker Hub counts a GET of a manifest as a pull, but not a HEAD.
func TestClient_SparesDockerHubsPullLimit(t *testing.T) {
	var pulls atomic.Int32
	var exhausted, incomplete atomic.Bool
	address, _ := startRegistry(t, func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case !strings.Contains(r.URL.Path, "/manifests/"):
		case r.Method == http.MethodHead && incomplete.Load():
			return deny(w, http.StatusNotFound, "MANIFEST_UNKNOWN", "")
		case r.Method == http.MethodGet && exhausted.Load():
			w.Header().Set("Retry-After", "21600")
			return deny(w, http.StatusTooManyRequests, "TOOMANYREQUESTS", "the pull rate limit is reached")
		case r.Method == http.MethodGet:
			pulls.Add(1)
		}
		return true
	})
	hub := Client{hub: address}
	digest, err := hub.Resolve(t.Context(), address+"/app:1", nil)
	if err != nil || pulls.Load() != 0 {
		t.Fatalf("Resolve = %v after %d pulls, want none", err, pulls.Load())
	}
	pinned := address + "/app@" + digest
	for _, tc := range []struct {
		client Client
		pulls  int32
	}{{hub, 1}, {Client{}, 9}} { // another registry could lie about a variant
		pulls.Store(0)
		if err := tc.client.CheckVariants(t.Context(), pinned, nil); err != nil || pulls.Load() != tc.pulls {
			t.Errorf("CheckVariants = %v after %d pulls, want %d", err, pulls.Load(), tc.pulls)
		}
	}
	incomplete.Store(true)
	if err := hub.CheckVariants(t.Context(), pinned, nil); !errcode.HasReason(err, ReasonNotFound) {
		t.Errorf("CheckVariants without the variants = %v, want %s", err, ReasonNotFound)
	}
	exhausted.Store(true)
	if _, err := hub.Open(t.Context(), pinned, nil); !errcode.HasReason(err, ReasonRateLimited) || errcode.CodeOf(err) != errcode.Unavailable {
		t.Errorf("Open beyond the limit = %v, want %s", err, ReasonRateLimited)
	}
}

// ECR takes basic authentication, and answers an expired password with 403.
func TestClient_FollowsExpiringPasswords(t *testing.T) {
	var valid atomic.Pointer[string]
	address, _ := startRegistry(t, func(w http.ResponseWriter, r *http.Request) bool {
		_, password, ok := r.BasicAuth()
		if !ok {
			w.Header().Set("WWW-Authenticate", `Basic realm="registry"`)
			return deny(w, http.StatusUnauthorized, "UNAUTHORIZED", "")
		}
		return password == *valid.Load() || deny(w, http.StatusForbidden, "DENIED", "the token has expired")
	})
	dir := t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	noError(t, os.WriteFile(filepath.Join(dir, "config.json"), fmt.Appendf(nil, `{"credHelpers": {%q: "fake"}}`, address), 0o600))
	const helper = "#!/bin/sh\nprintf '{\"Username\": \"AWS\", \"Secret\": \"%s\"}' \"$CURRENT_PASSWORD\"\n"
	noError(t, os.WriteFile(filepath.Join(dir, "docker-credential-fake"), []byte(helper), 0o700))

	c := Client{SharedLogins: []string{address}}
	secret, err := NewCredentials(address, "AWS", "morning")
	noError(t, err)
	for _, password := range []string{"morning", "evening"} {
		valid.Store(&password)
		t.Setenv("CURRENT_PASSWORD", password)
		if _, err := c.Resolve(t.Context(), address+"/app:1", nil); err != nil {
			t.Errorf("in the %s, with the credential helper: %v", password, err)
		}
		if _, err := c.Resolve(t.Context(), address+"/app:1", secret); errcode.HasReason(err, ReasonAccessDenied) != (password == "evening") {
			t.Errorf("in the %s, with the morning's password: %v", password, err)
		}
	}
}

func TestTokenAdvice(t *testing.T) {
	for _, tc := range []struct {
		registry, password, advice string
		expires                    bool
	}{
		{"123456789012.dkr.ecr.eu-west-1.amazonaws.com", "x", "12 hours", true},
		{"123456789012.dkr-ecr.eu-west-1.on.aws", "x", "12 hours", true},
		{"ghcr.io", "ghs_ofAWorkflow", "GITHUB_TOKEN", true},
		{"ghcr.io", "ghp_classic", "read:packages", false},
		{"registry.example.com", "ghs_", "a machine's own login", false},
	} {
		hint := deniedHint(httptest.NewRequest(http.MethodGet, "https://"+tc.registry+"/token", nil))
		if expires := Expires(tc.registry, tc.password); !strings.Contains(hint, tc.advice) || expires != tc.expires {
			t.Errorf("%+v: expires = %t, and the hint is %q", tc, expires, hint)
		}
	}
}
