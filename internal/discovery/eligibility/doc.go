// Package eligibility decides whether an instance should receive traffic, and explains the decision.
//
// [State.Advance] applies one tick (one second) of evidence from three signals: probes, self-reports
// and request outcomes. The package uses no clock, I/O or goroutines and decides with integer
// arithmetic, so replaying the same ticks gives the same verdicts on every machine. The scripts in
// testdata are example scenarios.
//
// An instance enters rotation with its first successful probe and leaves when an ejection rule
// applies. It returns after a recovery period, which is followed by a half-open test if request
// failures or latency ejected it. More than four such changes in ten minutes put it in
// quarantine.
//
// Each instance is evaluated independently: the failure rate and latency of its peers arrive as part
// of its evidence (see [outcome.Outcomes] and [outcome.Latency]). The fraction guard is applied later,
// during view assembly.
package eligibility
