package agent_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/agent"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestDefaultDeny_AgentConcealsServices(t *testing.T) {
	p := resolvertest.New(t)
	// The test server identifies the agent as a caller, so caller/* lets it receive the view.
	callers := authz.Deny.Publish([]string{"caller/*", "agent/m1/web"})
	p.Publish(view.Service{Name: "secret", Endpoints: []view.Endpoint{resolvertest.Endpoint("i1", "127.0.0.1:9")}, Attributes: view.Attributes{Callers: callers}})
	const web, job = "token-of-the-web", "token-of-the-job"
	l := start(t, p, t.TempDir(), agent.Config{Tokens: map[string]string{web: "web", job: "job"}})
	for l.getWithToken(web, "/v1/resolve/secret?wait=1s").text("service") != "secret" {
	}
	for _, path := range []string{"/v1/resolve/NAME", "/v1/resolve/NAME?wait=10ms", "/v1/prometheus/NAME"} {
		get := func(name string) string {
			return strings.ReplaceAll(fmt.Sprint(l.getWithToken(job, strings.Replace(path, "NAME", name, 1))), name, "NAME")
		}
		forbidden := make(chan string)
		go func() { forbidden <- get("secret") }()
		if unknown, forbidden := get("absent"), <-forbidden; forbidden != unknown {
			t.Errorf("%s: got %s for a forbidden name and %s for an unknown one", path, forbidden, unknown)
		}
	}
	if s := l.getWithToken(job, "/v1/status"); strings.Contains(fmt.Sprint(s), "secret") || strings.Contains(fmt.Sprint(s), "absent") || s.text("denied") != "0" {
		t.Errorf("the status distinguishes the names: %v", s)
	}
	if s := l.getWithToken(web, "/v1/status"); !strings.Contains(fmt.Sprint(s), "secret") {
		t.Errorf("the status of the allowed workload omits the service: %v", s)
	}
}
