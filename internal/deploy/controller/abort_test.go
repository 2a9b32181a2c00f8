package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestAbort_ScaleKeepsExistingInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		first := r.live("hello-00001")[0].ID
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{NeverListens: true} })
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(5*time.Second, "the scale reaches the ready step", func() bool { return r.saga("hello", service.WorkScale).CurrentStep() == "ready" })
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the scale is aborted", func() bool {
			for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
				if s.Kind == service.WorkScale && s.Generation == 2 {
					return s.State == saga.Failed && strings.Contains(s.Error, "aborted")
				}
			}
			return false
		})
		r.within(10*time.Second, "the added instances stop", func() bool {
			rev := r.revision("hello-00001")
			return len(rev.Slots) == 1 && len(rev.Leaving) == 0 && len(r.hosts.Running()) == 1 && r.catalog("hello").ObservedGeneration == 3
		})
		if live := r.live("hello-00001"); len(live) != 1 || live[0].ID != first {
			t.Errorf("live instances = %+v, want only the original", live)
		}
		wantInputError(t, r.abort("hello"), "no operation in progress")
		stop()
	})
}

func TestAbort_RestartIsNotRetried(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{NeverListens: true} })
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		r.within(5*time.Second, "the restart reaches the replace step", func() bool { return r.saga("hello", service.WorkRestart).CurrentStep() == "replace" })
		time.Sleep(time.Second)
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the restart is aborted", func() bool { return r.saga("hello", service.WorkRestart).State == saga.Failed })
		time.Sleep(2 * time.Minute)
		n := 0
		for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
			if s.Kind == service.WorkRestart {
				n++
			}
		}
		if n != 1 || len(r.live("hello-00001")) != 2 || r.catalog("hello").ObservedGeneration != 3 {
			t.Errorf("restarts = %d, live = %d, generation = %d; want 1, 2, 3", n, len(r.live("hello-00001")), r.catalog("hello").ObservedGeneration)
		}
		stop()
	})
}

// An abort leaves the slot one process, even if the leader is lost before it has stopped the other. That is the replacement
// if it is ready by then, because clients may already have been told to leave the original.
func TestAbort_RestartKeepsOneProcessAcrossLeaders(t *testing.T) {
	for name, tc := range map[string]struct {
		replacement   hosttest.Behaviour
		keepsOriginal bool
	}{
		"the replacement never becomes ready":     {hosttest.Behaviour{NeverListens: true}, true},
		"the replacement becomes ready meanwhile": {hosttest.Behaviour{ReadyAfter: 5 * time.Second}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				leader := r.start(options{})
				r.deploy("hello", "one")
				r.awaitServing(10*time.Second, "hello", rev1)
				stop := r.forbidOutage("hello", "g1")
				original := r.live(rev1)[0].ID
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return tc.replacement })
				r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
				r.within(5*time.Second, "the replacement starts", func() bool { return len(r.hosts.Running()) == 2 })
				leader.stop()
				if err := r.abort("hello"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(20 * time.Second)
				r.start(options{})
				r.within(time.Minute, "one process is left", func() bool { return len(r.hosts.Running()) == 1 })
				time.Sleep(2 * time.Minute)
				if live := r.live(rev1); len(r.hosts.Running()) != 1 || len(live) != 1 || (live[0].ID == original) != tc.keepsOriginal {
					t.Errorf("live instances = %+v; want one, and that it is the original %s = %t", live, original, tc.keepsOriginal)
				}
				stop()
			})
		})
	}
}
