package evidence

import (
	"maps"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Reasons that apply only to probes and self-reports.
const (
	NotAssigned      outcome.Reason = "not-assigned"      // the prober is not assigned to the instance
	IdentityMismatch outcome.Reason = "identity-mismatch" // a self-report about another instance
	TooOld           outcome.Reason = "too-old"           // the probe result is stale
)

// Discarded returns the number of discarded rows by reason.
func (in *Ingest) Discarded() map[outcome.Reason]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.discarded)
}

// Discard counts n rows that the caller rejected before ingestion.
func (in *Ingest) Discard(reason outcome.Reason, n int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.discarded[reason] += uint64(max(n, 0))
}

// Bytes returns the totals passed to [Ingest.RecordBytes], by signal.
func (in *Ingest) Bytes() map[string]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.bytes)
}

// RecordBytes adds to the number of bytes received for a signal.
func (in *Ingest) RecordBytes(signal string, bytes uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.bytes[signal] += bytes
}
