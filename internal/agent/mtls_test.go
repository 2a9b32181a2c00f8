package agent_test

import (
	"net/http"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
)

func TestAgent_PicksMTLSEndpointOnlyOnRequest(t *testing.T) {
	p, e := resolvertest.New(t), resolvertest.Endpoint("i1", "127.0.0.1:9")
	e.MTLS = true
	p.Set("payments", e)
	l := start(t, p, t.TempDir(), agent.Config{})
	l.awaitOK("/v1/resolve/payments")
	a := l.get("/v1/pick/payments?mtls=true")
	if e, _ := a.body["endpoint"].(map[string]any); e["mtls"] != true {
		t.Errorf("pick = %v, want an mTLS endpoint", a)
	}
	if a := l.get("/v1/pick/payments"); a.status != http.StatusBadRequest {
		t.Errorf("pick without mtls = %v, want 400", a)
	}
}
