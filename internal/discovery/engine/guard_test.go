package engine

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

func TestAGuardThatHoldsWaitsForAPersonWhoseDecisionOutlivesTheLeader(t *testing.T) {
	inRegion(t, func(r *rig) {
		p := policy.DefaultPolicy()
		p.Guard.Mode = assemble.HoldForOperator
		r.decide(p)
		r.hosts.run(4)
		first := r.begin()
		time.Sleep(3 * time.Second)
		if _, err := first.DecideGuard(context.Background(), "s", GuardDecision{Decision: assemble.Accepted}); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("a decision where nothing waits: %v", err)
		}
		r.hosts.set("i1", workload.InstanceStarting)
		time.Sleep(3 * time.Second)
		r.hosts.set("i2", workload.InstanceStarting)
		r.hosts.set("i3", workload.InstanceStarting)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		in := func(l *leading) int { return l.View("s").InRotation() }
		if in(first) != 3 {
			t.Errorf("%d are served, want the 3 that were before", in(first))
		}
		alarms := first.ServiceAlerts("s")
		if len(alarms) != 1 || alarms[0].Reason != ReasonGuardTripped || !strings.Contains(alarms[0].Message, "`fairlead health guard accept s`") {
			t.Errorf("alarms are %+v", alarms)
		}
		first.stop()
		second := r.begin()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if in(second) != 3 {
			t.Errorf("%d are served by another leader", in(second))
		}
		got, err := second.DecideGuard(context.Background(), "s", GuardDecision{Decision: assemble.Accepted, By: "ann"})
		if err != nil || len(got) != 1 || got[0].Decision != assemble.Accepted || got[0].By != "ann" {
			t.Fatalf("decided %+v, %v", got, err)
		}
		time.Sleep(urgentWindow)
		synctest.Wait()
		if in(second) != 1 {
			t.Errorf("%d are served after health was accepted", in(second))
		}
		second.stop()
		third := r.begin()
		defer third.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if in(third) != 1 || third.Guards("s")[0].By != "ann" {
			t.Errorf("%d are served by a third leader, guards %+v", in(third), third.Guards("s"))
		}
		for _, id := range []string{"i1", "i2", "i3"} {
			r.hosts.set(id, workload.InstanceLive)
		}
		time.Sleep(40 * time.Second)
		synctest.Wait()
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: KindGuard})
		if err != nil || len(docs) != 0 || len(third.ServiceAlerts("s")) != 0 || in(third) != 4 {
			t.Errorf("after the trip: %v %v, alarms %v, %d served", docs, err, third.ServiceAlerts("s"), in(third))
		}
	})
}

func TestWhatAPersonDecidedAboutAGuardIsInTheHistory(t *testing.T) {
	inRegion(t, func(r *rig) {
		p := policy.DefaultPolicy()
		p.Guard.Mode = assemble.HoldForOperator
		r.decide(p)
		r.hosts.run(3)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.set("i1", workload.InstanceStarting)
		r.hosts.set("i2", workload.InstanceStarting)
		time.Sleep(3 * time.Second)
		if _, err := l.DecideGuard(context.Background(), "s", GuardDecision{Decision: assemble.Declined, By: "ann"}); err != nil {
			t.Fatal(err)
		}
		docs, _, err := r.store.List(context.Background(), store.Query{Kind: history.KindPolicyChange})
		if err != nil || len(docs) != 1 {
			t.Fatalf("%d changes, %v", len(docs), err)
		}
		var c history.PolicyChange
		if err := json.Unmarshal(docs[0].Body, &c); err != nil || c.Kind != "guard" || c.By != "ann" || !slices.Equal(c.Changes, []history.FieldChange{{Field: "s-00001/z", New: "declined"}}) {
			t.Errorf("the change is %+v, %v", c, err)
		}
	})
}

func TestADecisionAboutAGuardThatHoldsNothingIsRefused(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		if _, err := l.DecideGuard(context.Background(), "s", GuardDecision{Decision: assemble.Accepted}); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "mode serve-all") {
			t.Errorf("got %v", err)
		}
	})
}
