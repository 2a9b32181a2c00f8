package api

import (
	"slices"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func calls(caller, callee string, requests, errors float64, denied uint32) outcome.RecentCalls {
	return outcome.RecentCalls{Caller: authz.ParseCaller(caller), Service: callee, Requests: requests, Errors: errors, Denied: denied}
}

// describeCalls lists an explanation's callers and callees, and the lines about them with their commands.
func describeCalls(r *fairleadv1.ExplainServiceResponse) (out []string) {
	for _, c := range slices.Concat(r.GetCallers(), r.GetCallees()) {
		out = append(out, c.GetName())
	}
	for _, s := range r.GetSections() {
		for _, l := range s.GetLines() {
			text := l.GetReason()
			for _, a := range l.GetActions() {
				text += " " + a.GetName() + " " + strings.Join(a.GetArguments(), " ")
			}
			out = append(out, text)
		}
	}
	return out
}

func TestExplain_BlamesCalleeOnlyIfTheServiceFails(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	const ready, degraded = fairleadv1.HealthState_HEALTH_STATE_READY, fairleadv1.HealthState_HEALTH_STATE_DEGRADED
	for name, tc := range map[string]struct {
		state                     fairleadv1.HealthState
		saga                      saga.State
		ownErrors                 float64 // of 100 requests
		calleeCalls, calleeErrors float64
		want                      bool
	}{
		"tolerated failures":     {ready, "", 1, 100, 50, false},
		"errors":                 {ready, "", 10, 100, 50, true},
		"unhealthy":              {degraded, "", 0, 100, 50, true},
		"stuck deploy":           {ready, saga.Running, 0, 100, 50, true},
		"healthy callee":         {degraded, saga.Running, 50, 100, 1, false},
		"too few to explain":     {degraded, "", 47, 16, 1, false},
		"many calls per request": {ready, "", 47, 1000, 60, true},
		"few connections":        {ready, "", 100, 1, 1, true},
	} {
		w.configure(func(c *Config) {
			c.Diagnostics = &fakeDiscovery{
				incoming: []outcome.RecentCalls{calls("gateway/g", "api", 100, tc.ownErrors, 0)},
				outgoing: []outcome.RecentCalls{calls("service/api", "db", tc.calleeCalls, tc.calleeErrors, 0), calls("service/api", "api", 1, 1, 0)},
			}
		})
		var s service.Snapshot
		if tc.saga != "" {
			s.Sagas = []service.Doc[saga.Record]{{Value: sagaRecord(1, tc.saga)}}
		}
		r := &fairleadv1.ExplainServiceResponse{Service: "api", Summary: &fairleadv1.Condition{}, Health: &fairleadv1.ServiceHealth{State: tc.state}}
		got := describeCalls(w.api.deps.withCalls(asUser(w.ctx, rbac.Grant{Role: rbac.Viewer}), r, isReleasing(&s)))[3:]
		blamed := slices.Equal(got, []string{"CalleeFailing explain db"})
		if blamed != tc.want || !blamed && len(got) > 0 || strings.Contains(r.GetSummary().GetMessage(), "db") != tc.want {
			t.Errorf("%s: got %q and the summary %q", name, got, r.GetSummary().GetMessage())
		}
	}
}

func TestExplain_CallsAreFilteredByScope(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "pay-api"})
	w.setOwner("index", "search")
	w.configure(func(c *Config) {
		c.Diagnostics = &fakeDiscovery{
			incoming: []outcome.RecentCalls{
				calls("gateway/g", "pay-api", 9, 9, 0), calls("service/pay-web", "pay-api", 3, 0, 0), calls("agent/m/shop", "pay-api", 2, 0, 0),
				calls("service/shop", "pay-api", 0, 0, 1), calls("agent/*", "pay-api", 0, 0, 1),
			},
			outgoing: []outcome.RecentCalls{
				calls("service/pay-api", "index", 5, 5, 0), calls("service/pay-api", "pay-db", 0, 0, 1), calls("service/pay-api", "vault", 0, 0, 1),
			},
		}
	})
	denied := func(callee, caller string) string {
		return "CallDenied set " + callee + " policy.allowedCallers+=service/" + caller
	}
	for _, tc := range []struct {
		grants rbac.Grants
		want   []string
	}{
		{rbac.Grants{{Role: rbac.Viewer}}, []string{
			"gateway/g", "service/pay-web", "agent/m/shop", "index", "CalleeFailing explain index",
			"CallDenied", denied("pay-api", "shop"), denied("pay-db", "pay-api"), denied("vault", "pay-api"),
		}},
		{rbac.Grants{payDeployer}, []string{"gateway/g", "service/pay-web", "CallDenied", denied("pay-db", "pay-api")}},
		{rbac.Grants{payDeployer, searchDeployer}, []string{
			"gateway/g", "service/pay-web", "index", "CalleeFailing explain index", "CallDenied", denied("pay-db", "pay-api"),
		}},
	} {
		r, err := w.api.resources.services.ExplainService(asUser(w.ctx, tc.grants...), &fairleadv1.ExplainServiceRequest{Service: "pay-api", CallsOnly: true})
		if got := describeCalls(r); err != nil || !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, %v; want %q", tc.grants, got, err, tc.want)
		}
	}
}

func TestExplain_NamesACalleeThatDoesNotExist(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	typo := calls("service/api", "dv", 1, 1, 0)
	typo.Missing = true
	w.configure(func(c *Config) { c.Diagnostics = &fakeDiscovery{outgoing: []outcome.RecentCalls{typo}} })
	r := &fairleadv1.ExplainServiceResponse{Service: "api", Summary: &fairleadv1.Condition{}}
	got := describeCalls(w.api.deps.withCalls(asUser(w.ctx, rbac.Grant{Role: rbac.Viewer}), r, true))
	if !slices.Equal(got, []string{"dv", "CalleeMissing"}) || !r.GetCallees()[0].GetMissing() || !strings.Contains(r.GetSummary().GetMessage(), "dv") {
		t.Errorf("got %q and the summary %q", got, r.GetSummary().GetMessage())
	}
}

func TestExplain_DoesNotAdviseItself(t *testing.T) {
	const instance = "It fails. Run `fairlead explain web/i1`."
	own := func() *fairleadv1.Condition {
		return &fairleadv1.Condition{Message: "Requests fail. Run `fairlead explain web`. Likely origin: db."}
	}
	lines := []*fairleadv1.Condition{own(), {Message: instance}}
	r := &fairleadv1.ExplainServiceResponse{Service: "web", Summary: own(), Sections: []*fairleadv1.ExplainSection{{Lines: lines}}}
	dropSelfReferences(r)
	const want = "Requests fail. Likely origin: db."
	if r.GetSummary().GetMessage() != want || lines[0].GetMessage() != want || lines[1].GetMessage() != instance {
		t.Errorf("explanation = %v", r)
	}
}
