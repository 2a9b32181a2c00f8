package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestCompareWorkloads_TellsAViewerNothingOfCredentials(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&pb.DeployRequest{Service: "pay-api", Instances: 3, Template: &pb.Template{
		Command: []string{"serve", "--password=hunter2"}, Env: map[string]string{"DB_PASSWORD": "hunter2", "COLOR": "mauve"},
	}})
	before := w.dumpStore()
	compare := func(guess string, grant rbac.Grant) string {
		body := fmt.Sprintf(`{"showValues": true, "deploys": [{"service": "pay-api",
			"template": {"command": ["serve", "--password=%s"], "env": {"DB_PASSWORD": %[1]q, "COLOR": "teal"}}}]}`, guess)
		req := httptest.NewRequestWithContext(asUser(w.ctx, grant), http.MethodPost, fairleadv1connect.ResourceServiceCompareWorkloadsProcedure, strings.NewReader(body))
		req.Header.Set("Content-Type", "application/json")
		resp := httptest.NewRecorder()
		w.ServeHTTP(resp, req)
		return resp.Body.String()
	}
	viewer := rbac.Grant{Role: rbac.Viewer}
	right, wrong := compare("hunter2", viewer), compare("swordfish", viewer)
	if right != wrong || !strings.Contains(right, "mauve") || strings.Contains(right, "hunter2") || strings.Contains(right, "instances") {
		t.Errorf("a viewer's right guess gives %s, and a wrong one %s", right, wrong)
	}
	if got := compare("swordfish", payDeployer); !strings.Contains(got, "hunter2") {
		t.Errorf("its deployer gets %s", got)
	}
	if got := compare("swordfish", searchDeployer); !strings.Contains(got, "permission_denied") {
		t.Errorf("another team gets %s", got)
	}
	if w.dumpStore() != before {
		t.Error("the store has changed")
	}
}
