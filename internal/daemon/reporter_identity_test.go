package daemon

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestReporting_ServiceIsOneIdentityAcrossHosts(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"cart", "search"} {
		for _, host := range []string{"", "h1", "h2"} {
			peer := identity.Peer{
				ID:   identity.ID{TrustDomain: "test", Role: identity.Service, Name: name},
				Host: host, Serial: name + host,
			}
			role, caller, err := peerRole(identity.ContextWithPeer(t.Context(), peer))
			got := authz.Caller{Role: role, Name: caller}.String()
			if want := "service/" + name; got != want || err != nil {
				t.Errorf("on host %q: identity is %q (%v), want %q", host, got, err, want)
			}
		}
	}
}
