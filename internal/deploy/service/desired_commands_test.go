package service

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// fiveRevisions returns a service whose revisions are, in order: retired, warm, serving, failed and
// pending.
func fiveRevisions() (Desired, Catalog, []Revision) {
	template := func(n int) workload.Template { return workload.Template{Command: []string{fmt.Sprint("r", n)}} }
	var revs []Revision
	for n, state := range []RevisionState{RevisionRetired, RevisionServing, RevisionServing, RevisionFailed, RevisionPending} {
		r := Revision{Name: workload.RevisionName("s", int32(n+1)), Service: "s", Number: int32(n + 1), State: state, Template: template(n + 1)}
		if state == RevisionServing {
			r.Slots = []Slot{{ID: r.Name + ".0", Host: "a"}}
		}
		revs = append(revs, r)
	}
	d := Desired{Service: "s", Generation: 7, Instances: 1, Template: template(3)}
	c := Catalog{
		Service: "s", Latest: "s-00003", LastRevision: 5, Traffic: []TrafficShare{{Revision: "s-00003", Percent: 100}},
		PastPrimaries: []PastPrimary{{Revision: "s-00002", Ended: time.Unix(60, 0)}, {Revision: "s-00001", Ended: time.Unix(30, 0)}},
	}
	return d, c, revs
}

func inputErrorText(err error) string {
	var in *naming.InputError
	if err != nil && !errors.As(err, &in) {
		return "not an InputError: " + err.Error()
	}
	if err == nil {
		return ""
	}
	return err.Error()
}

func TestSetTraffic_ValidatesAndAppliesTargets(t *testing.T) {
	for name, c := range map[string]struct {
		current []Target
		group   string
		parts   []Target
		tags    map[string]string
		want    string
		wantErr string
	}{
		"a split":                             {parts: []Target{{Revision: "s-00002", Percent: 90}, {Revision: "s-00003", Percent: 10}}, want: "[{s-00002 90  } {s-00003 10  }]"},
		"all to the latest":                   {current: []Target{{Revision: "s-00002", Percent: 100}}, parts: []Target{{Revision: LatestRevision, Percent: 100}}, want: "[]"},
		"tags stay":                           {current: []Target{{Percent: 100}, {Revision: "s-00002", Tag: "blue"}}, parts: []Target{{Revision: "s-00003", Percent: 100}}, want: "[{s-00003 100  } {s-00002 0 blue }]"},
		"only a tag":                          {tags: map[string]string{"blue": "s-00002"}, want: "[{ 100  } {s-00002 0 blue }]"},
		"a tag that moves":                    {current: []Target{{Percent: 100}, {Revision: "s-00002", Tag: "blue"}}, tags: map[string]string{"blue": "s-00003"}, want: "[{ 100  } {s-00003 0 blue }]"},
		"a tag removed":                       {current: []Target{{Percent: 100}, {Revision: "s-00002", Tag: "blue"}}, tags: map[string]string{"blue": ""}, want: "[]"},
		"a sum that is not 100":               {parts: []Target{{Revision: "s-00002", Percent: 90}}, wantErr: "add up to 90"},
		"an unknown revision":                 {parts: []Target{{Revision: "s-00009", Percent: 100}}, wantErr: `revision "s-00009" not found`},
		"a failed revision":                   {parts: []Target{{Revision: "s-00004", Percent: 100}}, wantErr: "failed revision s-00004"},
		"a retired revision":                  {parts: []Target{{Revision: "s-00001", Percent: 100}}, wantErr: "s-00001 is retired"},
		"a revision that is not ready":        {parts: []Target{{Revision: "s-00005", Percent: 100}}, wantErr: "s-00005 is still being deployed"},
		"a revision twice":                    {parts: []Target{{Revision: "s-00003", Percent: 50}, {Revision: "s-00003", Percent: 50}}, wantErr: "listed more than once"},
		"a failed revision by its tag":        {tags: map[string]string{"x": "s-00004"}, wantErr: "failed revision s-00004"},
		"unknown tag":                         {tags: map[string]string{"x": ""}, wantErr: `no tag "x"`},
		"nothing":                             {wantErr: "no traffic percentages or tags"},
		"two revisions of one shared group":   {group: "shared", parts: []Target{{Revision: "s-00002", Percent: 50}, {Revision: "s-00003", Percent: 50}}, wantErr: "share request group"},
		"latest revision in a shared group":   {group: "shared", parts: []Target{{Revision: "s-00002", Percent: 50}, {Percent: 50}}, wantErr: "share request group"},
		"one revision of a shared group":      {group: "shared", parts: []Target{{Revision: "s-00002", Percent: 100}}, want: "[{s-00002 100  }]"},
		"tag and share for the same revision": {group: "shared", parts: []Target{{Revision: "s-00003", Percent: 100}}, tags: map[string]string{"x": "s-00003"}, want: "[{s-00003 100 x }]"},
	} {
		t.Run(name, func(t *testing.T) {
			d, _, revs := fiveRevisions()
			d.Traffic, d.Template.Group = c.current, c.group
			for i := range revs {
				revs[i].Template.Group = c.group
			}
			next, err := SetTraffic(d, c.parts, c.tags, revs)
			if c.wantErr != "" {
				if got := inputErrorText(err); !strings.Contains(got, c.wantErr) {
					t.Errorf("error = %q, want %q", got, c.wantErr)
				}
				return
			}
			if err != nil || targetsText(next.Traffic) != c.want || next.Generation != 8 {
				t.Errorf("generation %d, %v, %v; want %s", next.Generation, next.Traffic, err, c.want)
			}
		})
	}
}

func TestChooseRollback_SelectsPreviousRevision(t *testing.T) {
	for name, c := range map[string]struct {
		edit    func(c *Catalog, revs []Revision)
		to      string
		want    string
		reason  string
		warm    bool
		wantErr string
	}{
		"previous revision":  {want: "s-00002", reason: "before s-00003", warm: true},
		"collected revision": {edit: func(c *Catalog, _ []Revision) { c.PastPrimaries = c.PastPrimaries[1:] }, want: "s-00001", reason: "before s-00003"},
		"a canary": {edit: func(c *Catalog, _ []Revision) {
			c.Traffic = []TrafficShare{{Revision: "s-00002", Percent: 90}, {Revision: "s-00003", Percent: 10}}
		}, want: "s-00002", reason: "serves 90% of traffic alongside s-00003", warm: true},
		"canary with an older past primary": {edit: func(c *Catalog, _ []Revision) {
			c.Traffic = []TrafficShare{{Revision: "s-00002", Percent: 90}, {Revision: "s-00003", Percent: 10}}
			c.PastPrimaries = []PastPrimary{{Revision: "s-00001"}}
		}, want: "s-00002", warm: true},
		"canary without a past primary": {edit: func(c *Catalog, _ []Revision) {
			c.Traffic = []TrafficShare{{Revision: "s-00002", Percent: 90}, {Revision: "s-00003", Percent: 10}}
			c.PastPrimaries = nil
		}, want: "s-00002", warm: true},
		"too few instances to be warm": {edit: func(_ *Catalog, revs []Revision) { revs[1].Slots = nil }, want: "s-00002"},
		"second rollback goes further back": {edit: func(c *Catalog, _ []Revision) {
			c.Traffic[0].Revision = "s-00002"
			c.PastPrimaries = append([]PastPrimary{{Revision: "s-00003"}}, c.PastPrimaries...)
		}, want: "s-00001"},
		"never rolls forward": {edit: func(c *Catalog, _ []Revision) {
			c.Traffic[0].Revision = "s-00001"
			c.PastPrimaries = append([]PastPrimary{{Revision: "s-00003"}}, c.PastPrimaries...)
		}, wantErr: "found no revision that served before"},
		"skips a failed revision":   {edit: func(_ *Catalog, revs []Revision) { revs[1].State = RevisionFailed }, want: "s-00001"},
		"no serving revision":       {edit: func(c *Catalog, _ []Revision) { c.Traffic = nil }, wantErr: "no revision is serving yet"},
		"the first revision":        {edit: func(c *Catalog, _ []Revision) { c.PastPrimaries = nil }, wantErr: "found no revision that served before"},
		"explicit revision":         {to: "s-00001", want: "s-00001", reason: "requested explicitly"},
		"explicit failed revision":  {to: "s-00004", want: "s-00004", reason: "although its deploy failed"},
		"pending revision":          {to: "s-00005", wantErr: "still being deployed"},
		"unknown revision":          {to: "s-00009", wantErr: `revision "s-00009" not found`},
		"unpinned serving revision": {to: "s-00003", want: "s-00003", warm: true},
	} {
		t.Run(name, func(t *testing.T) {
			d, cat, revs := fiveRevisions()
			if c.edit != nil {
				c.edit(&cat, revs)
			}
			got, err := ChooseRollback(d, cat, revs, c.to)
			if c.wantErr != "" {
				if reason := inputErrorText(err); !strings.Contains(reason, c.wantErr) {
					t.Errorf("error = %q, want %q", reason, c.wantErr)
				}
				return
			}
			if err != nil || got.Revision != c.want || got.Warm != c.warm || !strings.Contains(got.Reason, c.reason) || got.Reason == "" {
				t.Errorf("%+v, %v; want %s because %q", got, err, c.want, c.reason)
			}
		})
	}
}

func TestRollback_PinsTrafficAndRestoresTemplate(t *testing.T) {
	d, c, revs := fiveRevisions()
	d.Traffic = []Target{{Percent: 100}, {Revision: "s-00003", Tag: "green"}}
	d.Paused, d.AbortedGeneration = true, 3
	choice, err := ChooseRollback(d, c, revs, "")
	if err != nil {
		t.Fatal(err)
	}
	next := Rollback(d, c, choice, revs)
	if next.Generation != 8 || next.Template.Command[0] != "r2" || targetsText(next.Traffic) != "[{s-00002 100  until the next release} {s-00003 0 green }]" || next.Paused || next.AbortedGeneration != 0 {
		t.Errorf("%+v", next)
	}
	if next.PinnedTrafficText() == "" {
		t.Error("traffic is not pinned")
	}
	c.Traffic[0].Revision = "s-00002"
	if _, err := ChooseRollback(next, c, revs, "s-00002"); !strings.Contains(inputErrorText(err), "already") {
		t.Errorf("repeated rollback: %v", err)
	}
}

func TestAbort_RestoresServingState(t *testing.T) {
	d, c, revs := fiveRevisions()
	c.Instances = d.Instances
	if _, err := Abort(d, c, revs, nil); !strings.Contains(inputErrorText(err), "no operation in progress") {
		t.Errorf("nothing in progress: %v", err)
	}
	d.Template, d.Paused = revs[4].Template, true
	ended := []saga.Record{{Kind: WorkDeploy, State: saga.Done, Generation: 7}, {Kind: WorkCollect, State: saga.Running, Generation: 7}}
	if _, err := Abort(d, c, revs, ended); !strings.Contains(inputErrorText(err), "no operation in progress") {
		t.Errorf("no abortable operation: %v", err)
	}
	open := []saga.Record{{Kind: WorkDeploy, State: saga.Waiting, Subject: "s-00005", Generation: 7}}
	next, err := Abort(d, c, revs, open)
	if err != nil || next.Generation != 8 || next.AbortedGeneration != 7 || next.Template.Command[0] != "r3" || next.Paused {
		t.Fatalf("%+v, %v", next, err)
	}
	if _, err := Abort(next, c, revs, open); !strings.Contains(inputErrorText(err), "already being aborted") {
		t.Errorf("second Abort: %v", err)
	}
	d.Traffic = []Target{{Revision: "s-00002", Percent: 100}}
	next, err = Abort(d, c, revs, []saga.Record{{Kind: WorkTraffic, State: saga.Running, Generation: 7}})
	if err != nil || next.Traffic != nil || next.Template.Command[0] != "r3" {
		t.Errorf("a change of traffic: %+v, %v", next, err)
	}
}

func TestAbort_CancelsPendingChanges(t *testing.T) {
	cleanup := []saga.Record{{Kind: WorkCollect, State: saga.Running, Generation: 6}}
	for name, tc := range map[string]struct {
		kind string
		edit func(d *Desired, revs []Revision)
	}{
		"deploy":  {WorkDeploy, func(d *Desired, _ []Revision) { d.Template.Command = []string{"new"} }},
		"scale":   {WorkScale, func(d *Desired, _ []Revision) { d.Instances = 3 }},
		"restart": {WorkRestart, func(d *Desired, _ []Revision) { d.RestartGeneration++ }},
		"traffic": {WorkTraffic, func(d *Desired, _ []Revision) {
			d.Traffic, d.TrafficGeneration = []Target{{Revision: "s-00002", Percent: 100}}, d.Generation
		}},
		"rollback": {WorkTraffic, func(d *Desired, revs []Revision) {
			d.Traffic, d.Template = []Target{{Revision: "s-00002", Percent: 100}}, revs[1].Template
		}},
	} {
		t.Run(name, func(t *testing.T) {
			d, c, revs := fiveRevisions()
			c.Instances, c.ObservedGeneration = 1, 6
			tc.edit(&d, revs)
			if got := d.PendingChanges(c, revs, cleanup); len(got) != 1 || got[0] != tc.kind {
				t.Errorf("pending changes = %v, want %s", got, tc.kind)
			}
			next, err := Abort(d, c, revs, cleanup)
			if err != nil || next.Traffic != nil || next.PendingChanges(c, revs, cleanup) != nil {
				t.Errorf("%+v, %v; want nothing pending", next, err)
			}
		})
	}
}

func TestAbort_RestoresInstanceCount(t *testing.T) {
	d, c, revs := fiveRevisions()
	d.Instances, c.Instances = 5, 2
	open := []saga.Record{{Kind: WorkScale, State: saga.Waiting, Generation: 7}}
	next, err := Abort(d, c, revs, open)
	if err != nil || next.Instances != 2 || next.AbortedGeneration != 7 || next.Template.Command[0] != d.Template.Command[0] {
		t.Errorf("%+v, %v", next, err)
	}
	c.Instances = 0
	if next, err := Abort(d, c, revs, open); err != nil || next.Instances != 0 {
		t.Errorf("an aborted start leaves %d instances: %v", next.Instances, err)
	}
	c.Instances = 5
	_, err = Abort(d, c, revs, open)
	var input *naming.InputError
	if !errors.As(err, &input) || !strings.Contains(input.Problem, "no previous count") || !strings.Contains(input.Hint, "fairlead scale s N") {
		t.Errorf("with the count already recorded: %v", err)
	}
}

func TestPauseAndResume_RejectNoOps(t *testing.T) {
	d, _, _ := fiveRevisions()
	if _, err := Resume(d); !strings.Contains(inputErrorText(err), "is not paused") {
		t.Errorf("resume: %v", err)
	}
	paused, err := Pause(d)
	if err != nil || !paused.Paused || paused.Generation != 8 {
		t.Fatalf("%+v, %v", paused, err)
	}
	if _, err := Pause(paused); !strings.Contains(inputErrorText(err), "already paused") {
		t.Errorf("pause twice: %v", err)
	}
	resumed, err := Resume(paused)
	if err != nil || resumed.Paused || resumed.Generation != 9 {
		t.Errorf("%+v, %v", resumed, err)
	}
	d.Deleted = true
	for _, f := range []func(Desired) (Desired, error){Pause, Resume} {
		if _, err := f(d); inputErrorText(err) == "" {
			t.Error("a deleted service was paused or resumed")
		}
	}
}

func TestRequestedAt_IgnoresScaleRestartAndTraffic(t *testing.T) {
	d := Desired{Service: "s", Generation: 4, Instances: 1, Template: workload.Template{Command: []string{"x"}}}
	scaled, err := d.Scale(2, Author{})
	if err != nil {
		t.Fatal(err)
	}
	moved, err := SetTraffic(scaled.Restart(Author{}), nil, map[string]string{"blue": LatestRevision}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if moved.Generation != 7 || moved.lastRequest() != 4 {
		t.Errorf("generation = %d, last request = %d; want 7, 4", moved.Generation, moved.lastRequest())
	}
	again, err := Deploy(&moved, "s", DeployEdit{Template: d.Template}, Catalog{}, nil)
	if err != nil || again.lastRequest() != 8 {
		t.Errorf("last request after Deploy = %d, %v; want 8", again.lastRequest(), err)
	}
}

func TestRollback_TagOnLatestKeepsFollowingLatest(t *testing.T) {
	d, c, revs := fiveRevisions()
	d.Traffic = []Target{{Percent: 100, Tag: "canary"}}
	next := Rollback(d, c, RollbackChoice{Revision: "s-00002"}, revs)
	if !slices.Contains(next.Traffic, Target{Tag: "canary"}) {
		t.Errorf("traffic = %v", next.Traffic)
	}
}

func TestFailedReleaseHint_SuggestsNoAbortOfARollback(t *testing.T) {
	hint := FailedReleaseHint("s", FailureCrashLoop, PhaseRollingBack)
	if strings.Contains(hint, "abort") || !strings.Contains(hint, "`fairlead promote s`") {
		t.Errorf("hint = %q, want promote instead of abort", hint)
	}
}

func TestFailedReleaseHint_SuggestsLogsOnlyIfProgramRan(t *testing.T) {
	for code, want := range map[saga.Code]bool{FailureCannotStart: false, FailureCrashLoop: true} {
		if hint := FailedReleaseHint("s", code, ""); strings.Contains(hint, "fairlead logs s") != want {
			t.Errorf("%s: %s", code, hint)
		}
	}
}

func targetsText(targets []Target) string {
	texts := make([]string, len(targets))
	for i, t := range targets {
		lasts := map[bool]string{true: "until the next release"}[t.UntilNextRelease]
		texts[i] = fmt.Sprintf("{%s %d %s %s}", t.Revision, t.Percent, t.Tag, lasts)
	}
	return fmt.Sprint(texts)
}
