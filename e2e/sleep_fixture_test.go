//go:build integration || slow

package e2e

import (
	"path/filepath"
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/resolver"
)

// deploySleepy deploys a service that scales to zero soon after its last request. args end with the
// command.
func (w *fixture) deploySleepy(service string, args ...string) {
	w.t.Helper()
	w.must(append([]string{"deploy", service, "--min-instances", "0", "--max-instances", "3", "--idle-timeout", "2s"}, args...)...)
}

// waitAsleep waits until the service has only dormant slots, and checks that this raises no alert.
func (w *fixture) waitAsleep(service string) {
	w.t.Helper()
	var s *pb.GetStatusResponse
	eventually(w.t, service+" is scaled to zero", func() bool {
		s = query[pb.GetStatusResponse](w, "status", service)
		return s.GetHealth().GetReasonCode() == "ScaledToZero" &&
			!slices.ContainsFunc(s.GetInstances(), func(i *pb.InstanceStatus) bool { return i.GetState() != "dormant" })
	})
	if len(s.GetAlerts()) > 0 {
		w.t.Errorf("sleeping service %s has alerts: %v", service, s.GetAlerts())
	}
}

// resolverFor returns a resolver in the test's process that has the service's view.
func (w *fixture) resolverFor(t *testing.T, service string) *resolver.Resolver {
	t.Helper()
	identity := filepath.Join(t.TempDir(), "identity")
	w.must("identity", "caller", "client-of-"+service, "--out", identity)
	r, err := resolver.Open(t.Context(), resolver.Config{StateDir: t.TempDir(), Services: []string{service}, Servers: []string{w.api}, IdentityDir: identity})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	if err := r.Await(t.Context(), service); err != nil {
		t.Fatal(err)
	}
	return r
}

func viewIsScaledToZero(r *resolver.Resolver, service string) bool {
	got, err := r.Resolve(service)
	return err == nil && got.View.ScaledToZero
}
