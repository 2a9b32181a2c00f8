package logs

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func (f *fixture) maintainFor(d time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	f.Maintain(ctx)
}

func (f *fixture) expectProblems(want ...fleet.ProblemReason) {
	f.t.Helper()
	got := f.Problems()
	if !slices.EqualFunc(got, want, func(p fleet.HostProblem, reason fleet.ProblemReason) bool { return p.Reason == reason && p.Cause != "" }) {
		f.t.Errorf("problems = %v, want %v", got, want)
	}
}

func TestProblems_LogsThatCannotBeSealed(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		obstruct := func() {
			must(t, os.RemoveAll(f.path("")))
			must(t, os.WriteFile(f.path(""), nil, 0o600))
		}
		p := f.start(instance(0, 0, "v1")).print("a").print("b").print("c").print("d")
		obstruct()
		f.maintainFor(time.Minute)
		f.expectProblems(fleet.ProblemLogsNotMaintained)
		must(t, os.Remove(f.path("")))
		f.maintainFor(time.Minute)
		f.expectProblems()

		obstruct()
		if p.Close() == nil {
			t.Error("the loss of the last lines is no error")
		}
		must(t, os.Remove(f.path("")))
		f.maintainFor(time.Minute)
		f.expectProblems(fleet.ProblemLogsNotMaintained)
		f.maintainFor(lossReportedFor)
		f.expectProblems()
	})
}

func TestProblems_LinesThatCannotBeExported(t *testing.T) {
	scenario(t, 0, func(t *testing.T, f *fixture) {
		export := func(result error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			f.Export(ctx, func(context.Context, []Line) error { return result })
		}
		p := f.start(instance(0, 0, "v1")).print("a")
		export(errors.New("down"))
		f.expectProblems(fleet.ProblemLogsNotExported)
		export(nil)
		f.expectProblems()

		p.print("b")
		export(ErrRejected)
		f.expectProblems(fleet.ProblemLogsNotExported)
		time.Sleep(lossReportedFor)
		f.expectProblems()
	})
}
