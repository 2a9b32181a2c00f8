package service

import (
	"strconv"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// desiredAfter returns the desired state of a service that was deployed in generation 1, and has had these commands since.
func desiredAfter(commands string) Desired {
	d := Desired{Service: "s"}.Next(ChangeDeploy, Author{})
	d.LastChange().Outcome.State = ChangeDone
	for kind := range strings.FieldsSeq(commands) {
		d = d.Next(ChangeKind(kind), Author{By: "ann"})
	}
	return d
}

func TestChange_EndsEarlierOnes(t *testing.T) {
	t.Parallel()
	// Each row is an open change. An x marks the new changes that end it.
	const table = `
		.        deploy rollback retry abort delete traffic scale restart pause promote auto-rollback
		deploy   x      x        x     x     x      .       .     .       .     .       .
		rollback x      x        x     x     x      x       .     .       .     .       .
		traffic  x      x        x     x     x      x       .     .       .     .       .
		scale    x      x        x     x     x      .       x     .       .     .       .
		restart  x      x        x     x     x      .       .     .       .     .       .
		pause    x      x        x     x     x      x       x     x       x     x       x
		abort    x      x        x     x     x      x       x     x       x     x       x`
	rows := strings.Split(strings.TrimSpace(table), "\n")
	for _, row := range rows[1:] {
		cells := strings.Fields(row)
		for i, next := range strings.Fields(rows[0])[1:] {
			d := desiredAfter(cells[0] + " " + next)
			_, ended := ChangeLog{Desired: &d, Catalog: &Catalog{}}.successor(d.Changes[1])
			if want := cells[i+1] == "x"; ended != want {
				t.Errorf("%s ends %s = %t, want %t", next, cells[0], ended, want)
			}
		}
	}
}

func TestChangeLog_TellsEachOutcome(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		rule     string
		commands string // from generation 2
		sagas    string // each as KIND@GENERATION:STATE; crashed is a failure of the release
		applied  int32
		want     string // the state of each command
	}{
		{"a change is open until it is applied", "deploy", "deploy@2:running", 1, "open"},
		{"then it is done", "deploy", "deploy@2:done", 2, "done"},
		{"even if it needed no saga", "deploy", "", 2, "done"},
		{"and whatever upkeep follows", "deploy", "scale@2:waiting", 2, "done"},
		{"a failed attempt stalls it", "deploy", "deploy@2:waiting", 1, "stalled"},
		{"a failed release ends it", "deploy scale", "deploy@2:crashed", 3, "failed done"},
		{"a deploy that begins late is still its own", "deploy scale", "deploy@3:done", 3, "done done"},
		{"a scale does not wait for a deploy", "deploy scale", "deploy@2:running scale@3:done", 1, "open done"},
		{"nor for its retry", "deploy scale", "deploy@3:waiting scale@3:done", 1, "stalled done"},
		{"a resume does", "deploy resume", "deploy@3:waiting", 1, "stalled blocked"},
		{"a replaced change is open until its saga has ended", "deploy deploy", "deploy@2:compensating", 1, "open open"},
		{"then it is superseded", "deploy deploy", "deploy@2:superseded deploy@3:done", 3, "superseded done"},
		{"as is one that never began", "scale scale", "scale@3:done", 3, "superseded done"},
		{"unless it finished first", "scale scale", "scale@2:done scale@3:running", 1, "done open"},
		{"an interrupted restart goes on", "restart scale", "restart@2:superseded scale@3:running", 1, "open open"},
		{"a rollback does not wait for a scale", "scale rollback", "scale@2:superseded traffic@3:running", 1, "superseded open"},
		{"an abort waits for the undo", "deploy abort", "deploy@2:compensating", 1, "open open"},
		{"and is then done", "deploy abort", "deploy@2:failed", 1, "aborted done"},
		{"a resume fails with its deploy", "deploy resume", "deploy@2:crashed", 3, "failed failed"},
		{"a retry is a change of its own", "deploy retry", "deploy@2:crashed deploy@3:done", 3, "failed done"},
	} {
		d := desiredAfter(tc.commands)
		log := ChangeLog{Desired: &d, Catalog: &Catalog{Latest: "s-00001", Traffic: []TrafficShare{{}}, ObservedGeneration: tc.applied}}
		for word := range strings.FieldsSeq(tc.sagas) {
			parts := strings.FieldsFunc(word, func(r rune) bool { return r == '@' || r == ':' })
			generation, _ := strconv.Atoi(parts[1])
			r := saga.Record{ID: word, Kind: parts[0], Generation: int32(generation), State: saga.State(parts[2])}
			if r.State == "crashed" {
				r.State, r.Code = saga.Failed, FailureCrashLoop
			}
			log.Sagas = append(log.Sagas, r)
		}
		var got []string
		for _, c := range d.Changes[1:] {
			o, _ := log.Outcome(c)
			got = append(got, string(o.State))
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: %s = %q, want %q", tc.rule, tc.commands, got, tc.want)
		}
	}
}

func TestChangeLog_SaysThatASupersededSettingIsKept(t *testing.T) {
	t.Parallel()
	for commands, kept := range map[string]bool{"scale rollback": true, "scale retry": true, "scale scale": false, "traffic rollback": false} {
		d := desiredAfter(commands)
		o, _ := ChangeLog{Desired: &d, Catalog: &Catalog{Latest: "s-00001"}}.Outcome(d.Changes[1])
		if o.State != ChangeSuperseded || strings.Contains(o.Reason, "keeps this setting") != kept {
			t.Errorf("%s: %+v", commands, o)
		}
	}
}

func TestChangeLog_OutcomeOutlastsItsSaga(t *testing.T) {
	t.Parallel()
	d, c := desiredAfter("deploy scale"), &Catalog{Latest: "s-00001", Traffic: []TrafficShare{{}}}
	failed := saga.Record{ID: "1", Kind: WorkDeploy, Subject: "s-00002", Generation: 2, State: saga.Failed, Code: FailureCrashLoop, Error: "exit 1"}
	next := ChangeLog{&d, c, []saga.Record{failed}}.Settled().Next(ChangeDeploy, Author{})
	got, _ := ChangeLog{Desired: &next, Catalog: c}.Outcome(next.Changes[1])
	if want := (Outcome{State: ChangeFailed, Revision: "s-00002", Code: FailureCrashLoop, Reason: "exit 1"}); got != want {
		t.Errorf("outcome = %+v, want %+v", got, want)
	}
	if next.Changes[2].Outcome.State != "" || d.Changes[1].Outcome.State != "" {
		t.Errorf("an open change was settled, or the earlier state was modified: %+v, %+v", next.Changes, d.Changes)
	}
}

func TestChange_HistoryIsBoundedButKeepsTheRelease(t *testing.T) {
	t.Parallel()
	d := desiredAfter("deploy" + strings.Repeat(" scale", 3*MaxChanges))
	if len(d.Changes) != MaxChanges+1 || d.Changes[0].Generation != 2 {
		t.Errorf("%d changes from generation %d, want %d from 2", len(d.Changes), d.Changes[0].Generation, MaxChanges+1)
	}
}
