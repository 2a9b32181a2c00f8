package eligibility

import "fmt"

// Verdict is the assessed health of an instance.
type Verdict uint8

// Verdicts. Unknown means that there is no recent evidence; such an instance stays in rotation if it
// was ever ready.
const (
	Unknown Verdict = iota
	Eligible
	Degraded // in rotation, with less weight
	Ineligible
)

var verdictNames = [...]string{"unknown", "eligible", "degraded", "ineligible"}

func (v Verdict) String() string { return verdictNames[min(int(v), len(verdictNames)-1)] }

// inRotation reports whether an instance with this verdict and rule receives traffic.
func (v Verdict) inRotation(rule Rule) bool { return v != Ineligible && rule != Starting }

// MarshalText writes the verdict's name.
func (v Verdict) MarshalText() ([]byte, error) { return []byte(v.String()), nil }

// UnmarshalText reads a verdict's name.
func (v *Verdict) UnmarshalText(text []byte) error {
	for i, name := range verdictNames {
		if name == string(text) {
			*v = Verdict(i)
			return nil
		}
	}
	return fmt.Errorf("unknown verdict %q", text)
}

// Rule identifies the reason for a verdict. Rule names are persisted and shown to users, so they must
// remain stable.
type Rule uint8

// Reasons for a verdict. Exited and all later ones eject the instance.
const (
	Starting Rule = iota
	Serving
	ProbesOverruled // probes fail, but client requests succeed
	ProbersDisagree // one prober succeeds and the other fails
	NoRecentEvidence
	UnconfirmedFailures // requests fail, but too few to eject, and probes are missing
	ElevatedErrors      // failing requests lower the weight
	Slow                // high latency lowers the weight
	DependencyDegraded
	HalfOpen          // limited traffic tests whether the instance has recovered
	FailingProbesOnly // failing probes lower the weight; the health contract forbids ejection
	Exited
	LeaseExpired
	AddressUnconfirmed
	OperatorEjected
	ProbeConnectionRefused
	ClientConnectionRefused
	SelfReportedDraining
	SelfReportedUnready
	DependencyDown
	FailingRequests      // ejected because requests fail
	PersistentlySlow     // ejected because latency stays high
	FailingProbes        // ejected because probes fail
	FailingWithoutProbes // requests fail, and probes are missing or unreliable
	FailWhenStale        // ejected for lack of evidence, as the health contract demands
	Quarantined
	NoProbePassed // its source calls it ready, but it has never passed a probe
	Standby       // not ready, in a service that follows readiness
)

// rules gives the name and description of each reason for a verdict.
var rules = [...]struct {
	name, description string
	evidence          bool // based on evidence, so changes count towards quarantine
}{
	Starting:            {"starting", "the instance has not become ready yet", false},
	Serving:             {"serving", "no health problems detected", true},
	ProbesOverruled:     {"probes-overruled", "probes are failing, but the instance stays in rotation because client requests succeed", true},
	ProbersDisagree:     {"probers-disagree", "probes fail from one prober and succeed from another, which suggests a network problem", true},
	NoRecentEvidence:    {"no-recent-evidence", "health is unknown: no recent probes, self-reports or request results", true},
	UnconfirmedFailures: {"unconfirmed-failures", "health is unknown: requests are failing, and no recent probes or self-reports can confirm it", true},
	ElevatedErrors:      {"elevated-errors", "weight reduced because requests fail more often than on the other instances", true},
	Slow:                {"slow", "weight reduced because the instance responds more slowly than the other instances of its revision", true},
	DependencyDegraded:  {"dependency-degraded", "weight reduced because the instance reports a degraded dependency", true},
	HalfOpen:            {"half-open", "the instance receives limited traffic to test whether it has recovered", true},
	FailingProbesOnly:   {"failing-probes-only", "probes are failing, but the health contract allows ejection only if requests fail too", true},
	Exited:              {"exited", "the instance has exited, or its source has removed it", false},
	LeaseExpired:        {"lease-expired", "the instance's registration lease expired", false},
	AddressUnconfirmed: {
		"address-unconfirmed",
		"the instance's source cannot be read, and its port has refused connections or is another instance's, so another application may have its address",
		false,
	},
	OperatorEjected:         {"operator-ejected", "an operator removed the instance from rotation", false},
	ProbeConnectionRefused:  {"probe-connection-refused", "the instance's port refused connections from probers", true},
	ClientConnectionRefused: {"client-connection-refused", "the instance's port refused connections from several clients", true},
	SelfReportedDraining:    {"self-reported-draining", "the instance reports that it is draining", true},
	SelfReportedUnready:     {"self-reported-unready", "the instance fails its readiness check or reports that it is not ready", true},
	DependencyDown:          {"dependency-down", "the instance reports that a required dependency is down", true},
	FailingRequests:         {"failing-requests", "requests fail more often than on the other instances", true},
	PersistentlySlow:        {"persistently-slow", "the instance keeps responding more slowly than the other instances of its revision", true},
	FailingProbes:           {"failing-probes", "health probes are failing", true},
	FailingWithoutProbes:    {"failing-without-probes", "requests are failing, and probe results are missing or unreliable", true},
	FailWhenStale:           {"fail-when-stale", "no recent probes, self-reports or request results, and the health contract sets failWhenStale", true},
	Quarantined:             {"quarantined", "the instance is flapping in and out of rotation", true},
	NoProbePassed:           {"no-probe-passed", "the instance is declared, or its source calls it ready, but it has not passed a probe yet", false},
	Standby:                 {"standby", "the instance is not ready, and the service's policy follows readiness", false},
}

func (r Rule) String() string { return rules[min(int(r), len(rules)-1)].name }

// MarshalText writes the rule's name, so that stored records do not depend on the numbering.
func (r Rule) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText reads a rule's name.
func (r *Rule) UnmarshalText(text []byte) error {
	for i := range rules {
		if rules[i].name == string(text) {
			*r = Rule(i)
			return nil
		}
	}
	return fmt.Errorf("unknown eligibility rule %q", text)
}

// Description returns a one-line explanation of the rule for users.
func (r Rule) Description() string { return rules[min(int(r), len(rules)-1)].description }

// IsStarting reports whether the instance has yet to pass its first health check.
func (r Rule) IsStarting() bool { return r == Starting || r == NoProbePassed }

func (r Rule) isSelfReported() bool {
	return r == SelfReportedDraining || r == SelfReportedUnready || r == DependencyDown
}

// isForcedEjection reports whether the rule is an exit, lease expiry, unconfirmed address or manual ejection.
func (r Rule) isForcedEjection() bool {
	return r == Exited || r == LeaseExpired || r == AddressUnconfirmed || r == OperatorEjected
}

// IsHardFailure reports whether the rule ejects at once, without waiting for failures to add up.
func (r Rule) IsHardFailure() bool {
	return r == ProbeConnectionRefused || r == ClientConnectionRefused
}

// IsEvidenceBased reports whether the rule depends on probes, self-reports or request outcomes.
func (r Rule) IsEvidenceBased() bool { return rules[min(int(r), len(rules)-1)].evidence }

// CountsAsFlap reports whether a move in or out of rotation between two rules counts towards quarantine.
func CountsAsFlap(from, to Rule) bool {
	return from.IsEvidenceBased() && to.IsEvidenceBased() && from != PersistentlySlow && to != PersistentlySlow
}
