package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// syncClient sends the service's published view to a client in its wire format.
func syncClient(t *testing.T, l *leading, name string, client *view.HeldService) *view.HeldService {
	t.Helper()
	synctest.Wait()
	v := l.View(name)
	change, err := wire.Change(wire.ChangeProto(v.ChangeFrom(client.Told()), v.Epoch), "", v.Epoch)
	if err == nil {
		client, err = client.Take(change, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestGuard_ClientsFollowPolicy(t *testing.T) {
	for name, tc := range map[string]struct {
		mode         view.GuardMode
		fraction     float64
		decision     view.Decision
		failed, want int
	}{
		"honour":        {view.Honour, 0.5, view.Undecided, 6, 0},
		"serve all":     {view.ServeAll, 0.5, view.Undecided, 6, 6},
		"low fraction":  {view.ServeAll, 0.2, view.Undecided, 4, 2},
		"hold declined": {view.HoldForPerson, 0.5, view.Declined, 5, 6},
		"hold accepted": {view.HoldForPerson, 0.5, view.Accepted, 5, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inRegion(t, func(r *rig) {
				r.hosts.run(6)
				l := r.begin()
				defer l.stop()
				policy := service.DefaultPolicy()
				policy.Guard = service.Guard{Mode: tc.mode, Fraction: tc.fraction}
				r.decide(policy)
				time.Sleep(3 * time.Second)
				client := syncClient(r.t, l, "s", nil)
				for i := range tc.failed {
					r.hosts.set(fmt.Sprint("i", i+1), service.InstanceStarting)
				}
				time.Sleep(3 * time.Second)
				if tc.decision != view.Undecided {
					if _, err := l.Decide(r.t.Context(), "s", GuardDecision{Decision: tc.decision}); err != nil {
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
