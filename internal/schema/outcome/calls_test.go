package outcome

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
)

func advance(t *CallTable, seconds int) {
	for range seconds {
		t.Tick(nil)
	}
}

func TestCallTable_RatesExpireBeforeDenials(t *testing.T) {
	var table CallTable
	web, job := authz.ParseCaller("service/web"), authz.ParseCaller("agent/m/job")
	table.Add([]Calls{{Caller: job, Service: "db", Denied: 2}})
	for range 62 {
		table.Add([]Calls{{Caller: web, Service: "db", Requests: 10, Errors: 4}})
		table.Tick(nil)
	}
	want := RecentCalls{Caller: web, Service: "db", Requests: 10, Errors: 4}
	if got := table.Recent("web", map[authz.Caller]bool{web: true}); len(got) != 1 || got[0] != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	advance(&table, 530)
	if got := table.Recent("db", nil); len(got) != 1 || got[0].Denied != 2 || got[0].DeniedWithin.Seconds() != 593 {
		t.Errorf("got %+v, want only the denial", got)
	}
	if advance(&table, 15); table.Len()+len(table.usage) != 0 {
		t.Errorf("the table still has %v and %v", table.edges, table.usage)
	}
}

func TestCallTable_SumsExcessCallers(t *testing.T) {
	for _, tc := range []struct {
		pattern string
		edges   int
		want    map[string]float64
	}{
		{"agent/evil/w%d", maxWorkloadCallers + 3, map[string]float64{"agent/evil/*": 2000 - maxWorkloadCallers, "agent/late/w": 1}},
		{"agent/m%d/w", 65, map[string]float64{"agent/*": 2000 - 63 + 1}},
		{"caller/c%d", 67, map[string]float64{"caller/*": 2000 - 64, "agent/late/w": 1}},
		{"service/$(evil%d)", 3, map[string]float64{"service/*": 2000}},
		{"role%d/x", 3, map[string]float64{"other/*": 2000}},
	} {
		var table CallTable
		call := func(caller string) {
			table.Add([]Calls{{Caller: authz.ParseCaller(caller), Service: "db", Requests: 1}})
		}
		call("agent/early/w")
		for i := range 2000 {
			call(fmt.Sprintf(tc.pattern, i))
		}
		call("agent/late/w")
		got := map[string]float64{}
		for _, c := range table.Recent("db", nil) {
			got[c.Caller.String()] = c.Requests
		}
		want := maps.Clone(got)
		maps.Copy(want, tc.want)
		if want["agent/early/w"] = 1; len(got) != tc.edges || !maps.Equal(got, want) {
			t.Errorf("%s: got %v, want %d edges with %v", tc.pattern, got, tc.edges, tc.want)
		}
		if table.Forget("db"); table.Len()+len(table.usage) != 0 {
			t.Errorf("%s: the table still has %v and %v", tc.pattern, table.edges, table.usage)
		}
	}
}

func TestCallCache_DoesNotOutliveItsEdges(t *testing.T) {
	calls := []Calls{{Caller: authz.ParseCaller("service/web"), Service: "db", Requests: 1}}
	for idle := range 3 * callWindowPeriods * CallPeriodTicks {
		var table CallTable
		var cache CallCache
		table.AddCached(calls, &cache)
		if idle == 0 {
			table.Forget()
		}
		for range idle {
			table.Tick(nil)
		}
		if table.AddCached(calls, &cache); table.Len() != 1 {
			t.Fatalf("a call after %d idle seconds was not counted", idle)
		}
	}
}

func TestCallTable_LimitsMissingServices(t *testing.T) {
	var table CallTable
	add := func(caller, name string) { table.Add(CallList{}.WithMissing(authz.ParseCaller(caller), name, 1)) }
	if add("service/web", "Not a name"); table.Len() != 0 {
		t.Error("a name that no service can have is counted")
	}
	for i := range 100 {
		add("service/web", fmt.Sprint("typo-", i))
	}
	if table.Len() != maxMissingPerCaller {
		t.Errorf("one caller has %d edges", table.Len())
	}
	for i := range 2 * maxMissing {
		add(fmt.Sprint("agent/a/w", i), "typo")
	}
	if table.Len() != maxMissing {
		t.Errorf("all callers have %d edges", table.Len())
	}
	for range time.Minute / time.Second {
		table.Tick(nil)
	}
	if table.Len()+table.numMissing+len(table.missing) != 0 {
		t.Errorf("%d edges of %d callers have not expired", table.Len(), len(table.missing))
	}
}
