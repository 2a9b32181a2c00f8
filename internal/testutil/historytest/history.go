// Package historytest reads a service's history, as it is stored and as
// `fairlead events` shows it, and refuses an order of events that cannot be.
// It reads only reasons and details, so that harnesses in virtual time and tests
// of processes are judged by one automaton. Read [Check] first.
package historytest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/event"
)

// Check says of the first event that cannot follow those before it why not.
// The events are a service's, oldest first. As many as are kept may be the end
// of a longer history: then nothing is said of what began before it.
func Check(events []event.Event) error {
	h := &history{deploys: map[string]*deploy{}, whole: len(events) < service.KeptEvents}
	for i, e := range events {
		if err := h.take(e); err != nil {
			return fmt.Errorf("event %d of %d (generation %d, %s, attempt %d, %s: %s): %w", i+1, len(events), e.Generation, e.Revision, e.Attempt, e.Kind, e.Text, err)
		}
	}
	return nil
}

// Parse reads what `fairlead events NAME -o json` prints.
func Parse(b []byte) ([]event.Event, error) {
	var list struct{ Events []event.Event }
	if err := json.Unmarshal(b, &list); err != nil {
		return nil, fmt.Errorf("cannot read a history: %w", err)
	}
	return list.Events, nil
}

// steps of a deploy, in order.
var steps = [...]string{"queue", "install", "instances", "ready", "routes", "finalize"}

const ready, finalize = 3, 5

type history struct {
	whole    bool
	deploys  map[string]*deploy // :: revision → its deploy
	highest  int                // number of a revision
	needs    bool               // an operator
	deleted  int32              // generation of the newest deletion that was asked for
	routed   []string           // by the newest plan of which the history tells
	recorded []string           // in the catalog
}

// deploy is one revision's.
type deploy struct {
	at         int // the step that is done
	attempt    int32
	generation int32
	failing    bool // failed, and not undone
	waiting    bool
	over       string // how it ended
}

func (h *history) take(e event.Event) error {
	switch e.Reason {
	case "DeleteRequested":
		h.deleted = max(h.deleted, e.Generation)
	case "RoutesRepaired":
		h.routed = h.recorded
	case "NeedsOperator", "NeedsOperatorResolved":
		return h.needed(e)
	case "RoutesPublished":
		return h.published(e)
	case "StepDone", "StepFailed", "RetryScheduled", "OperationEnded", "OperationPaused":
		return h.operation(e)
	case "ChangeRequested", "RevisionDeleted", "SlotsReassigned", "SlotsMoved", "RoutesRestored",
		"StoreRestored", "GatewayRouteDrift", "InstanceExited":
	// Valid at any time.
	default:
		// Discovery alerts have their own reasons and are also valid at any time.
		if e.Kind != "alarm" || e.Reason == "" {
			return fmt.Errorf("unknown reason %q", e.Reason)
		}
	}
	return nil
}

// operation checks an event that reports the progress of an operation.
func (h *history) operation(e event.Event) error {
	switch kind := e.Details["kind"]; {
	case !slices.Contains([]string{"deploy", "traffic", "scale", "restart", "collect", "delete"}, kind):
		return fmt.Errorf("unknown operation %q", kind)
	case e.Reason == "StepDone":
		return h.done(e, kind, e.Details["step"])
	case e.Reason != "OperationPaused":
		return h.failed(e, kind)
	case kind != "deploy" && kind != "traffic":
		return fmt.Errorf("a %s operation cannot be paused", kind)
	}
	return nil
}

// revisions returns the list in a required detail.
func revisions(e event.Event, key string) ([]string, error) {
	list, ok := e.Details[key]
	if !ok {
		return nil, fmt.Errorf("missing detail %q", key)
	}
	return strings.Fields(strings.ReplaceAll(list, ",", " ")), nil
}

// needed takes that an operator is needed, or is no more.
func (h *history) needed(e event.Event) error {
	ends := e.Reason == "NeedsOperatorResolved"
	if ends && h.whole && !h.needs {
		return fmt.Errorf("an operator was not needed")
	}
	h.needs = !ends
	return nil
}

// of gives the deploy that the event is of; nil where it began before the history.
func (h *history) of(e event.Event) (*deploy, error) {
	d := h.deploys[e.Revision]
	switch {
	case d == nil && h.whole:
		return nil, fmt.Errorf("%s was never minted in this life of the service", e.Revision)
	case d == nil:
		return nil, nil
	case d.over != "":
		return nil, fmt.Errorf("the deploy of %s has ended: %s", e.Revision, d.over)
	case e.Attempt < d.attempt:
		return nil, fmt.Errorf("it is of attempt %d, after one of attempt %d", e.Attempt, d.attempt)
	case e.Generation < d.generation:
		return nil, fmt.Errorf("it is of generation %d, after one of generation %d", e.Generation, d.generation)
	}
	d.generation = e.Generation
	return d, nil
}

// done takes a step that is done.
func (h *history) done(e event.Event, kind, step string) error {
	switch {
	case kind == "deploy":
		return h.deployed(e, slices.Index(steps[:], step))
	case kind == "traffic" && step == "record":
		return h.record(e)
	case kind == "collect" && e.Details["collected"] != "":
		return h.collected(e)
	}
	return nil
}

func (h *history) deployed(e event.Event, step int) error {
	if step == 0 {
		return h.minted(e)
	}
	d, err := h.of(e)
	if d == nil {
		return err
	}
	switch {
	case step < 0:
		return fmt.Errorf("a deploy has no such step")
	case d.failing:
		return fmt.Errorf("a step is done of an attempt that has failed and is not undone")
	case d.waiting && e.Attempt == d.attempt:
		return fmt.Errorf("attempt %d goes on after it has failed", d.attempt)
	case !d.waiting && e.Attempt > d.attempt:
		return fmt.Errorf("attempt %d begins, and attempt %d has not failed", e.Attempt, d.attempt)
	case step > d.at+1:
		return fmt.Errorf("%s is done before %s", steps[step], steps[d.at+1])
	}
	d.at, d.attempt, d.waiting = step, e.Attempt, false
	if step == finalize {
		d.over = "it is finalized"
		return h.record(e)
	}
	return nil
}

func (h *history) minted(e event.Event) error {
	n, err := strconv.Atoi(e.Revision[strings.LastIndexByte(e.Revision, '-')+1:])
	switch {
	case err != nil:
		return fmt.Errorf("%q is no revision", e.Revision)
	case h.deploys[e.Revision] != nil:
		return fmt.Errorf("%s is minted twice", e.Revision)
	case n <= h.highest:
		return fmt.Errorf("%s is minted after revision %d", e.Revision, h.highest)
	case e.Generation <= h.deleted:
		return fmt.Errorf("generation %d mints a revision, and generation %d has deleted the service", e.Generation, h.deleted)
	}
	h.highest = n
	h.deploys[e.Revision] = &deploy{attempt: e.Attempt, generation: e.Generation}
	return nil
}

// failed takes how an attempt ended.
func (h *history) failed(e event.Event, kind string) error {
	if kind == "traffic" && e.Reason != "StepFailed" {
		h.routed = h.recorded // it is put back
	}
	if kind != "deploy" {
		return nil
	}
	d, err := h.of(e)
	if d == nil {
		return err
	}
	d.attempt, d.failing, d.waiting = e.Attempt, e.Reason == "StepFailed", e.Reason == "RetryScheduled"
	if e.Reason == "OperationEnded" {
		d.over = string(e.Reason)
	}
	if e.Reason != "StepFailed" {
		h.routed = h.recorded
	}
	return nil
}

// published takes a plan: it may lead to what is ready, and to what was finalized.
func (h *history) published(e event.Event) error {
	routed, err := revisions(e, "routed")
	if err != nil {
		return err
	}
	h.routed = routed
	for _, name := range routed {
		d := h.deploys[name]
		switch {
		case d == nil && h.whole:
			return fmt.Errorf("requests are led to %s, which was never minted in this life of the service", name)
		case d == nil:
		case name == e.Revision && (d.at < ready || d.failing || d.waiting && e.Attempt == d.attempt):
			return fmt.Errorf("requests are led to %s, which is not ready", name)
		case name != e.Revision && d.at < finalize:
			return fmt.Errorf("requests are led to %s, whose deploy is not finalized", name)
		}
	}
	return nil
}

func (h *history) record(e event.Event) (err error) {
	h.recorded, err = revisions(e, "serving")
	h.routed = h.recorded
	return err
}

func (h *history) collected(e event.Event) error {
	switch d := h.deploys[e.Revision]; {
	case d == nil && h.whole:
		return fmt.Errorf("%s was never minted in this life of the service", e.Revision)
	case d != nil && d.over == "":
		return fmt.Errorf("%s is collected, and its deploy goes on", e.Revision)
	case slices.Contains(h.routed, e.Revision):
		return fmt.Errorf("%s is collected, and requests are led to it", e.Revision)
	case slices.Contains(h.recorded, e.Revision):
		return fmt.Errorf("%s is collected, and the catalog has it", e.Revision)
	}
	return nil
}
