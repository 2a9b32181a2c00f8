package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestAssets_ComeFromAFormerRevisionWhileItRuns(t *testing.T) {
	canaryWith := func(percent int) func(*rolloutFixture) {
		return func(r *rolloutFixture) {
			r.release("two", service.Strategy{Canary: []int{percent}, StepDuration: time.Hour})
			r.awaitShare(time.Minute, rev2, percent)
			time.Sleep(5 * time.Second)
		}
	}
	deploy := func(r *rolloutFixture) { r.releaseAndServe("two") }
	must := func(r *rolloutFixture, err error) {
		if err != nil {
			r.t.Fatal(err)
		}
	}
	abort := func(r *rolloutFixture) { must(r, r.abort("hello")) }
	rollBack := func(r *rolloutFixture) {
		_, err := r.rollback("hello", rev1)
		must(r, err)
	}
	fail := func(r *rolloutFixture) { r.set(rolloutHealth{bad: rev2}) }
	replace := func(r *rolloutFixture) { r.release("three", service.Strategy{}) }
	for name, c := range map[string]struct {
		edit         func(*service.Desired)
		give, remove func(*rolloutFixture) // the traffic of the second revision
		want         string
	}{
		"an aborted canary":            {nil, canaryWith(10), abort, rev2},
		"one that had most traffic":    {nil, canaryWith(60), abort, rev2},
		"a canary that is rolled back": {nil, canaryWith(10), rollBack, rev2},
		"a failed canary":              {nil, canaryWith(10), fail, rev2},
		"a replaced canary":            {nil, canaryWith(10), replace, rev2},
		"a rollback":                   {nil, deploy, rollBack, rev2},
		"a rollback with sessions":     {withAffinity, deploy, rollBack, rev2},
		"an automatic rollback":        {nil, deploy, fail, rev2},
		"gRPC, which has no assets":    {func(d *service.Desired) { d.Template.Protocol = "grpc" }, deploy, rollBack, ""},
		"an exclusive handover":        {func(d *service.Desired) { d.Template.Handover = workload.HandoverExclusive }, deploy, rollBack, ""},
		"a shared group":               {func(d *service.Desired) { d.Template.Group = "g" }, deploy, rollBack, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, c.edit, func(r *rolloutFixture) {
				c.give(r)
				c.remove(r)
				r.awaitShare(3*time.Minute, rev2, 0)
				for end := time.Now().Add(8 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
					if got := r.revisionsIn(routing.Assets); got != c.want {
						t.Fatalf("assets come from %q, want %q", got, c.want)
					}
				}
				r.within(2*watchPeriod, "the revision stops", func() bool {
					stopped := len(r.live(rev2)) == 0
					if stopped && r.revisionsIn(routing.Assets) == rev2 {
						t.Fatal("the gateway still asks it for assets")
					}
					return stopped
				})
			})
		})
	}
}

func TestAssets_NeverComeFromARevisionThatHadNoTraffic(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseWithoutTraffic("two")
		r.within(time.Minute, "it is deployed", func() bool { return r.catalog("hello").Latest == rev2 })
		r.release("three", service.Strategy{AutoRollback: new(false)})
		r.awaitShare(time.Minute, rev3, 100)
		if got := r.revisionsIn(routing.Assets); got != rev1 {
			t.Errorf("assets come from %q, want %q", got, rev1)
		}
	})
}
