package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func (r *fixture) storeOverride(name, slot string, d time.Duration) {
	r.put(store.Key{Kind: policy.KindOverride.Name, Name: name}, 0, policy.OverrideRecord{Overrides: []policy.Override{{Target: slot, ExpiresAt: time.Now().Add(d)}}})
}

func TestOverride_IsNotAFailure(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		verdicts := r.startWithVerdicts(0)
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")

		// A process that starts in an overridden slot has never been ready.
		verdicts.set("hello", controller.Verdict{Overridden: true})
		r.restart("hello")
		r.within(time.Minute, "the restart completes", func() bool { return r.saga("hello", service.WorkRestart).State == saga.Done })

		verdicts.set("hello", controller.Verdict{Ready: true, WasReady: true})
		oldest := r.revision("hello-00001").Slots[0]
		for _, i := range r.live("hello-00001") {
			if i.Slot == oldest.ID {
				verdicts.set(i.ID, controller.Verdict{Overridden: true})
			}
		}
		r.scaleTo("hello", 2)
		r.within(time.Minute, "the service scales down", func() bool { return len(r.live("hello-00001")) == 2 })
		if slices.Contains(r.revision("hello-00001").Slots, oldest) {
			t.Error("scaling down kept the overridden instance")
		}

		r.storeOverride("hello", oldest.ID, time.Hour)
		r.delete("hello")
		r.within(time.Minute, "the overrides are deleted with the service", func() bool {
			_, found := get[policy.OverrideRecord](r, policy.KindOverride.Name, "hello")
			return !found
		})
	})
}

func TestOverride_HoldsExclusiveDrainAndRestart(t *testing.T) {
	for _, tc := range []struct {
		name, kind string
		drain      int // index of the slot whose host is drained
		held       bool
	}{
		{"restart", service.WorkRestart, 0, true},
		{"drain of another instance", service.WorkScale, 1, true},
		{"drain of the overridden instance", service.WorkScale, 0, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.startExclusive(2)
				slots := r.revision("solo-00001").Slots
				r.storeOverride("solo", slots[0].ID, 2*time.Minute)
				if tc.kind == service.WorkRestart {
					r.restart("solo")
				} else if err := c.DrainHost(r.t.Context(), slots[tc.drain].Host, true); err != nil {
					r.t.Fatal(err)
				}
				time.Sleep(time.Minute)
				unchanged := slices.Equal(r.revision("solo-00001").Slots, slots)
				if s := r.saga("solo", tc.kind); unchanged != tc.held || (s.Code == service.FailureOverridden) != tc.held || r.queueing("solo", "g1") {
					r.t.Fatalf("slots unchanged = %v, saga = %+v; want held = %v", unchanged, s, tc.held)
				}
				r.within(5*time.Minute, "the operation completes", func() bool { return r.saga("solo", tc.kind).State == saga.Done })
			})
		})
	}
}
