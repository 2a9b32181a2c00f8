package host_test

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestAssign_RenewsTokenWithoutRestart(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	a := assignment(hosttest.TemplateOf(hosttest.Prints))
	instances := map[string]bool{}
	for _, a.Token = range []string{"first", "second"} {
		if err := r.Assign(a); err != nil {
			t.Fatal(err)
		}
		inst := r.awaitLive(t)
		if instances[inst.GetId()] = true; inst.GetAssignmentToken() != a.Token || len(instances) != 1 {
			t.Errorf("report = %v, want the first instance with token %q", inst, a.Token)
		}
	}
}
