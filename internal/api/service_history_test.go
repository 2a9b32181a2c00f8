package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func TestHistory_SaysWhoChangedWhatAndHowItEnded(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"one"}}})
	w.put(service.KindCatalog.Name, "hello", service.Catalog{
		Service: "hello", ObservedGeneration: 1, Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}},
	})
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Template: &fairleadv1.Template{
		Command: []string{"two", "postgres://app:hunter2@db/shop"}, Env: map[string]string{"TOKEN": "hunter2"},
	}})
	failed := sagaRecord(2, saga.Failed)
	failed.Code = service.FailureCrashLoop
	w.put(service.KindSaga.Name, "hello.s2", failed)
	for range 2 { // the second finds the first open, and joins it
		if _, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "hello", Instances: 3}); err != nil {
			t.Fatal(err)
		}
	}
	w.erase(service.KindSaga.Name, "hello.s2")

	resp, err := w.services.ListRevisions(w.ctx, &fairleadv1.ListRevisionsRequest{Service: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range resp.GetChanges() {
		var fields []string
		for _, d := range c.GetDiff() {
			fields = append(fields, d.GetField())
		}
		got = append(got, fmt.Sprint(c.GetGeneration(), " ", c.GetKind(), " by ", c.GetBy(), " ", fields, " ", c.GetState(), c.GetReasonCode()))
	}
	want := []string{"1 deploy by ann [] done", "2 deploy by ann [command env TOKEN] failedCrashLoop", "3 scale by ann [instances] open"}
	if !slices.Equal(got, want) {
		t.Errorf("changes = %q, want %q", got, want)
	}
	if strings.Contains(resp.String(), "hunter2") {
		t.Errorf("the history has a credential: %v", resp)
	}
}
