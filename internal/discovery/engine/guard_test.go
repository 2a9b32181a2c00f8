package engine

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestDecideGuard_SurvivesFailover(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p := policy.DefaultPolicy()
		p.Guard.Mode = policy.HoldForOperator
		r.setPolicy(p)
		r.hosts.run(4)
		first := r.startLeader()
		time.Sleep(3 * time.Second)
		if _, err := first.DecideEjections(context.Background(), "s", EjectionDecision{Decision: assemble.Accepted}); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("DecideEjections without a trip = %v, want NotFound", err)
		}
		r.hosts.set("i1", fleet.InstanceStarting)
		time.Sleep(3 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting)
		r.hosts.set("i3", fleet.InstanceStarting)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		in := func(l *runningEngine) int { return l.View("s").InRotation() }
		if in(first) != 3 {
			t.Errorf("%d in rotation, want 3", in(first))
		}
		alerts := first.ServiceAlerts("s")
		if len(alerts) != 1 || alerts[0].Reason != condition.GuardTripped.Reason || !strings.Contains(alerts[0].Message, "`fairlead discovery guard accept s`") {
			t.Errorf("alerts = %+v, want GuardTripped with the accept command", alerts)
		}
		first.stop()
		second := r.startLeader()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if in(second) != 3 {
			t.Errorf("%d in rotation after failover, want 3", in(second))
		}
		got, err := second.DecideEjections(context.Background(), "s", EjectionDecision{Decision: assemble.Accepted, By: "ann"})
		if err != nil || len(got) != 1 || got[0].Decision != assemble.Accepted || got[0].DecidedBy != "ann" {
			t.Fatalf("DecideEjections = %+v, %v, want accepted by ann", got, err)
		}
		time.Sleep(urgentPublishInterval)
		synctest.Wait()
		if in(second) != 1 {
			t.Errorf("%d in rotation after accepting, want 1", in(second))
		}
		second.stop()
		third := r.startLeader()
		defer third.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if in(third) != 1 || third.FractionGuards("s")[0].DecidedBy != "ann" {
			t.Errorf("%d in rotation after the second failover, want 1; guards = %+v", in(third), third.FractionGuards("s"))
		}
		for _, id := range []string{"i1", "i2", "i3"} {
			r.hosts.set(id, fleet.InstanceLive)
		}
		time.Sleep(40 * time.Second)
		synctest.Wait()
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: KindGuard.Name})
		if err != nil || len(docs) != 0 || len(third.ServiceAlerts("s")) != 0 || in(third) != 4 {
			t.Errorf("guard did not reset: records = %v, %v; alerts = %v; %d in rotation", docs, err, third.ServiceAlerts("s"), in(third))
		}
	})
}

func TestDecideGuard_IsRecordedInHistory(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p := policy.DefaultPolicy()
		p.Guard.Mode = policy.HoldForOperator
		r.setPolicy(p)
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.set("i1", fleet.InstanceStarting)
		r.hosts.set("i2", fleet.InstanceStarting)
		time.Sleep(3 * time.Second)
		if _, err := l.DecideEjections(context.Background(), "s", EjectionDecision{Decision: assemble.Declined, By: "ann"}); err != nil {
			t.Fatal(err)
		}
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: history.KindPolicyChange.Name})
		if err != nil || len(docs) != 1 {
			t.Fatalf("got %d policy changes, %v, want 1", len(docs), err)
		}
		var c history.PolicyChange
		if err := json.Unmarshal(docs[0].Body, &c); err != nil || c.Kind != "guard" || c.By != "ann" || !slices.Equal(c.Changes, []history.FieldChange{{Field: "s-00001/z", New: "declined"}}) {
			t.Errorf("policy change = %+v, %v, want declined by ann", c, err)
		}
	})
}

func TestDecideGuard_RequiresHoldMode(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		if _, err := l.DecideEjections(context.Background(), "s", EjectionDecision{Decision: assemble.Accepted}); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "mode serve-all") {
			t.Errorf("DecideEjections = %v, want an Invalid error that names the mode", err)
		}
	})
}
