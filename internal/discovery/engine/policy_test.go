package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// setPolicy stores the policy of service s.
func (r *fixture) setPolicy(p policy.Policy) {
	r.t.Helper()
	body, err := json.Marshal(p)
	if err != nil {
		r.t.Fatal(err)
	}
	r.applied++
	w := store.Write{Key: store.Key{Kind: policy.Kind.Name, Name: "s"}, Unconditional: true, Body: body}
	if _, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint("policy ", r.applied), Writes: []store.Write{w}}); err != nil {
		r.t.Fatal(err)
	}
}

func TestPolicy_AppliesOnNextTick(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		for _, id := range []string{"i2", "i3", "i4"} {
			r.hosts.set(id, fleet.InstanceStarting)
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v.InRotation() != 4 || !v.HealthIgnored("s-00001", "z") {
			t.Fatalf("default policy: view = %+v, want the guard to serve all 4", v)
		}
		p := policy.DefaultPolicy()
		p.Guard.Fraction = 0.1
		r.setPolicy(p)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v.InRotation() != 1 || v.HealthIgnored("s-00001", "z") {
			t.Errorf("fraction 0.1: view = %+v, want 1 in rotation and no trip", v)
		}
		p.Guard = policy.FractionGuard{Fraction: 0.5, Mode: policy.HonorVerdicts}
		r.setPolicy(p)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v.InRotation() != 1 {
			t.Errorf("honor mode: view = %+v, want 1 in rotation", v)
		}
		if got, known := l.Policy("s"); !known || got.Guard != p.Guard {
			t.Errorf("Policy = %+v, %v, want the new guard policy", got, known)
		}
	})
}

func TestPolicy_RampOverridesContract(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p := policy.DefaultPolicy()
		p.Ramp = &policy.Ramp{Seconds: 100, Steps: []float64{0.2, 1}}
		r.setPolicy(p)
		r.hosts.run(2)
		r.hosts.set("i2", fleet.InstanceStarting)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(110 * time.Second) // i1 is past its ramp
		r.hosts.set("i2", fleet.InstanceLive)
		time.Sleep(60 * time.Second) // the contract's ramp would be three steps in
		synctest.Wait()
		weight := func(id string) int {
			e, _ := l.View("s").Endpoint(id)
			return e.Weight
		}
		if weight("i1") != 1000 || weight("i2") != 200 {
			t.Errorf("weights after 60s = %d, %d, want 1000, 200", weight("i1"), weight("i2"))
		}
		time.Sleep(45 * time.Second)
		synctest.Wait()
		if weight("i2") != 1000 {
			t.Errorf("weight after the ramp = %d, want 1000", weight("i2"))
		}
		p.Ramp.Steps = []float64{0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 1}
		r.setPolicy(p)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if weight("i1") != 1000 || weight("i2") != 1000 {
			t.Errorf("weights after adding steps = %d, %d, want 1000 each", weight("i1"), weight("i2"))
		}
	})
}

func TestPolicy_InvalidRecordKeepsCurrentPolicy(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"service/web"}
		r.setPolicy(p)
		time.Sleep(3 * time.Second)
		r.applied++
		w := store.Write{Key: store.Key{Kind: policy.Kind.Name, Name: "s"}, Unconditional: true, Body: []byte(`{"zonePolicy": "near"}`)}
		if _, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint("policy ", r.applied), Writes: []store.Write{w}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if got, _ := l.Policy("s"); len(got.AllowedCallers) != 1 {
			t.Errorf("invalid policy removed the caller restriction: %+v", got)
		}
	})
}

func TestInstanceStatuses_ExplainSlowStartWeight(t *testing.T) {
	const ramp = "at 40% of full weight, step 1 of 2"
	for name, c := range map[string]struct {
		later bool // i2 starts after i1 has finished slow start
		want  string
	}{
		"all instances new": {false, "1000: slow start skipped: at full weight because all 2 instances are new (otherwise " + ramp + ")"},
		"one instance new":  {true, "400: slow start: " + ramp},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				p := policy.DefaultPolicy()
				p.Ramp = &policy.Ramp{Seconds: 100, Steps: []float64{0.4, 1}}
				r.setPolicy(p)
				r.hosts.run(2)
				if c.later {
					r.hosts.set("i2", fleet.InstanceStarting)
				}
				l := r.startLeader()
				defer l.stop()
				if c.later {
					time.Sleep(110 * time.Second)
					r.hosts.set("i2", fleet.InstanceLive)
				}
				time.Sleep(20 * time.Second)
				synctest.Wait()
				all, _ := l.InstanceStatuses("s")
				if got := fmt.Sprintf("%d: %s", all[1].PublishedWeight, all[1].Explanation.Next); got != c.want {
					t.Errorf("unexpected weight and explanation:\n%s", got)
				}
			})
		})
	}
}
