// Package evidence collects probe results, self-reports and request outcomes, groups them into
// one-second ticks for package eligibility, and archives them in object storage.
//
// Invalid or unauthorized reports are discarded and counted by reason. A client's outcomes for an
// instance are capped and compared with its outcomes at the service's other instances. They are
// summed on arrival, so memory grows with instances plus clients rather than their product.
//
// Failures and changes are emitted in every tick, and routine successes every ten ticks. Late reports
// count in the tick in which they arrive. The package has no clock; the caller ends each tick with
// [Collector.EndTick].
package evidence
