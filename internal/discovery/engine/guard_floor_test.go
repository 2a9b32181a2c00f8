package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
)

// syncClient sends the service's published view to a client in its wire format.
func syncClient(t *testing.T, l *runningEngine, name string, client *viewclient.CacheEntry) *viewclient.CacheEntry {
	t.Helper()
	synctest.Wait()
	v := l.View(name)
	change, err := wire.Change(wire.ChangeProto(viewdiff.NewChange(client.Received(), v), v.Epoch), "", v.Epoch)
	if err == nil {
		client, err = client.Apply(change, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestGuard_ClientsFollowPolicy(t *testing.T) {
	for name, tc := range map[string]struct {
		mode         policy.GuardMode
		fraction     float64
		decision     assemble.Decision
		failed, want int
	}{
		"honor":         {policy.HonorVerdicts, 0.5, assemble.Undecided, 6, 0},
		"serve all":     {policy.ServeAll, 0.5, assemble.Undecided, 6, 6},
		"low fraction":  {policy.ServeAll, 0.2, assemble.Undecided, 4, 2},
		"hold declined": {policy.HoldForOperator, 0.5, assemble.Declined, 5, 6},
		"hold accepted": {policy.HoldForOperator, 0.5, assemble.Accepted, 5, 1},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(6)
				l := r.startLeader()
				defer l.stop()
				declared := policy.DefaultPolicy()
				declared.Guard = policy.FractionGuard{Mode: tc.mode, Fraction: tc.fraction}
				r.setPolicy(declared)
				time.Sleep(3 * time.Second)
				client := syncClient(r.t, l, "s", nil)
				for i := range tc.failed {
					r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceStarting)
				}
				time.Sleep(3 * time.Second)
				if tc.decision != assemble.Undecided {
					if _, err := l.DecideEjections(r.t.Context(), "s", EjectionDecision{Decision: tc.decision}); err != nil {
						r.t.Fatal(err)
					}
					time.Sleep(3 * time.Second)
				}
				if got := syncClient(r.t, l, "s", client).Serving().InRotation(); got != tc.want {
					t.Errorf("client has %d endpoints in rotation, want %d", got, tc.want)
				}
			})
		})
	}
}
