package standby

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

// Deploying a pool may create its queue, which only the leader can do.
func TestProxy_ForwardsDeployThatRequiresLeader(t *testing.T) {
	named := func(name string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) })
	}
	upstream := httptest.NewTLSServer(named("leader"))
	defer upstream.Close()
	proxy := NewProxy(Config{
		Name: "standby", IsStandby: func(context.Context) bool { return true }, Written: func() uint64 { return 0 },
		Leader: func() leader.Info { return leader.Info{Address: upstream.Listener.Addr().String()} },
		TLS:    upstream.Client().Transport.(*http.Transport).TLSClientConfig.Clone,
	})
	defer proxy.Close()
	for header, want := range map[string]string{"": "standby", "true": "leader"} {
		req := httptest.NewRequest(http.MethodPost, fairleadv1connect.ServiceAPIServiceDeployProcedure, nil)
		req.Header.Set(rpcauth.LeaderRequiredHeader, header)
		resp := httptest.NewRecorder()
		proxy.Wrap(named("standby")).ServeHTTP(resp, req)
		if got := resp.Body.String(); got != want {
			t.Errorf("with header %q, the response is %q, want %q", header, got, want)
		}
	}
}

func TestProxy_ClientCannotMakeItDropCredentials(t *testing.T) {
	upstream := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Header.Get("Authorization")+"|"+r.Header.Get(rpcauth.PrincipalHeader))
	}))
	defer upstream.Close()
	proxy := NewProxy(Config{
		Name: "standby", IsStandby: func(context.Context) bool { return true }, Written: func() uint64 { return 0 },
		Leader: func() leader.Info { return leader.Info{Address: upstream.Listener.Addr().String()} },
		TLS:    upstream.Client().Transport.(*http.Transport).TLSClientConfig.Clone,
	})
	defer proxy.Close()
	for want, peer := range map[string]identity.Peer{
		"Bearer token|":            {ID: identity.ID{TrustDomain: "d", Role: identity.User, Name: "bob"}, User: &identity.UserInfo{}},
		"|spiffe://d/operator/ann": identity.LocalOperator("d", "ann"),
	} {
		req := httptest.NewRequestWithContext(identity.ContextWithPeer(t.Context(), peer), http.MethodPost, fairleadv1connect.SecretAPIServiceSetSecretProcedure, nil)
		req.Header.Set("Authorization", "Bearer token")
		req.Header.Set("Connection", "Authorization, "+rpcauth.PrincipalHeader)
		req.Header.Set(rpcauth.PrincipalHeader, "spiffe://d/operator/root")
		resp := httptest.NewRecorder()
		proxy.Wrap(nil).ServeHTTP(resp, req)
		if got := resp.Body.String(); got != want {
			t.Errorf("the leader received %q, want %q", got, want)
		}
	}
}

// A standby takes a refused connection to mean that the leader has exited.
func TestSendClaim_ReportsRefusedConnection(t *testing.T) {
	upstream := httptest.NewTLSServer(nil)
	proxy := NewProxy(Config{TLS: upstream.Client().Transport.(*http.Transport).TLSClientConfig.Clone})
	defer proxy.Close()
	upstream.Close()
	if _, err := proxy.SendClaim(t.Context(), upstream.Listener.Addr().String(), leader.Claim{}); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("SendClaim = %v, want ECONNREFUSED", err)
	}
}
