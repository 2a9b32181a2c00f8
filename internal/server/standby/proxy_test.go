package standby

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

// Deploying a pool may create its queue, which only the leader can do.
func TestProxy_ForwardsDeployThatRequiresLeader(t *testing.T) {
	named := func(name string) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) })
	}
	upstream := httptest.NewTLSServer(named("leader"))
	defer upstream.Close()
	proxy := NewProxy(Config{
		Name: "standby", IsStandby: func() bool { return true },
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
