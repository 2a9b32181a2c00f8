package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// revisionsIn returns those whose splits at the gateway have the role, separated by spaces.
func (r *rolloutFixture) revisionsIn(role routing.Role) string {
	route, _ := r.gateways.Gateway("g1").Table().Route("hello")
	var names []string
	for _, s := range route.Splits {
		if s.Role() == role {
			names = append(names, s.Revision)
		}
	}
	return strings.Join(names, " ")
}

// sessionRevision returns the revision to which the gateway sends only existing sessions and rescues, or "".
func (r *rolloutFixture) sessionRevision() string { return r.revisionsIn(routing.Standby) }

func withAffinity(d *service.Desired) { d.Template.SessionAffinity = true }

func TestSessions_StayOnlyOnASupersededRevision(t *testing.T) {
	deploy := func(r *rolloutFixture) { r.releaseAndServe("two") }
	deployUnwatched := func(r *rolloutFixture) {
		r.release("two", service.Strategy{AutoRollback: new(false)})
		r.awaitShare(time.Minute, rev2, 100)
	}
	canary := func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{60}, StepDuration: time.Hour})
		r.awaitShare(time.Minute, rev2, 60)
	}
	rollBack := func(r *rolloutFixture, to string) {
		if _, err := r.rollback("hello", to); err != nil {
			r.t.Fatal(err)
		}
		r.awaitShare(time.Minute, to, 100)
	}
	for name, c := range map[string]struct {
		edit func(*service.Desired)
		run  func(*rolloutFixture)
		want string
	}{
		"a deploy":    {withAffinity, deployUnwatched, rev1},
		"two deploys": {withAffinity, func(r *rolloutFixture) { deploy(r); r.releaseAndServe("three") }, rev2},
		"a promoted canary": {withAffinity, func(r *rolloutFixture) {
			canary(r)
			r.promote(true)
			r.awaitShare(time.Minute, rev2, 100)
		}, rev1},
		"a policy": {nil, func(r *rolloutFixture) {
			deployUnwatched(r)
			r.putRaw(store.Key{Kind: policy.Kind.Name, Name: "hello"}, 0, []byte(`{"sessionAffinity": true}`))
		}, rev1},
		"a rule": {nil, func(r *rolloutFixture) {
			deployUnwatched(r)
			r.put(store.Key{Kind: rules.Kind.Name, Name: "httproute.a"}, 0, rules.Set{Name: "httproute.a", Services: []string{"hello"}, Rules: []rules.Rule{{
				Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: "hello", Weight: 1}}, Affinity: &rules.Affinity{Cookie: "c"},
			}}})
		}, rev1},
		"no affinity":           {nil, deployUnwatched, ""},
		"no traffic":            {withAffinity, func(r *rolloutFixture) { r.releaseWithoutTraffic("two") }, ""},
		"an exclusive handover": {func(d *service.Desired) { withAffinity(d); d.Template.Handover = workload.HandoverExclusive }, deploy, ""},
		"a shared group":        {func(d *service.Desired) { withAffinity(d); d.Template.Group = "g" }, deploy, ""},
		"a rollback":            {withAffinity, func(r *rolloutFixture) { deploy(r); rollBack(r, rev1) }, ""},
		"a rollback forward":    {withAffinity, func(r *rolloutFixture) { deploy(r); rollBack(r, rev1); rollBack(r, rev2) }, ""},
		"an automatic rollback": {withAffinity, func(r *rolloutFixture) {
			deploy(r)
			r.set(rolloutHealth{bad: rev2})
			r.awaitShare(2*time.Minute, rev1, 100)
		}, ""},
		"a failed canary": {withAffinity, func(r *rolloutFixture) {
			canary(r)
			r.set(rolloutHealth{bad: rev2})
			r.awaitShare(time.Minute, rev1, 100)
		}, ""},
		"a replaced canary": {withAffinity, func(r *rolloutFixture) { canary(r); r.releaseAndServe("three") }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, c.edit, func(r *rolloutFixture) {
				c.run(r)
				for range 2 { // right after the change, and once it has settled
					if time.Sleep(200 * time.Millisecond); r.sessionRevision() != c.want {
						t.Fatalf("sessions stay on %q, want %q", r.sessionRevision(), c.want)
					}
					time.Sleep(20 * time.Second)
				}
			})
		})
	}
}

func TestSessions_LastFromTheCutOverUntilTheStandbyEnds(t *testing.T) {
	withRollout(t, 1, withAffinity, func(r *rolloutFixture) {
		r.gateways.Gateway("g1").SetLag(time.Second) // the catalog follows the routes by this much
		r.release("two", service.Strategy{})
		for end := time.Now().Add(watchPeriod / 2); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			if r.share(rev1) == 0 && r.sessionRevision() != rev1 {
				t.Fatal("the route has no place for the sessions")
			}
		}
		r.leader.stop()
		r.startLeader()
		if time.Sleep(10 * time.Second); r.sessionRevision() != rev1 {
			t.Error("a new leader ended the sessions")
		}
		r.within(2*watchPeriod, "the sessions end", func() bool { return r.sessionRevision() == "" })
		if len(r.live(rev1)) != 1 {
			t.Error("the instance stopped before its sessions could move")
		}
		r.within(time.Minute, "the instance stops", func() bool { return len(r.live(rev1)) == 0 })
	})
}
