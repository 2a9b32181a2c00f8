package health

import (
	"slices"
	"testing"
)

func TestHealth_State(t *testing.T) {
	const ready, degraded, down, unknown = Ready, Degraded, Down, Unknown
	decisive := map[string]bool{} // by the condition's text
	for _, tc := range []struct {
		when   string
		health Summary
		state  State
		reason Reason
	}{
		{"every instance is healthy", Summary{Healthy: 2}, ready, ""},
		{"the others are standbys or asleep", Summary{Healthy: 1, Standby: 1, Dormant: 1}, ready, ""},

		// A fault degrades a service while an instance may serve, and otherwise takes it down.
		{"one instance is unhealthy", Summary{Healthy: 1, Unhealthy: 1}, degraded, ReasonInstancesUnhealthy},
		{"the other has no evidence", Summary{Unknown: 1, Unhealthy: 1}, degraded, ReasonInstancesUnhealthy},
		{"all are unhealthy", Summary{Unhealthy: 2}, down, ReasonInstancesUnhealthy},
		{"the only instance keeps exiting", Summary{Unhealthy: 1, CrashLoop: true}, down, ReasonCrashLoop},
		{"it has stayed live since", Summary{Unhealthy: 1, CrashLoop: true, Recovering: 1}, degraded, ReasonCrashLoop},
		{"one has no process", Summary{Healthy: 1, Pending: 1}, degraded, ReasonInstancesNotRunning},
		{"the only one is starting", Summary{Pending: 1, Starting: 1}, down, ReasonInstancesNotReady},
		{"all are standbys", Summary{Standby: 2}, down, ReasonInstancesNotReady},
		{"one is overridden", Summary{Healthy: 1, Overridden: 1}, degraded, ReasonInstancesOverridden},
		{"one is on an unreachable host", Summary{Healthy: 1, Unreachable: 1}, degraded, ReasonHostUnreachable},
		{"no revision has traffic", Summary{NoRevision: true}, down, ReasonNoRevision},
		{"there are no instances", Summary{}, down, ReasonNoInstances},

		// Missing evidence is not failure, and is not health.
		{"its volume is being imported", Summary{Restoring: true, AwaitsVolume: true, Pending: 1}, down, ReasonRestoring},
		{"restored routes are withheld", Summary{Restoring: true, Healthy: 2}, unknown, ReasonRestoring},
		{"one has no evidence", Summary{Healthy: 1, Unknown: 1}, unknown, ReasonNoEvidence},
		{"requests fail at one", Summary{Healthy: 1, Unknown: 1, FailuresUnconfirmed: true}, degraded, ReasonFailuresUnconfirmed},
		{"a source is unreadable", Summary{SourceUnreadable: true, Healthy: 2}, unknown, ReasonSourceUnreadable},
		{"its instances fail all the same", Summary{SourceUnreadable: true, Unhealthy: 2}, down, ReasonSourceUnreadable},
		{"all are on unreachable hosts", Summary{Unreachable: 2}, unknown, ReasonHostUnreachable},
		{"those are known to fail", Summary{Unreachable: 2, NoneEligible: true}, down, ReasonHostUnreachable},
		{"only probes fail", Summary{Unhealthy: 2, ServesDespiteProbes: true, ProbersCutOff: true}, degraded, ReasonOnlyProbesFail},
		{"the probers reach nothing", Summary{Unhealthy: 2, ProbersCutOff: true}, unknown, ReasonProbersCutOff},
		{"they are doubted, but one is healthy", Summary{Healthy: 1, Unhealthy: 1, ProbersCutOff: true}, degraded, ReasonInstancesUnhealthy},

		// Having no instance on purpose is no fault.
		{"it sleeps", Summary{Dormant: 1}, ready, ReasonScaledToZero},
		{"it wakes", Summary{Pending: 1, Starting: 1, Waking: 1}, ready, ReasonWakingUp},
		{"one of two wakes too slowly", Summary{Pending: 2, Starting: 2, Waking: 1}, down, ReasonInstancesNotReady},
		{"a pool has no tasks", Summary{Idle: true}, ready, ReasonNoInstances},
		{"it is stopped", Summary{Stopped: true}, ready, ReasonStopped},
		{"its processes are exiting", Summary{Stopped: true, Exiting: true}, ready, ReasonStopping},
		{"a host cannot confirm that", Summary{Stopped: true, Exiting: true, UnreachableHosts: []string{"h"}}, ready, ReasonStopped},
		{"another source serves instead", Summary{Stopped: true, Healthy: 1}, ready, ""},

		// A cause is reported before its effects.
		{"its identity is revoked", Summary{IdentityRevoked: true, SourceUnreadable: true, Unhealthy: 2}, down, ReasonIdentityRevoked},
		{"a host is revoked", Summary{HostRevoked: true, Healthy: 1, Pending: 1, Unreachable: 1}, degraded, ReasonHostRevoked},
		{"only unreachable ones may serve", Summary{HostRevoked: true, Pending: 1, Unreachable: 1}, unknown, ReasonHostUnreachable},
		{"there are several faults", Summary{Unhealthy: 1, Pending: 1, Overridden: 1}, down, ReasonInstancesUnhealthy},
	} {
		h := tc.health
		if state, reason := h.State(); state != unknown || reason != ReasonNotObserved {
			t.Errorf("when %s, but nothing is observed: %s (%s), want unknown (NotObserved)", tc.when, state, reason)
		}
		decisive[h.Conditions()[0].Text] = true
		h.Observed = true
		if state, reason := h.State(); state != tc.state || reason != tc.reason {
			t.Errorf("when %s: %s (%s), want %s (%s)", tc.when, state, reason, tc.state, tc.reason)
		}
		if conditions := h.Conditions(); len(conditions) > 0 {
			decisive[conditions[0].Text] = true
		}
	}
	for _, c := range Conditions {
		if !decisive[c.Text] {
			t.Errorf("no case is decided by %s: %s", c.Reason, c.Text)
		}
	}
}

func TestHealthReason_HasOneSummary(t *testing.T) {
	differs := func(c Condition) bool { return c.Summary == "" || c.Summary != c.Reason.Summary() }
	if i := slices.IndexFunc(Conditions, differs); i >= 0 {
		t.Errorf("%s has no summary, or several", Conditions[i].Reason)
	}
	if got := Reason("FromALaterRelease").Summary(); got != "FromALaterRelease" {
		t.Errorf("the summary of an unknown reason is %q, want the reason", got)
	}
}
