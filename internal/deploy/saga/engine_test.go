package saga

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// fakeSteps provides saga steps that add their names to a set and remove them on undo.
type fakeSteps struct {
	applied map[string]bool
	log     []string
	fail    map[string]error // one-time errors, keyed by "do a" or "undo a"
	stop    func()           // called by the step named in stopAt
	stopAt  string
	twice   bool
}

func (w *fakeSteps) step(name string) StepDefinition {
	once := func(_ context.Context, r *Run) error {
		w.log = append(w.log, "do "+name)
		if w.stopAt == name {
			w.stop()
		}
		if err := w.fail["do "+name]; err != nil {
			delete(w.fail, "do "+name)
			return err
		}
		w.applied[name] = true
		r.SetText("did %s", name)
		r.Stage("with " + name)
		return nil
	}
	return StepDefinition{
		Name: name,
		Do: func(ctx context.Context, r *Run) error {
			if w.twice {
				if err := once(ctx, r); err != nil {
					return err
				}
				r.staged = nil
			}
			return once(ctx, r)
		},
		Verify: func(context.Context, *Run) (bool, error) { return w.applied[name], nil },
		Undo: func(context.Context, *Run) error {
			w.log = append(w.log, "undo "+name)
			if err := w.fail["undo "+name]; err != nil {
				delete(w.fail, "undo "+name)
				return err
			}
			delete(w.applied, name)
			return nil
		},
	}
}

func newFakeSteps() *fakeSteps {
	return &fakeSteps{applied: map[string]bool{}, fail: map[string]error{}}
}

func (w *fakeSteps) definition() Definition {
	return Definition{Kind: "test", Version: 2, Steps: []StepDefinition{w.step("a"), w.step("b"), w.step("c")}}
}

// fakeJournal stores one record and the values staged with it.
type fakeJournal struct {
	record    Record
	version   uint64
	staged    []string
	saves     int
	errAt     int
	err       error
	committed bool
}

func (j *fakeJournal) Save(ctx context.Context, r Record, version uint64, staged []any) (uint64, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	j.saves++
	fails := j.errAt != 0 && j.saves == j.errAt
	if fails && !j.committed {
		return 0, j.err
	}
	if version != j.version {
		return 0, fmt.Errorf("stored version is %d, not %d", j.version, version)
	}
	j.record, j.version = r, j.version+1
	for _, s := range staged {
		j.staged = append(j.staged, s.(string))
	}
	if fails {
		return 0, j.err
	}
	return j.version, nil
}

func (j *fakeJournal) Load(context.Context, string) (Record, uint64, error) {
	return j.record, j.version, nil
}

type clock struct{ now time.Time }

func (c *clock) Now() time.Time {
	c.now = c.now.Add(time.Second)
	return c.now
}

func newEngine(j *fakeJournal) *Engine {
	c := &clock{now: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)}
	return &Engine{Journal: j, Now: c.Now}
}

func newRecord(d Definition) Record {
	return d.NewRecord(Identity{Owner: "hello", Kind: "test", Subject: "hello-00001", UID: "01"}, 1)
}

func drive(t *testing.T, e *Engine, d Definition, r Record, version uint64) Record {
	t.Helper()
	out, err := e.Drive(t.Context(), d, r, version)
	if err != nil {
		t.Fatalf("Drive: %v", err)
	}
	return out
}

func TestDrive_SavesEachStepBeforeTheNext(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	for i := range d.Steps {
		do := d.Steps[i].Do
		d.Steps[i].Do = func(ctx context.Context, r *Run) error {
			for k := range i {
				if j.record.Steps[k].State != stepDone {
					t.Errorf("%s started before %s was recorded", d.Steps[i].Name, d.Steps[k].Name)
				}
			}
			if i > 0 && j.record.Steps[i].State != stepRunning {
				t.Errorf("the start of %s was not recorded", d.Steps[i].Name)
			}
			return do(ctx, r)
		}
	}
	r := drive(t, newEngine(j), d, newRecord(d), 0)
	if r.State != Done || j.record.State != Done || r.CurrentStep() != "" || r.Ended.IsZero() {
		t.Errorf("record = %+v, want done", r)
	}
	if j.saves != 3 || !slices.Equal(j.staged, []string{"with a", "with b", "with c"}) {
		t.Errorf("saves = %d, staged = %q; want one per step", j.saves, j.staged)
	}
}

func TestDrive_StepsMayRunTwice(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	w.twice = true
	d := w.definition()
	if r := drive(t, newEngine(j), d, newRecord(d), 0); r.State != Done || len(j.staged) != 3 {
		t.Errorf("record = %+v, staged = %q; want done with 3 values", r, j.staged)
	}
}

func TestDrive_ResumesAtFirstUnfinishedStep(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	resumed := 0
	d.Resume = func(context.Context, *Run) error { resumed++; return nil }
	ctx, cancel := context.WithCancel(t.Context())
	w.stop, w.stopAt = cancel, "b"
	if _, err := newEngine(j).Drive(ctx, d, newRecord(d), 0); !errors.Is(err, context.Canceled) {
		t.Fatalf("Drive: %v", err)
	}
	if j.record.CurrentStep() != "b" || j.record.State != Running {
		t.Fatalf("record = %+v, want running at step b", j.record)
	}
	w.log, w.stopAt = nil, ""
	r := drive(t, newEngine(j), d, j.record, j.version)
	if r.State != Done || r.Attempt != 1 || resumed != 1 || !slices.Equal(w.log, []string{"do b", "do c"}) {
		t.Errorf("state = %s, attempt = %d, resumes = %d, calls = %q; want one resume from b", r.State, r.Attempt, resumed, w.log)
	}
}

func TestDrive_RepeatsStepsThatFailVerification(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	ctx, cancel := context.WithCancel(t.Context())
	w.stop, w.stopAt = cancel, "c"
	if _, err := newEngine(j).Drive(ctx, d, newRecord(d), 0); err == nil {
		t.Fatal("Drive succeeded despite cancellation")
	}
	delete(w.applied, "a")
	w.log, w.stopAt = nil, ""
	r := drive(t, newEngine(j), d, j.record, j.version)
	if r.State != Done || !slices.Equal(w.log, []string{"do a", "do b", "do c"}) {
		t.Errorf("state = %s, calls = %q; want all steps repeated", r.State, w.log)
	}
}

func TestDrive_UndoesFailureAndBacksOff(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	var failures []State
	d.OnFailure = func(r *Run, s State) { failures = append(failures, s); r.Stage("ending") }
	e := newEngine(j)
	r := newRecord(d)
	for attempt, wait := range []time.Duration{30 * time.Second, time.Minute, 2 * time.Minute, 4 * time.Minute, 8 * time.Minute, 10 * time.Minute, 10 * time.Minute} {
		w.fail["do c"] = &Failure{Reason: "step failed", LastLines: []string{"panic"}}
		w.log = nil
		r = drive(t, e, d, r, j.version)
		if r.State != Waiting || r.Backoff != wait || int(r.Attempt) != attempt+1 || !r.RetryAt.Equal(e.Now().Add(-time.Second).Add(wait)) {
			t.Fatalf("attempt %d: %+v", attempt+1, r)
		}
		if r.Error != "step failed" || r.FailedStep != "c" || !slices.Equal(r.LastLines, []string{"panic"}) {
			t.Fatalf("the record lacks the failure details: %+v", r)
		}
		if s := r.Steps[2]; s.State != stepFailed || s.Text != "step failed" {
			t.Fatalf("the step lacks the failure details: %+v", s)
		}
		if len(w.applied) != 0 {
			t.Fatalf("steps not undone: %v", w.applied)
		}
	}
	r = drive(t, e, d, r, j.version)
	if r.State != Done || r.Error != "" || r.Backoff != 0 || !r.RetryAt.IsZero() {
		t.Errorf("record = %+v, want done", r)
	}
	if slices.Contains(j.staged[:2], "with c") || len(failures) != 7 {
		t.Errorf("staged = %q, failures = %v; want nothing from the failed step, and 7 failures", j.staged, failures)
	}
}

func TestDrive_UndoesAllStepsInReverse(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	w.fail["do b"] = errors.New("injected")
	r := drive(t, newEngine(j), d, newRecord(d), 0)
	if r.State != Waiting || !slices.Equal(w.log, []string{"do a", "do b", "undo c", "undo b", "undo a"}) {
		t.Errorf("%s: %q", r.State, w.log)
	}
}

func TestDrive_FailedUndoStopsAndIsRetried(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	w.fail["do c"], w.fail["undo b"] = errors.New("injected"), errors.New("cannot")
	r, err := newEngine(j).Drive(t.Context(), d, newRecord(d), 0)
	if err == nil || r.State != Compensating || r.RetryAt.IsZero() || !strings.Contains(r.Effects["undo"], "cannot") {
		t.Fatalf("%v: %+v", err, r)
	}
	if !w.applied["a"] || !w.applied["b"] {
		t.Error("undo continued past the failure")
	}
	if r.Backoff > 5*time.Second {
		t.Errorf("the undo is first retried after %v", r.Backoff)
	}
	r = drive(t, newEngine(j), d, j.record, j.version)
	if r.State != Waiting || len(w.applied) != 0 || r.Effects["undo"] != "" || r.Error != "injected" {
		t.Errorf("record = %+v, applied = %v; want waiting and undone", r, w.applied)
	}
}

func TestDrive_SupersededSagaIsUndone(t *testing.T) {
	for _, at := range []string{"immediately", "before c", "during backoff"} {
		t.Run(at, func(t *testing.T) {
			w, j := newFakeSteps(), &fakeJournal{}
			d := w.definition()
			e := newEngine(j)
			r := newRecord(d)
			if at != "before c" {
				w.fail["do b"] = errors.New("injected")
				r = drive(t, e, d, r, 0)
			}
			e.Interrupt = func(r Record) error {
				if at == "before c" && r.CurrentStep() != "c" {
					return nil
				}
				return fmt.Errorf("%w: generation 2", ErrSuperseded)
			}
			r = drive(t, e, d, r, j.version)
			if r.State != Superseded || r.Ended.IsZero() || len(w.applied) != 0 || r.Open() {
				t.Errorf("record = %+v, applied = %v; want superseded and undone", r, w.applied)
			}
		})
	}
}

func TestDrive_AbortedSagaFails(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	w.fail["do b"] = fmt.Errorf("%w by ann", ErrAborted)
	if r := drive(t, newEngine(j), d, newRecord(d), 0); r.State != Failed || r.Open() || len(w.applied) != 0 {
		t.Errorf("%+v", r)
	}
}

func TestDrive_ParksUnsupportedSaga(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	for name, edit := range map[string]func(r *Record){
		"newer":     func(r *Record) { r.DefinitionVersion = 3 },
		"older":     func(r *Record) { r.DefinitionVersion = 1 },
		"kind":      func(r *Record) { r.Kind = "other" },
		"steps":     func(r *Record) { r.Steps = r.Steps[:2] },
		"step name": func(r *Record) { r.Steps[1].Name = "x" },
		"parked":    func(r *Record) { r.State = Parked },
	} {
		r := newRecord(d)
		edit(&r)
		if _, err := newEngine(j).Drive(t.Context(), d, r, 1); !errors.Is(err, ErrParked) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if len(w.log) != 0 || j.saves != 0 {
		t.Errorf("calls = %q, saves = %d; want none", w.log, j.saves)
	}
}

func TestDrive_SurvivesErrorAtEverySave(t *testing.T) {
	for _, committed := range []bool{false, true} {
		for at := 1; at <= 6; at++ {
			t.Run(fmt.Sprintf("committed %v, save %d", committed, at), func(t *testing.T) {
				w, j := newFakeSteps(), &fakeJournal{errAt: at, err: errors.New("store"), committed: committed}
				d := w.definition()
				w.fail["do c"] = errors.New("injected") // so that compensation is saved, too
				e := newEngine(j)
				r := newRecord(d)
				for range 6 {
					_, _ = e.Drive(t.Context(), d, r, j.version) // errors are injected
					if j.version > 0 {
						r = j.record
					}
					if r.State == Done {
						break
					}
				}
				if r.State != Done || len(w.applied) != 3 {
					t.Errorf("record = %+v, applied = %v, calls = %q; want done", r, w.applied, w.log)
				}
			})
		}
	}
}

func TestDrive_RepeatsStepAfterStaleSave(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{errAt: 2, err: fmt.Errorf("catalog: %w", ErrStale)}
	d := w.definition()
	r := drive(t, newEngine(j), d, newRecord(d), 0)
	if r.State != Done || !slices.Equal(w.log, []string{"do a", "do b", "do b", "do c"}) || len(j.staged) != 3 {
		t.Errorf("state = %s, calls = %q, staged = %q; want step b repeated", r.State, w.log, j.staged)
	}
}

func TestDrive_RepeatsUndoAfterConflict(t *testing.T) {
	d, undos := newFakeSteps().definition(), 0
	d.Steps[2].Do = func(context.Context, *Run) error { return ErrSuperseded }
	d.Steps[1].Undo = func(context.Context, *Run) error {
		if undos++; undos < 3 {
			return fmt.Errorf("catalog: %w", ErrStale)
		}
		return nil
	}
	if r := drive(t, newEngine(&fakeJournal{}), d, newRecord(d), 0); r.State != Superseded || undos != 3 {
		t.Errorf("state = %s after %d calls of Undo; want superseded after 3", r.State, undos)
	}
}

func TestIdentity_String(t *testing.T) {
	a := Identity{Owner: "hello", Kind: "deploy", Subject: "hello-00001", UID: "01A"}
	b := a
	b.UID = "01B"
	if a.String() == b.String() || OwnerOf(a.String()) != "hello" {
		t.Errorf("%s, %s", a, b)
	}
	if got := (Identity{Owner: "o", Kind: "delete", UID: "x"}).String(); got != "o.delete.-.x" {
		t.Error(got)
	}
}

func TestDefinition_Validate(t *testing.T) {
	d := newFakeSteps().definition()
	if err := d.Validate(); err != nil {
		t.Error(err)
	}
	d.Steps[1].Undo = nil
	if d.Validate() == nil {
		t.Error("Validate accepted a step with neither Undo nor NoUndoReason")
	}
	d.Steps[1].NoUndoReason = "read-only"
	if err := d.Validate(); err != nil {
		t.Error(err)
	}
	if (Definition{Kind: "x"}).Validate() == nil {
		t.Error("Validate accepted a definition without steps")
	}
}

func TestDrive_DoesNotModifyItsArgument(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	given := newRecord(d)
	given.Effects = map[string]string{"x": "y"}
	w.fail["do c"] = errors.New("injected")
	drive(t, newEngine(j), d, given, 0)
	if given.Steps[0].State != "" || len(given.Effects) != 1 || given.CurrentStep() != "a" {
		t.Errorf("Drive modified its argument: %+v", given)
	}
}

func TestDrive_PausesAndResumes(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	e := newEngine(j)
	reason := "paused by an operator"
	e.PauseReason = func(r Record) string {
		if r.CurrentStep() == "b" {
			return reason
		}
		return ""
	}
	r := drive(t, e, d, newRecord(d), 0)
	if r.State != Running || r.CurrentStep() != "b" || j.record.PauseReason != reason || !slices.Equal(w.log, []string{"do a"}) {
		t.Fatalf("record = %+v, calls = %q; want paused before b", j.record, w.log)
	}
	saves := j.saves
	if drive(t, e, d, j.record, j.version); j.saves != saves {
		t.Error("the pause was saved twice")
	}
	reason = ""
	if r := drive(t, e, d, j.record, j.version); r.State != Done || r.PauseReason != "" || r.Attempt != 1 {
		t.Errorf("%+v", r)
	}
}

func TestDrive_AbortsPausedSaga(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	e := newEngine(j)
	var abort error
	e.PauseReason = func(r Record) string { return "paused" }
	e.Interrupt = func(Record) error { return abort }
	drive(t, e, d, newRecord(d), 0)
	abort = fmt.Errorf("%w: by an operator", ErrAborted)
	if r := drive(t, e, d, j.record, j.version); r.State != Failed || len(w.applied) != 0 {
		t.Errorf("%+v", r)
	}
}

func TestDrive_DeferSaveRepeatsUnsavedStep(t *testing.T) {
	w, j := newFakeSteps(), &fakeJournal{}
	d := w.definition()
	calls := 0
	d.Steps[0] = StepDefinition{Name: "a", DeferSave: true, NoUndoReason: "read-only", Do: func(context.Context, *Run) error { calls++; return nil }}
	j.errAt, j.err = 1, errors.New("the store failed")
	e := newEngine(j)
	if _, err := e.Drive(t.Context(), d, newRecord(d), 0); err == nil || calls != 1 || j.record.ID != "" {
		t.Fatalf("record = %+v, error = %v; want no save before the second step", j.record, err)
	}
	j.errAt = 0
	if r := drive(t, e, d, newRecord(d), 0); r.State != Done || calls != 2 || r.Steps[0].State != "done" {
		t.Errorf("record = %+v, calls = %d; want done after 2 calls", r, calls)
	}
}
