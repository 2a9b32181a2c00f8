package api

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestAuthorize_OnlyDeployersSeeCredentials(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	template := &pb.Template{
		Command: []string{"serve", "postgres://app:hunter2@db"}, Env: map[string]string{"DB_PASSWORD": "hunter2", "COLOR": "mauve"},
		ReadinessProbe: &pb.Probe{Type: "exec", Command: []string{"mysqladmin", "-phunter2"}},
	}
	w.mustDeploy(&pb.DeployRequest{Service: "pay-api", Template: template})
	viewer := rbac.Grant{Role: rbac.Viewer}
	for _, c := range []struct {
		grants rbac.Grants
		sees   bool
	}{{rbac.Grants{viewer}, false}, {rbac.Grants{viewer, searchDeployer}, false}, {rbac.Grants{payDeployer}, true}} {
		ctx := asUser(w.ctx, c.grants...)
		req := httptest.NewRequestWithContext(ctx, http.MethodPost, fairleadv1connect.ServiceAPIServiceGetServiceProcedure, strings.NewReader(`{"service": "pay-api"}`))
		req.Header.Set("Content-Type", "application/json")
		resp := httptest.NewRecorder()
		w.ServeHTTP(resp, req)
		jobs := &pb.ListJobsResponse{Jobs: []*pb.Job{{Name: "report", Spec: &pb.JobSpec{Template: proto.CloneOf(template)}}}}
		w.api.deps.authorizer.permissions(ctx).hideCredentials(ctx, jobs, "")
		for _, got := range []string{resp.Body.String(), jobs.String()} {
			if !strings.Contains(got, "mauve") || strings.Contains(got, "hunter2") != c.sees {
				t.Errorf("as %s: %s", c.grants, got)
			}
		}
	}
}

func TestAuthorize_RefusesATemplateWithHiddenCredentials(t *testing.T) {
	t.Parallel()
	for _, template := range []*pb.Template{
		{Command: []string{"serve", "--password", "hunter2"}},
		{Env: map[string]string{"DB_PASSWORD": "hunter2"}},
		{Sidecars: []*pb.Sidecar{{LivenessProbe: &pb.Probe{Path: "/?token=hunter2"}}}},
	} {
		request := &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{{Template: template}}}
		if err := checkNothingHidden(request); err != nil {
			t.Errorf("%v: %v", template, err)
		}
		if workloadpb.HideCredentials(template); strings.Contains(template.String(), "hunter2") || checkNothingHidden(request) == nil {
			t.Errorf("%v shows the credential, or is accepted", template)
		}
	}
}

func TestAudit_RecordsNoCredentialsOfATemplate(t *testing.T) {
	t.Parallel()
	probe := &pb.Probe{Command: []string{"redis-cli", "-a", "hunter2", "ping"}}
	request := &pb.DeployRequest{Template: &pb.Template{Command: []string{"serve", "--password", "hunter2"}, ReadinessProbe: probe}}
	if recorded := string(audit.Redact(withoutCredentials(request))); strings.Contains(recorded, "hunter2") || !strings.Contains(recorded, "redis-cli") {
		t.Errorf("the record is %s", recorded)
	}
	if probe.GetCommand()[2] != "hunter2" {
		t.Errorf("the request has changed: %v", request)
	}
}
