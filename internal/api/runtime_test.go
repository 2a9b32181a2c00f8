package api

import (
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// These requests do not come from the CLI, which names the runtime itself.
func TestDeploy_InheritsRuntime(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.put(service.KindHost.Name, "prod-1", fleet.Host{Name: "prod-1", Kubernetes: true})
	w.put(service.KindHost.Name, "a", fleet.Host{Name: "a"})
	w.put(service.KindDesired.Name, "pods", service.Desired{Service: "pods", Generation: 1, Template: workload.Template{Runtime: "prod-1"}})
	w.mustDeploy(&pb.DeployRequest{Service: "old"})
	if err := w.set("", &pb.DefaultRuntimeSpec{Runtime: "prod-1"}); err != nil {
		t.Fatal(err)
	}
	// Only hosts can run a process.
	for _, tc := range []struct {
		name       string
		generation int32
		runtime    string
		accepted   bool
	}{
		{"old", 1, "", true},
		{"new", 0, "", false},
		{"new", 0, "a", false},
		{"new", 0, "hosts", true},
		{"pods", 1, "", false},
		{"pods", 1, "hosts", true},
	} {
		template := &pb.Template{Command: []string{"sleep", "9"}, Runtime: tc.runtime}
		_, err := w.deploy(&pb.DeployRequest{Service: tc.name, ExpectedGeneration: tc.generation, Template: template})
		d, _, _, _ := records.Get(t.Context(), w.st, service.KindDesired, tc.name)
		if tc.accepted && (err != nil || d.Template.Runtime != "") || !tc.accepted && errcode.CodeOf(errcode.FromConnect(err)) != errcode.Invalid {
			t.Errorf("%+v: error = %v, stored runtime = %q", tc, err, d.Template.Runtime)
		}
	}
}
