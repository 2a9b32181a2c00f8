// Package historytest checks that a service's events are in a valid order. It uses only their
// structured fields, so simulations and end-to-end tests share one state machine.
package historytest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Check returns an error for the first event that is out of order. events must belong to one service,
// oldest first. If old events have been dropped, deploys that began before the first are not checked.
func Check(events []alert.Event) error {
	h := &history{deploys: map[string]*deploy{}, complete: len(events) < service.MaxEvents}
	for i, e := range events {
		if err := h.checkEvent(e); err != nil {
			return fmt.Errorf("event %d of %d (generation %d, %s, attempt %d, %s: %s): %w", i+1, len(events), e.Generation, e.Revision, e.Attempt, e.Kind, e.Text, err)
		}
	}
	return nil
}

// Parse decodes the output of `fairlead events NAME -o json`.
func Parse(b []byte) ([]alert.Event, error) {
	var list struct{ Events []alert.Event }
	if err := json.Unmarshal(b, &list); err != nil {
		return nil, fmt.Errorf("cannot parse events: %w", err)
	}
	return list.Events, nil
}

// deploySteps lists the steps of a deploy, in order.
var deploySteps = [...]string{"queue", "install", "instances", "ready", "routes", "finalize"}

const readyStep, finalizeStep = 3, 5 // indexes in deploySteps

// history is a service's state, reconstructed from the events checked so far.
type history struct {
	complete          bool               // no old events have been truncated
	deploys           map[string]*deploy // by revision
	maxRevisionNumber int
	needsOperator     bool
	deleteGeneration  int32    // generation of the latest delete request
	routed            []string // revisions in the latest published routes
	serving           []string // revisions that the catalog lists as serving
}

// deploy is the progress of one revision's deployment.
type deploy struct {
	step          int // index of the last completed step
	attempt       int32
	generation    int32
	failing       bool // failed and not yet rolled back
	awaitingRetry bool
	outcome       string // empty while in progress
}

// checkEvent adds e to the history. It returns an error if e cannot follow the earlier events.
func (h *history) checkEvent(e alert.Event) error {
	switch e.Reason {
	case "DeleteRequested":
		h.deleteGeneration = max(h.deleteGeneration, e.Generation)
	case "RoutesRepaired":
		h.routed = h.serving
	case "NeedsOperator", "NeedsOperatorResolved":
		return h.checkNeedsOperator(e)
	case "RoutesPublished":
		return h.checkRoutes(e)
	case "StepDone", "StepFailed", "RetryScheduled", "OperationContinued", "OperationEnded", "OperationPaused":
		return h.checkSagaEvent(e)
	case "RolloutRolledBack":
		if slices.Contains(h.routed, e.Revision) {
			return fmt.Errorf("%s still has traffic", e.Revision)
		}
	case "RolloutProgressing", "RolloutWatching", "RolloutConfirming", "RolloutRollingBack", "RolloutComplete", "RolloutCanceled":
	case "ChangeRequested", "RevisionDeleted", "SlotsReassigned", "SlotsMoved", "RoutesRestored",
		"RetryingElsewhere", "FallbackChanged", "ReleaseCommandEnded",
		"StoreRestored", "GatewayRouteDrift", "InstanceExited", "GracePeriodExpired", "ScaledToZero", "WokeUp":
	// Valid at any time.
	default:
		// Discovery alerts have their own reasons and are also valid at any time.
		if e.Kind != "alert" || e.Reason == "" {
			return fmt.Errorf("unknown reason %q", e.Reason)
		}
	}
	return nil
}

// checkSagaEvent returns an error if e, which reports a saga's progress, is out of order.
func (h *history) checkSagaEvent(e alert.Event) error {
	switch kind := e.Details["kind"]; {
	case !slices.Contains([]string{"deploy", "traffic", "scale", "restart", "collect", "delete"}, kind):
		return fmt.Errorf("unknown operation %q", kind)
	case e.Reason == "StepDone":
		return h.checkStepDone(e, kind, e.Details["step"])
	case e.Reason != "OperationPaused":
		return h.checkFailure(e, kind)
	case kind != "deploy" && kind != "traffic":
		return fmt.Errorf("a %s operation cannot be paused", kind)
	}
	return nil
}

// parseRevisions returns the revision names listed in e.Details[key], or an error if key is absent.
func parseRevisions(e alert.Event, key string) ([]string, error) {
	list, ok := e.Details[key]
	if !ok {
		return nil, fmt.Errorf("missing detail %q", key)
	}
	return strings.Fields(strings.ReplaceAll(list, ",", " ")), nil
}

// checkNeedsOperator tracks whether the service is flagged as needing manual intervention. It returns
// an error if e clears a flag that was never raised.
func (h *history) checkNeedsOperator(e alert.Event) error {
	resolved := e.Reason == "NeedsOperatorResolved"
	if resolved && h.complete && !h.needsOperator {
		return fmt.Errorf("NeedsOperator was resolved without being raised")
	}
	h.needsOperator = !resolved
	return nil
}

// activeDeploy returns the deploy that e belongs to, or nil if it predates the retained events. It
// returns an error if that deploy has finished, or if e is from an outdated attempt or generation.
func (h *history) activeDeploy(e alert.Event) (*deploy, error) {
	d := h.deploys[e.Revision]
	switch {
	case d == nil && h.complete:
		return nil, fmt.Errorf("revision %s was never created", e.Revision)
	case d == nil:
		return nil, nil
	case d.outcome != "":
		return nil, fmt.Errorf("the deploy of %s has already finished: %s", e.Revision, d.outcome)
	case e.Attempt < d.attempt:
		return nil, fmt.Errorf("an event from attempt %d follows one from attempt %d", e.Attempt, d.attempt)
	case e.Generation < d.generation:
		return nil, fmt.Errorf("an event from generation %d follows one from generation %d", e.Generation, d.generation)
	}
	d.generation = e.Generation
	return d, nil
}

// checkStepDone records e, a saga's StepDone event. It returns an error if e is out of order.
func (h *history) checkStepDone(e alert.Event, operation, step string) error {
	switch {
	case operation == "deploy" && step == service.StepRelease: // optional, so it counts as a repeat of the step before
		return h.recordDeployStep(e, slices.Index(deploySteps[:], "install"))
	case operation == "deploy" && step == service.StepSmokeTest:
		return h.recordDeployStep(e, slices.Index(deploySteps[:], "ready"))
	case operation == "deploy" && step == service.StepDepends:
		return h.recordDeployStep(e, slices.Index(deploySteps[:], "queue"))
	case operation == "deploy":
		return h.recordDeployStep(e, slices.Index(deploySteps[:], step))
	case operation == "traffic" && step == "record":
		return h.recordServingRevisions(e)
	case operation == "collect" && e.Details["collected"] != "":
		return h.checkCollected(e)
	}
	return nil
}

// recordDeployStep records a completed deploy step. It fails if the step is out of order.
func (h *history) recordDeployStep(e alert.Event, stepIndex int) error {
	if stepIndex == 0 {
		return h.recordNewRevision(e)
	}
	d, err := h.activeDeploy(e)
	if d == nil {
		return err
	}
	switch {
	case stepIndex < 0:
		return fmt.Errorf("unknown deploy step")
	case d.failing:
		return fmt.Errorf("a step completed before the failed attempt was rolled back")
	case d.awaitingRetry && e.Attempt == d.attempt:
		return fmt.Errorf("attempt %d continued after failing", d.attempt)
	case !d.awaitingRetry && e.Attempt > d.attempt:
		return fmt.Errorf("attempt %d started although attempt %d has not failed", e.Attempt, d.attempt)
	case stepIndex > d.step+1:
		return fmt.Errorf("step %s completed before step %s", deploySteps[stepIndex], deploySteps[d.step+1])
	}
	d.step, d.attempt, d.awaitingRetry = stepIndex, e.Attempt, false
	if stepIndex == finalizeStep {
		d.outcome = "finalized"
		return h.recordServingRevisions(e)
	}
	return nil
}

// recordNewRevision records the start of a deploy. It fails if the revision number does not
// exceed all earlier ones, or if the generation is not newer than the service's last deletion.
func (h *history) recordNewRevision(e alert.Event) error {
	n, err := strconv.Atoi(e.Revision[strings.LastIndexByte(e.Revision, '-')+1:])
	switch {
	case err != nil:
		return fmt.Errorf("invalid revision name %q", e.Revision)
	case h.deploys[e.Revision] != nil:
		return fmt.Errorf("revision %s was created twice", e.Revision)
	case n <= h.maxRevisionNumber:
		return fmt.Errorf("revision %s was created after revision %d", e.Revision, h.maxRevisionNumber)
	case e.Generation <= h.deleteGeneration:
		return fmt.Errorf("generation %d created a revision after generation %d deleted the service", e.Generation, h.deleteGeneration)
	}
	h.maxRevisionNumber = n
	h.deploys[e.Revision] = &deploy{attempt: e.Attempt, generation: e.Generation}
	return nil
}

// checkFailure records a StepFailed event, or the event that follows it. It returns an error if
// the event is out of order. operation is the kind of saga, such as "deploy".
func (h *history) checkFailure(e alert.Event, operation string) error {
	undone := e.Reason == "RetryScheduled" || e.Reason == "OperationEnded"
	if operation == "traffic" && undone {
		h.routed = h.serving
	}
	if operation != "deploy" {
		return nil
	}
	d, err := h.activeDeploy(e)
	if d == nil {
		return err
	}
	d.attempt, d.failing, d.awaitingRetry = e.Attempt, e.Reason == "StepFailed", e.Reason == "RetryScheduled"
	if e.Reason == "OperationEnded" {
		d.outcome = string(e.Reason)
	}
	if undone {
		h.routed = h.serving
	}
	return nil
}

// checkRoutes returns an error if event e routes traffic to a revision that is not ready for it.
func (h *history) checkRoutes(e alert.Event) error {
	routed, err := parseRevisions(e, "routed")
	if err != nil {
		return err
	}
	h.routed = routed
	for _, name := range routed {
		d := h.deploys[name]
		switch {
		case d == nil && h.complete:
			return fmt.Errorf("traffic is routed to %s, which was never created", name)
		case d == nil:
		case name == e.Revision && (d.step < readyStep || d.failing || d.awaitingRetry && e.Attempt == d.attempt):
			return fmt.Errorf("traffic is routed to %s, which is not ready", name)
		case name != e.Revision && d.step < finalizeStep:
			return fmt.Errorf("traffic is routed to %s, whose deploy is not finalized", name)
		}
	}
	return nil
}

// recordServingRevisions remembers the revisions that event e lists as serving.
func (h *history) recordServingRevisions(e alert.Event) (err error) {
	h.serving, err = parseRevisions(e, "serving")
	h.routed = h.serving
	return err
}

// checkCollected returns an error if the garbage-collected revision was unknown or still in use.
func (h *history) checkCollected(e alert.Event) error {
	switch d := h.deploys[e.Revision]; {
	case d == nil && h.complete:
		return fmt.Errorf("revision %s was never created", e.Revision)
	case d != nil && d.outcome == "":
		return fmt.Errorf("revision %s was collected during its deploy", e.Revision)
	case slices.Contains(h.routed, e.Revision):
		return fmt.Errorf("revision %s was collected while traffic is routed to it", e.Revision)
	case slices.Contains(h.serving, e.Revision):
		return fmt.Errorf("revision %s was collected while the catalog lists it as serving", e.Revision)
	}
	return nil
}
