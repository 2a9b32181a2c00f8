package paging

import (
	"testing"
	"time"
)

func TestTrace(t *testing.T) {
	since := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	failing, sound := Requests{10, 8}, Requests{10, 0}
	calls := func(callees ...Callee) Clues { return Clues{Requests: failing, Callees: callees} }
	deploy := func(age time.Duration) []Change { return []Change{{Kind: "deploy", By: "ana", At: since.Add(-age)}} }
	undone := func(age time.Duration) []Change {
		return []Change{
			{Kind: "deploy", At: since.Add(-5 * time.Minute), First: true},
			{Kind: "deploy", At: since.Add(-2 * time.Minute), Undone: since.Add(-age)},
		}
	}
	lost := Instance{Host: "h1", HostProblem: "is unreachable"}
	for name, tc := range map[string]struct {
		clues map[string]Clues
		want  Origin
	}{
		"nothing is known": {nil, Origin{Root: "service/web"}},
		"a callee fails": {
			map[string]Clues{"web": calls(Callee{"cache", sound, false}, Callee{"db", failing, false})},
			Origin{FromCallee, "db", "Likely origin: 80% of the calls from web to db fail; start with db.", "service/db"},
		},
		"a callee fails too little to explain it": {
			map[string]Clues{"web": calls(Callee{"ads", Requests{1, 0.1}, false})},
			Origin{Root: "service/web"},
		},
		"a callee's callee was deployed": {
			map[string]Clues{"web": calls(Callee{"api", failing, false}), "api": calls(Callee{"db", failing, false}), "db": {Changes: deploy(time.Minute)}},
			Origin{FromChange, "db", "Likely origin: 80% of the calls from web to api fail; 80% of the calls from api to db fail; " +
				"the failures followed a change to db (deploy) at 11:59:00 UTC by ana.", "service/db"},
		},
		"services call each other": {
			map[string]Clues{"web": calls(Callee{"web", failing, false}, Callee{"api", failing, false}), "api": calls(Callee{"web", failing, false})},
			Origin{FromCallee, "api", "Likely origin: 80% of the calls from web to api fail; start with api.", "service/api"},
		},
		"a release misspells a callee": {
			map[string]Clues{"web": {Requests: failing, Callees: []Callee{{"dv", Requests{1, 1}, true}}, Changes: deploy(0)}},
			Origin{FromCallee, "dv", "Likely origin: web calls dv, which does not exist, after a change to web (deploy) at 12:00:00 UTC by ana.", "service/dv"},
		},
		"a failing callee comes before an unknown name": {
			map[string]Clues{"web": calls(Callee{"wpad", Requests{20, 20}, true}, Callee{"db", failing, false})},
			Origin{FromCallee, "db", "Likely origin: 80% of the calls from web to db fail; start with db.", "service/db"},
		},
		"a lost host comes before a change": {
			map[string]Clues{"web": {Instances: []Instance{{Host: "h2", Healthy: true}, lost}, Changes: deploy(time.Minute)}},
			Origin{FromHost, "h1", "Likely origin: web runs on host h1, which is unreachable.", "host/h1"},
		},
		"its only host has a full disk": {
			map[string]Clues{"web": {Instances: []Instance{{"h1", "has a full disk", true}}}},
			Origin{FromHost, "h1", "Likely origin: web runs on host h1, which has a full disk.", "host/h1"},
		},
		"a healthy instance on a faulty host": {
			map[string]Clues{"web": {Instances: []Instance{{"h1", "has a full disk", true}, {Host: "h2"}}}},
			Origin{Root: "service/web"},
		},
		"a first deploy, and one that was undone before": {map[string]Clues{"web": {Changes: undone(time.Minute)}}, Origin{Root: "service/web"}},
		"a deploy that was undone afterwards": {
			map[string]Clues{"web": {Changes: undone(-time.Minute)}},
			Origin{FromChange, "web", "Likely origin: the failures followed a change to web (deploy) at 11:58:00 UTC.", "service/web"},
		},
		"an old change":              {map[string]Clues{"web": {Changes: deploy(time.Hour)}}, Origin{Root: "service/web"}},
		"a change after the failure": {map[string]Clues{"web": {Changes: deploy(-time.Minute)}}, Origin{Root: "service/web"}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Trace("web", since, func(service string) Clues { return tc.clues[service] }); got != tc.want {
				t.Errorf("origin = %+v\nwant     %+v", got, tc.want)
			}
		})
	}
}

func TestPage_Covers(t *testing.T) {
	now := time.Unix(1e9, 0)
	critical, warning := Page{"host/h1", "pay", true, now}, Page{"host/h1", "pay", false, now}
	for name, tc := range map[string]struct {
		sent, next Page
		want       bool
	}{
		"the same cause":        {critical, Page{"host/h1", "pay", true, now.Add(time.Minute)}, true},
		"a warning":             {critical, warning, true},
		"it has become worse":   {warning, critical, false},
		"another cause":         {critical, Page{"host/h2", "pay", true, now}, false},
		"another owner":         {critical, Page{"host/h1", "search", true, now}, false},
		"a later failure":       {critical, Page{"host/h1", "pay", true, now.Add(time.Hour)}, false},
		"neither has an origin": {Page{Since: now}, Page{Since: now}, false},
	} {
		if got := tc.sent.Covers(tc.next); got != tc.want {
			t.Errorf("%s: covers = %t, want %t", name, got, tc.want)
		}
	}
}
