package lease

import (
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestIssue_LimitsOpenChallenges(t *testing.T) {
	var v Verifier
	for range maxChallenges + 10 {
		v.Issue(Registration{Registrant: "a"})
	}
	if len(v.open) != maxChallenges {
		t.Errorf("%d challenges are open, want %d", len(v.open), maxChallenges)
	}
}

func TestFetch_RejectsNameThatResolvesToLoopback(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	address := strings.Replace(server.Listener.Addr().String(), "127.0.0.1", "localhost", 1)
	caller := identity.Peer{ID: identity.ID{Role: identity.Caller, Name: "m"}}
	_, err := new(Verifier).verifyServed(t.Context(), caller, "token", challenge{registration: Registration{Address: address}})
	var dialErr *net.OpError
	if !errors.As(err, &dialErr) {
		t.Errorf("got %v, want a dial error", err)
	}
}
