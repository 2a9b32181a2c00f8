// Package evidence collects probe results, self-reports and request outcomes, groups them into
// one-second ticks for package eligibility, and archives them in object storage.
//
// Invalid reports are discarded and counted by reason. Outcomes arrive already capped and summed by an
// [outcome.Merger], and each instance's are compared with those of its service's other instances.
//
// Failures and changes are emitted in every tick, and routine successes every ten ticks. Late reports
// count in the tick in which they arrive. The package has no clock; the caller ends each tick with
// [Collector.EndTick].
package evidence
