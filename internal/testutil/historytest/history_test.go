package historytest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
)

// parseEvents parses lines of the form "generation revision attempt kind | reason key=value...". A
// dash means no revision.
func parseEvents(t *testing.T, lines string) []alert.Event {
	var out []alert.Event
	for _, line := range strings.Split(strings.TrimSpace(lines), "\n") {
		var e alert.Event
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

// Histories that the test cases extend.
const (
	firstServing = `
		1 x-00001 1 step | StepDone kind=deploy step=queue
		1 x-00001 1 step | StepDone kind=deploy step=install
		1 x-00001 1 step | StepDone kind=deploy step=instances
		1 x-00001 1 step | StepDone kind=deploy step=ready
		1 x-00001 1 routes | RoutesPublished routed=x-00001
		1 x-00001 1 step | StepDone kind=deploy step=routes
		1 x-00001 1 step | StepDone kind=deploy step=finalize serving=x-00001`
	secondStarting = firstServing + `
		2 - 0 desired | ChangeRequested
		2 x-00002 1 step | StepDone kind=deploy step=queue
		2 x-00002 1 step | StepDone kind=deploy step=install
		2 x-00002 1 step | StepDone kind=deploy step=instances`
	secondServing = secondStarting + `
		2 x-00002 1 step | StepDone kind=deploy step=ready
		2 x-00002 1 routes | RoutesPublished routed=x-00002
		2 x-00002 1 step | StepDone kind=deploy step=routes
		2 x-00002 1 step | StepDone kind=deploy step=finalize serving=x-00002`
	secondFailed = secondStarting + `
		2 x-00002 1 step | StepFailed kind=deploy
		2 x-00002 1 step | RetryScheduled kind=deploy`
)

func TestCheck_AcceptsValidHistories(t *testing.T) {
	for name, lines := range map[string]string{
		"two deploys and the collection of the first": secondServing + `
			2 x-00001 1 step | StepDone kind=collect step=stop collected=x-00001
			2 x-00001 1 step | StepDone kind=collect step=retire collected=x-00001`,
		"surplus slots of a serving revision are stopped": secondServing + `
			2 x-00002 1 step | StepDone kind=collect step=stop
			2 x-00002 1 step | StepDone kind=collect step=retire`,
		"retry repeats steps": secondFailed + `
			3 x-00002 2 step | StepDone kind=deploy step=install
			3 x-00002 2 step | StepDone kind=deploy step=instances
			3 x-00002 2 step | StepDone kind=deploy step=ready`,
		"abort during backoff": secondFailed + `
			2 x-00002 1 step | StepFailed kind=deploy
			2 x-00002 1 step | OperationEnded kind=deploy
			3 x-00002 1 step | StepDone kind=collect step=stop collected=x-00002
			3 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`,
		"an exclusive handover": secondStarting + `
			2 x-00002 1 routes | RoutesPublished routed=`,
		"a deploy under pinned traffic": secondStarting + `
			2 x-00002 1 step | StepDone kind=deploy step=ready
			2 x-00002 1 routes | RoutesPublished routed=x-00001,x-00002`,
		"a rollback, a repair and a pause": secondServing + `
			3 - 1 routes | RoutesPublished routed=x-00001,x-00002
			3 - 1 step | StepDone kind=traffic step=capacity
			3 - 1 step | StepDone kind=traffic step=publish
			3 - 1 step | StepDone kind=traffic step=record serving=x-00001,x-00002
			3 - 0 repair | RoutesRepaired
			4 - 1 step | OperationPaused kind=traffic
			4 - 1 step | StepDone kind=scale step=place`,
	} {
		if err := historytest.Check(parseEvents(t, lines)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestCheck_RejectsInvalidHistories(t *testing.T) {
	for _, tc := range []struct{ lines, want string }{
		{secondStarting + `
			2 x-00002 1 routes | RoutesPublished routed=x-00002`, "x-00002, which is not ready"},
		{secondStarting + `
			2 x-00002 1 step | StepDone kind=deploy step=routes`, "step routes completed before step ready"},
		{secondFailed + `
			2 x-00002 1 routes | RoutesPublished routed=x-00002`, "which is not ready"},
		{secondStarting + `
			3 - 1 routes | RoutesPublished routed=x-00001,x-00002`, "whose deploy is not finalized"},
		{secondServing + `
			3 - 1 routes | RoutesPublished routed=x-00007`, "x-00007, which was never created"},
		{secondServing + `
			2 x-00002 1 step | StepDone kind=collect step=stop collected=x-00002`, "x-00002 was collected while traffic is routed to it"},
		{secondServing + `
			3 - 1 routes | RoutesPublished routed=
			3 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`, "x-00002 was collected while the catalog lists it"},
		{secondServing + `
			3 - 1 routes | RoutesPublished routed=x-00001
			3 x-00001 1 step | StepDone kind=collect step=retire collected=x-00001`, "x-00001 was collected while traffic is routed to it"},
		{secondFailed + `
			2 x-00002 1 step | StepDone kind=collect step=retire collected=x-00002`, "collected during its deploy"},
		{secondServing + `
			2 x-00002 1 step | StepDone kind=deploy step=finalize serving=x-00002`, "has already finished: finalized"},
		{secondServing + `
			2 x-00002 1 step | StepFailed kind=deploy`, "has already finished: finalized"},
		{secondServing + `
			3 x-00002 1 step | StepDone kind=deploy step=queue`, "created twice"},
		{secondServing + `
			3 x-00001 1 step | StepDone kind=deploy step=queue`, "created twice"},
		{secondFailed + `
			2 x-00002 2 step | StepDone kind=deploy step=ready
			2 x-00002 1 step | StepDone kind=deploy step=routes`, "attempt 1 follows one from attempt 2"},
		{secondFailed + `
			2 x-00002 1 step | StepDone kind=deploy step=ready`, "continued after failing"},
		{secondStarting + `
			2 x-00002 2 step | StepDone kind=deploy step=ready`, "attempt 1 has not failed"},
		{secondStarting + `
			2 x-00002 1 step | StepFailed kind=deploy
			2 x-00002 1 step | StepDone kind=deploy step=ready`, "before the failed attempt was rolled back"},
		{secondStarting + `
			1 x-00002 1 step | StepDone kind=deploy step=ready`, "generation 1 follows one from generation 2"},
		{secondServing + `
			3 - 0 desired | DeleteRequested
			3 x-00003 1 step | StepDone kind=deploy step=queue`, "generation 3 deleted the service"},
		{`
			1 x-00001 1 step | StepDone kind=deploy step=queue
			9 x-00008 2 step | StepDone kind=deploy step=ready`, "x-00008 was never created"},
		{`
			1 x-00002 1 step | StepDone kind=deploy step=queue
			2 x-00001 1 step | StepDone kind=deploy step=queue`, "after revision 2"},
		{`
			9 x-00008 1 step | StepDone kind=collect step=retire collected=x-00008`, "x-00008 was never created"},
		{`
			1 x-00001 1 step | StepDone kind=deploy step=bogus`, "was never created"},
		{secondStarting + `
			2 x-00002 1 step | StepDone kind=deploy step=bogus`, "unknown deploy step"},
		{secondStarting + `
			2 - 0 needs-operator | NeedsOperatorResolved`, "resolved without being raised"},
		{`
			1 x-00001 1 step | SomethingElse`, "unknown reason"},
		{`1 - 0 repair | SomethingElse`, "unknown reason"},
		{`1 - 1 step | StepDone kind=other`, "unknown operation"},
		{`1 - 1 routes | RoutesPublished`, "missing detail"},
		{`1 - 1 step | StepDone kind=traffic step=record`, "missing detail"},
	} {
		err := historytest.Check(parseEvents(t, tc.lines))
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s\nCheck = %v, want %q", tc.lines, err, tc.want)
		}
	}
}

func TestParse_ReadsCLIOutput(t *testing.T) {
	events, err := historytest.Parse([]byte(`{"events":[{"at":"2026-01-02T03:04:05.6Z","generation":1,"revision":"x-00001","attempt":1,"kind":"step","reason":"StepDone","details":{"kind":"deploy","step":"ready"}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	if err := historytest.Check(events); err == nil || !strings.Contains(err.Error(), "x-00001 was never created") {
		t.Errorf("Check = %v, want an unknown revision error", err)
	}
}
