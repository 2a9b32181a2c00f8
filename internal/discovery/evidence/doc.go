// Package evidence collects probe results, self-reports and request outcomes, seals them into
// immutable one-second ticks for package eligibility, and archives the ticks in a bucket.
//
// The three signals are kept separate. Invalid or unauthorized reports are discarded and counted by
// reason. Each reporter's results are capped, compared with its results at the instance's peers and
// summed on arrival, so memory grows with instances plus reporters rather than their product.
//
// Ticks are sparse: failures and changes are sealed every second, and successes in ten-second
// batches. Late reports count in the tick in which they arrive. The package has no clock; the caller
// closes each tick with [Ingest.Seal].
package evidence
