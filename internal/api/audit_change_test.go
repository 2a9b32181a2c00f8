package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func newAuditedFixture(t *testing.T) *fixture {
	w := newFixture(t, audit.Store{Store: memory.Open(memory.Options{})})
	w.configure(func(c *Config) { c.Audit = audit.NewRecorder(c.Store, nil) })
	return w
}

// auditedChanges returns the changes in the audit log, oldest first.
func (w *fixture) auditedChanges() (changes []*fairleadv1.ServiceChange) {
	w.t.Helper()
	page, err := fairleadv1connect.NewAuditAPIServiceClient(http.DefaultClient, w.url).ListAuditRecords(w.ctx, &fairleadv1.ListAuditRecordsRequest{})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, r := range slices.Backward(page.GetRecords()) {
		if r.GetChange() != nil {
			changes = append(changes, r.GetChange())
		}
	}
	return changes
}

func TestAudit_ShowsTheChangesOfTheHistory(t *testing.T) {
	t.Parallel()
	w := newAuditedFixture(t)
	deploy := func(program string, generation int32) *fairleadv1.DeployRequest {
		return &fairleadv1.DeployRequest{Service: "web", ExpectedGeneration: generation, Template: &fairleadv1.Template{Command: []string{program}}}
	}
	w.mustDeploy(deploy("one", 0))
	if _, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "web", Instances: 3}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.resources.ApplyResources(w.ctx, &fairleadv1.ApplyResourcesRequest{Deploys: []*fairleadv1.DeployRequest{deploy("two", 2)}}); err != nil {
		t.Fatal(err)
	}
	w.mustDeploy(deploy("two", 3)) // changes nothing
	if _, err := w.services.Deploy(w.ctx, deploy("three", 1)); err == nil {
		t.Fatal("a deploy at an outdated generation succeeded")
	}

	history, err := w.services.ListRevisions(w.ctx, &fairleadv1.ListRevisionsRequest{Service: "web"})
	if err != nil {
		t.Fatal(err)
	}
	got, want := w.auditedChanges(), history.GetChanges()
	if len(want) != 3 || !slices.EqualFunc(got, want, func(a, b *fairleadv1.ServiceChange) bool { return proto.Equal(a, b) }) {
		t.Fatalf("the audit log has\n%v\nand the history\n%v", got, want)
	}
	if got[0].GetState() != "superseded" || got[1].GetDiff()[0].GetAfter() != "3" {
		t.Errorf("changes = %v, want a superseded deploy, and then a scale to 3", got)
	}

	// A later service of the same name says nothing about how they ended.
	if _, err := w.st.Apply(w.ctx, store.Transaction{ID: "delete", Writes: []store.Write{records.Removal(service.KindDesired, "web")}}); err != nil {
		t.Fatal(err)
	}
	if got := w.auditedChanges(); len(got) != 3 || got[0].GetState() != "" {
		t.Errorf("after the deletion, changes = %v, want three without a state", got)
	}
	w.mustDeploy(deploy("four", 0))
	if got := w.auditedChanges(); len(got) != 4 || got[0].GetState() != "" || got[3].GetState() != "open" {
		t.Errorf("changes = %v, want a state only for the last", got)
	}
}

func TestAudit_ChangesOmitWhatRequestsOmit(t *testing.T) {
	t.Parallel()
	const canary = "hunter2"
	w := newAuditedFixture(t)
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "web", Template: &fairleadv1.Template{Command: []string{"app"}}})
	values := map[string]string{"NOTE": canary}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "web", ExpectedGeneration: 1, Annotations: values, Template: &fairleadv1.Template{
		Command: []string{"app"}, Env: values, Metadata: &fairleadv1.RevisionMetadata{Annotations: values},
		ReadinessProbe: &fairleadv1.Probe{Type: "http", Path: "/", Headers: values},
	}})
	diff := w.auditedChanges()[1].GetDiff()
	if len(diff) != 4 || strings.Contains(fmt.Sprint(diff), canary) {
		t.Errorf("diff = %v, want four settings without their values", diff)
	}
}
