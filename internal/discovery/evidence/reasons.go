package evidence

import (
	"maps"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Reasons that apply only to probes and self-reports.
const (
	NotAssigned outcome.Reason = "not-assigned" // a prober about a target that is not its own
	NotItself   outcome.Reason = "not-itself"   // a workload about another than itself
	TooOld      outcome.Reason = "too-old"      // a look that says how something was, not how it is
)

// Discarded says how much was discarded, by reason.
func (in *Ingest) Discarded() map[outcome.Reason]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.discarded)
}

// Discard counts what never came as far as a batch.
func (in *Ingest) Discard(why outcome.Reason, n int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.discarded[why] += uint64(max(n, 0))
}

// Bytes says how many bytes of each class came in, as [Ingest.Weighed] was told.
func (in *Ingest) Bytes() map[string]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.bytes)
}

// Weighed notes what a class cost on the wire.
func (in *Ingest) Weighed(class string, bytes uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.bytes[class] += bytes
}
