package service

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// testApplication builds members from words such as "web:app+release>db". The program follows the colon, and
// the dependencies follow ">". Each has had release 1, and runs release 2.
func testApplication(words string) (a Application) {
	for _, word := range strings.Fields(words) {
		word, dependsOn, _ := strings.Cut(word, ">")
		word, options, _ := strings.Cut(word, "+")
		name, program, _ := strings.Cut(word, ":")
		t := &workload.Template{Artifact: program}
		if strings.Contains(options, "release") {
			t.ReleaseCommand = []string{"migrate"}
		}
		if strings.Contains(options, "volume") {
			t.Volumes = []workload.VolumeMount{{Name: name, Path: "/data"}}
		}
		if strings.Contains(options, "tcp") {
			t.Protocol = view.TCP
		}
		r := Release{Number: 2, Program: program}
		a = append(a, &Member{
			Name: name, Generation: 2, Template: t, DependsOn: strings.Fields(strings.ReplaceAll(dependsOn, ",", " ")), Release: r,
			History: []Version{{"new", r, t}, {"old", Release{Number: 1}, t}},
		})
	}
	a.Sort()
	return a
}

func TestStartRelease_Order(t *testing.T) {
	for workloads, want := range map[string]string{
		"db:pg web:app>db worker:app":                 "db[][] web[db][] worker[][]",
		"api:x>db db:pg web:app>api":                  "api[db][] db[][] web[api db][]",
		"cache:redis web:app+release worker:app":      "cache[][] web[][] worker[][web]",
		"web:app+release>worker worker:app":           "web[worker][] worker[][]",
		"api:app+release web:app+release worker:app":  "api[][web] web[][] worker[][api web]",
		"a:app+release>b b:app c:app+release>d d:app": "a[b][c] b[][c] c[d][] d[][]",
		"a:x>b b:x>c c:x>a":                           "error",
	} {
		a := testApplication(workloads)
		for _, m := range a {
			m.State = MemberWaiting
		}
		members, err := a.StartRelease(nil, nil)
		var got []string
		for _, m := range members {
			got = append(got, m.Name+fmt.Sprint(m.Release.After)+fmt.Sprint(m.Release.AfterCommand))
		}
		if err != nil {
			got = []string{"error"}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: the order is %v, want %s", workloads, got, want)
		}
	}
}

func TestStartRelease_EditOfAWaitingJobJoinsItsUnfinishedRelease(t *testing.T) {
	for web, want := range map[MemberState]int32{MemberRunning: 2, MemberSucceeded: 3} {
		before, after := testApplication("nightly:app web:app"), testApplication("nightly:app web:app")
		for _, a := range []Application{before, after} {
			a[0].State, a[0].Passive, a[1].State, a[1].LastRelease = MemberWaiting, true, web, 2
		}
		after[0].Generation++
		if _, err := after.StartRelease(before, nil); err != nil || after[0].Release.Number != want {
			t.Errorf("with web in state %d: release %d, error %v; want %d", web, after[0].Release.Number, err, want)
		}
	}
}

func TestApplication_NeverDowngradesADatabase(t *testing.T) {
	for workloads, kept := range map[string]bool{
		"x:pg+volume,tcp failed:app":           true,
		"x:pg+volume,tcp failed:pg":            true,
		"x:search+volume failed:search+volume": true,
		"x:app+volume failed:app":              false,
		"x:app failed:app+volume":              false,
	} {
		a := testApplication(workloads)
		failed := a.Find("failed")
		failed.State, failed.Abandoned, failed.History = MemberFailed, []Release{failed.Release}, failed.History[1:]
		if h := a.Hold(a.Find("x")); (h.Baseline == "") != kept {
			t.Errorf("%s: the hold is %+v", workloads, h)
		}
		if plan, err := a.PlanRollback("shop"); err != nil || plan[0].KeptReason != "" || (plan[1].KeptReason == KeptHoldsData) != kept {
			t.Errorf("%s: the rollback is %+v, %v", workloads, plan, err)
		}
	}
}

func TestHold_SiblingCannotRestoreAnAccountOrPlaintext(t *testing.T) {
	for _, tc := range []struct {
		old, next workload.Template
		fails     bool
	}{
		{workload.Template{User: "root"}, workload.Template{}, false},
		{workload.Template{}, workload.Template{MTLS: true}, false},
		{workload.Template{User: "root"}, workload.Template{User: "root"}, true},
		{workload.Template{MTLS: true}, workload.Template{}, true},
	} {
		for _, state := range []MemberState{MemberWaiting, MemberRunning, MemberSucceeded} {
			a := testApplication("web:app worker:app")
			web, worker := a[0], a[1]
			worker.State, worker.Abandoned = MemberFailed, []Release{worker.Release}
			*web.Template, web.History[1].Template, web.State = tc.next, &tc.old, state
			if web.Template.Artifact = "app"; state == MemberWaiting {
				web.History = web.History[1:]
			}
			if h := a.Hold(web); (h.Code != "") != tc.fails || !tc.fails && h.Back > 0 {
				t.Errorf("user %q to %q, mTLS %v, state %d: the hold is %+v", tc.old.User, tc.next.User, tc.next.MTLS, state, h)
			}
		}
	}
}

func TestApplication_EarlierReleaseOfAScopedUserCannotHoldUpARestriction(t *testing.T) {
	for _, tc := range []struct {
		old, next workload.Template
		scope     string // of the dependency's release
		waits     bool
	}{
		{workload.Template{User: "root"}, workload.Template{}, "api", false},
		{workload.Template{}, workload.Template{MTLS: true}, "api", false},
		{workload.Template{User: "root"}, workload.Template{}, "", true},
		{workload.Template{}, workload.Template{Artifact: "next"}, "api", true},
	} {
		before, a := testApplication("api:one web:two"), testApplication("api:one web:two")
		api, web := a[0], a[1]
		api.State, api.Release.Scope = MemberRunning, strings.Fields(tc.scope)
		web.State, web.Generation, web.DependsOn = MemberWaiting, 3, []string{"api"}
		web.Template, web.History = &tc.next, []Version{{Template: &tc.old}}
		if _, err := a.StartRelease(before, nil); err != nil || (a.Hold(web).Waiting != "") != tc.waits {
			t.Errorf("user %q, mTLS %v, scope %q: the hold is %+v, %v", tc.old.User, tc.next.MTLS, tc.scope, a.Hold(web), err)
		}
	}
}

func TestApplication_SharedProgramCountsOnlyWithinTheAuthorsScope(t *testing.T) {
	for scope, counts := range map[string]bool{"": true, "preview web": true, "preview": false} {
		for _, state := range []MemberState{MemberRunning, MemberFailed} {
			const workloads = "preview:app+release web:app+volume"
			before, a := testApplication(workloads), testApplication(workloads)
			preview, web := a[0], a[1]
			preview.State, preview.Release.Scope = state, strings.Fields(scope)
			web.State, web.Generation = MemberWaiting, 3
			if _, err := a.StartRelease(before, nil); err != nil || (a.Hold(web).Waiting != "" || a.Hold(web).Code != "") != counts {
				t.Errorf("scope %q, state %d: the hold is %+v, %v", scope, state, a.Hold(web), err)
			}
			if a.holdsData(web) == counts {
				t.Errorf("scope %q: holdsData = %v", scope, counts)
			}
		}
	}
}
