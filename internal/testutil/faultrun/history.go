package faultrun

import (
	"fmt"
	"math"
	"time"

	"github.com/anishathalye/porcupine"
)

// outcome is the result of an operation as its client saw it.
type outcome int

const (
	succeeded     outcome = iota
	conflicted            // a write found another value
	rejected              // a write failed, and the error guarantees that nothing was written
	indeterminate         // a write may have taken effect, or may do so later
)

func (o outcome) String() string {
	return [...]string{"succeeded", "conflicted", "rejected", "indeterminate"}[o]
}

// initialValue is the value of a register before its first recorded write.
const initialValue = "initial"

// operation is a read or a conditional write of a register. No value is written twice, so a value
// identifies both its write and the version that the write created.
type operation struct {
	client   int
	write    bool
	expected string // the value that a write replaces
	value    string // the value that was read or written
	outcome  outcome
	// start and end are measured from the start of the run.
	start, end time.Duration
}

func (o operation) String() string {
	if o.write {
		return fmt.Sprintf("write of %s over %s at %s (%s)", o.value, o.expected, o.start.Round(time.Millisecond), o.outcome)
	}
	return fmt.Sprintf("read of %s at %s", o.value, o.start.Round(time.Millisecond))
}

// history is the operations on one register. Its last element is a read that started after all
// others had ended. Failed reads are omitted.
type history []operation

// lostWrites returns the acknowledged writes from which the final value does not descend.
func (h history) lostWrites() (lost []operation) {
	previous := map[string]string{}
	for _, o := range h {
		if o.write {
			previous[o.value] = o.expected
		}
	}
	survived := map[string]bool{}
	for value := h[len(h)-1].value; !survived[value]; value = previous[value] {
		survived[value] = true
	}
	for _, o := range h {
		if o.write && o.outcome == succeeded && !survived[o.value] {
			lost = append(lost, o)
		}
	}
	return lost
}

// registerModel specifies a compare-and-set register. An operation is its own input and output.
var registerModel = porcupine.Model{
	Init: func() any { return initialValue },
	Step: func(state, input, _ any) (legal bool, next any) {
		switch o := input.(operation); {
		case !o.write:
			return state == o.value, state
		case o.outcome == conflicted:
			return state != o.expected, state
		default:
			return state == o.expected, o.value
		}
	},
	DescribeOperation: func(input, _ any) string { return input.(operation).String() },
}

// porcupineOperations converts the history for [registerModel].
//
// An indeterminate write that took effect was read, either by the write that replaced it or by the
// final read. It may take effect at any time after its start, even after its client gave up. One that
// was never read had no effect, and is left out: each would double the search space. Rejected writes
// are left out too, which makes any read of their values illegal.
func (h history) porcupineOperations() (ops []porcupine.Operation) {
	wasRead := map[string]bool{}
	for _, o := range h {
		if !o.write {
			wasRead[o.value] = true
		}
	}
	for _, o := range h {
		op := porcupine.Operation{ClientId: o.client, Input: o, Call: int64(o.start), Return: int64(o.end)}
		switch {
		case o.outcome == rejected, o.outcome == indeterminate && !wasRead[o.value]:
			continue
		case o.outcome == indeterminate:
			op.Return = math.MaxInt64
		}
		ops = append(ops, op)
	}
	return ops
}

// searchTimeout limits the search for a linearization.
const searchTimeout = 2 * time.Minute

// checkLinearizable returns an error unless Porcupine finds a linearization. If there is none, it
// writes Porcupine's visualization to htmlFile.
func (h history) checkLinearizable(htmlFile string) error {
	ops := h.porcupineOperations()
	switch porcupine.CheckOperationsTimeout(registerModel, ops, searchTimeout) {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("no linearization was found within %s", searchTimeout)
	}
	_, info := porcupine.CheckOperationsVerbose(registerModel, ops, searchTimeout)
	if err := porcupine.VisualizePath(registerModel, info, htmlFile); err != nil {
		return fmt.Errorf("the history is not linearizable, and cannot be saved: %w", err)
	}
	return fmt.Errorf("the history is not linearizable; see %s", htmlFile)
}

// countWrites returns the number of writes with the given outcome.
func (h history) countWrites(want outcome) (n int) {
	for _, o := range h {
		if o.write && o.outcome == want {
			n++
		}
	}
	return n
}
