package historytest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
)

// log reads lines of: generation revision attempt kind | reason key=value...
// A dash is no revision.
func log(t *testing.T, lines string) []event.Event {
	var out []event.Event
	for _, line := range strings.Split(strings.TrimSpace(lines), "\n") {
		var e event.Event
		head, text, _ := strings.Cut(strings.TrimSpace(line), " | ")
		if _, err := fmt.Sscanf(head, "%d %s %d %s", &e.Generation, &e.Revision, &e.Attempt, &e.Kind); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		fields := strings.Fields(text)
		e.Reason, e.Details = alert.Reason(fields[0]), map[string]string{}
		for _, field := range fields[1:] {
			key, value, _ := strings.Cut(field, "=")
			e.Details[key] = value
		}
		if e.Revision == "-" {
			e.Revision = ""
		}
		out = append(out, e)
	}
	return out
}

// served is a first revision that serves, and begun a second that is ready.
const (
	served = `
		1 x-00001 1 step | StepDone kind=deploy step=queue
		1 x-00001 1 step | StepDone kind=deploy step=install
		1 x-00001 1 step | StepDone kind=deploy step=instances
		1 x-00001 1 step | StepDone kind=deploy step=ready
		1 x-00001 1 routes | RoutesPublished routed=x-00001
		1 x-00001 1 step | StepDone kind=deploy step=routes
		1 x-00001 1 step | StepDone kind=deploy step=finalize serving=x-00001`
	begun = served + `
		2 - 0 desired | ChangeRequested
		2 x-00002 1 step | StepDone kind=deploy step=queue
		2 x-00002 1 step | StepDone kind=deploy step=install
		2 x-00002 1 step | StepDone kind=deploy step=instances`
	second = begun + `
		2 x-00002 1 step | StepDone kind=deploy step=ready
		2 x-00002 1 routes | RoutesPublished routed=x-00002
		2 x-00002 1 step | StepDone kind=deploy step=routes
		2 x-00002 1 step | StepDone kind=deploy step=finalize serving=x-00002`
	failed = begun + `
		2 x-00002 1 step | StepFailed kind=deploy
		2 x-00002 1 step | RetryScheduled kind=deploy`
)

func TestAHistoryThatCanBeIsAllowed(t *testing.T) {
	for name, lines := range map[string]string{
		"two deploys and the collection of the first": second + `
			2 x-00001 1 step | StepDone kind=collect step=stop collected=x-00001
			2 x-00001 1 step | StepDone kind=collect step=retire collected=x-00001`,
		"what left a revision that serves is stopped": second + `
			2 x-00002 1 step | StepDone kind=collect step=stop
			2 x-00002 1 step | StepDone kind=collect step=retire`,
		"a second attempt that does its steps again": failed + `
			3 x-00002 2 step | StepDone kind=deploy step=install
			3 x-00002 2 step | StepDone kind=deploy step=instances
			3 x-00002 2 step | StepDone kind=deploy step=ready`,
		"an attempt that waits is ended": failed + `
			2 x-00002 1 step | StepFailed kind=deploy
			2 x-00002 1 step | OperationEnded kind=deploy
			3 x-00002 1 step | StepDone kind=collect step=stop collected=x-00002
			3 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`,
		"an exclusive handover": begun + `
			2 x-00002 1 routes | RoutesPublished routed=`,
		"a deploy under pinned traffic": begun + `
			2 x-00002 1 step | StepDone kind=deploy step=ready
			2 x-00002 1 routes | RoutesPublished routed=x-00001,x-00002`,
		"a rollback, a repair and a pause": second + `
			3 - 1 routes | RoutesPublished routed=x-00001,x-00002
			3 - 1 step | StepDone kind=traffic step=capacity
			3 - 1 step | StepDone kind=traffic step=publish
			3 - 1 step | StepDone kind=traffic step=record serving=x-00001,x-00002
			3 - 0 repair | RoutesRepaired
			4 - 1 step | OperationPaused kind=traffic
			4 - 1 step | StepDone kind=scale step=place`,
	} {
		if err := historytest.Check(log(t, lines)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAHistoryThatCannotBeIsRefused(t *testing.T) {
	for _, tc := range []struct{ lines, says string }{
		{begun + `
			2 x-00002 1 routes | RoutesPublished routed=x-00002`, "x-00002, which is not ready"},
		{begun + `
			2 x-00002 1 step | StepDone kind=deploy step=routes`, "routes is done before ready"},
		{failed + `
			2 x-00002 1 routes | RoutesPublished routed=x-00002`, "which is not ready"},
		{begun + `
			3 - 1 routes | RoutesPublished routed=x-00001,x-00002`, "whose deploy is not finalized"},
		{second + `
			3 - 1 routes | RoutesPublished routed=x-00007`, "x-00007, which was never minted"},
		{second + `
			2 x-00002 1 step | StepDone kind=collect step=stop collected=x-00002`, "x-00002 is collected, and requests are led to it"},
		{second + `
			3 - 1 routes | RoutesPublished routed=
			3 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`, "x-00002 is collected, and the catalog has it"},
		{second + `
			3 - 1 routes | RoutesPublished routed=x-00001
			3 x-00001 1 step | StepDone kind=collect step=retire collected=x-00001`, "x-00001 is collected, and requests are led to it"},
		{failed + `
			2 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`, "its deploy goes on"},
		{second + `
			2 x-00002 1 step | StepDone kind=deploy step=finalize serving=x-00002`, "has ended: it is finalized"},
		{second + `
			2 x-00002 1 step | StepFailed kind=deploy`, "has ended: it is finalized"},
		{second + `
			3 x-00002 1 step | StepDone kind=deploy step=queue`, "minted twice"},
		{second + `
			3 x-00001 1 step | StepDone kind=deploy step=queue`, "minted twice"},
		{failed + `
			2 x-00002 2 step | StepDone kind=deploy step=ready
			2 x-00002 1 step | StepDone kind=deploy step=routes`, "attempt 1, after one of attempt 2"},
		{failed + `
			2 x-00002 1 step | StepDone kind=deploy step=ready`, "goes on after it has failed"},
		{begun + `
			2 x-00002 2 step | StepDone kind=deploy step=ready`, "attempt 1 has not failed"},
		{begun + `
			2 x-00002 1 step | StepFailed kind=deploy
			2 x-00002 1 step | StepDone kind=deploy step=ready`, "is not undone"},
		{begun + `
			1 x-00002 1 step | StepDone kind=deploy step=ready`, "generation 1, after one of generation 2"},
		{second + `
			3 - 0 desired | DeleteRequested
			3 x-00003 1 step | StepDone kind=deploy step=queue`, "generation 3 has deleted the service"},
		{`
			1 x-00001 1 step | StepDone kind=deploy step=queue
			9 x-00008 2 step | StepDone kind=deploy step=ready`, "x-00008 was never minted in this life"},
		{`
			1 x-00002 1 step | StepDone kind=deploy step=queue
			2 x-00001 1 step | StepDone kind=deploy step=queue`, "after revision 2"},
		{`
			9 x-00008 1 step | StepDone kind=collect step=retire collected=x-00008`, "x-00008 was never minted in this life"},
		{`
			1 x-00001 1 step | StepDone kind=deploy step=wanders`, "was never minted"},
		{begun + `
			2 x-00002 1 step | StepDone kind=deploy step=wanders`, "no such step"},
		{begun + `
			2 - 0 needs-operator | NeedsOperatorResolved`, "was not needed"},
		{`
			1 x-00001 1 step | SomethingElse`, "unknown reason"},
		{`1 - 0 repair | SomethingElse`, "unknown reason"},
		{`1 - 1 step | StepDone kind=other`, "unknown operation"},
		{`1 - 1 routes | RoutesPublished`, "missing detail"},
		{`1 - 1 step | StepDone kind=traffic step=record`, "missing detail"},
	} {
		err := historytest.Check(log(t, tc.lines))
		if err == nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s\nis answered by %v, not by %q", tc.lines, err, tc.says)
		}
	}
}

func TestWhatTheCommandPrintsIsRead(t *testing.T) {
	events, err := historytest.Parse([]byte(`{"events":[{"at":"2026-01-02T03:04:05.6Z","generation":1,"revision":"x-00001","attempt":1,"kind":"step","reason":"StepDone","details":{"kind":"deploy","step":"ready"}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	if err := historytest.Check(events); err == nil || !strings.Contains(err.Error(), "x-00001 was never minted") {
		t.Errorf("it is judged as %v", err)
	}
}
