package service

import (
	"slices"
	"testing"
)

func TestHealth_State(t *testing.T) {
	const ready, degraded, down, unknown = HealthReady, HealthDegraded, HealthDown, HealthUnknown
	decisive := map[string]bool{} // by the condition's text
	for _, tc := range []struct {
		when   string
		health Health
		state  HealthState
		reason HealthReason
	}{
		{"every instance is healthy", Health{Healthy: 2}, ready, ""},
		{"the others are standbys or asleep", Health{Healthy: 1, Standby: 1, Dormant: 1}, ready, ""},

		// A fault degrades a service while an instance may serve, and otherwise takes it down.
		{"one instance is unhealthy", Health{Healthy: 1, Unhealthy: 1}, degraded, ReasonInstancesUnhealthy},
		{"the other has no evidence", Health{Unknown: 1, Unhealthy: 1}, degraded, ReasonInstancesUnhealthy},
		{"all are unhealthy", Health{Unhealthy: 2}, down, ReasonInstancesUnhealthy},
		{"the only instance keeps exiting", Health{Unhealthy: 1, CrashLoop: true}, down, ReasonCrashLoop},
		{"it has stayed live since", Health{Unhealthy: 1, CrashLoop: true, Recovering: 1}, degraded, ReasonCrashLoop},
		{"one has no process", Health{Healthy: 1, Pending: 1}, degraded, ReasonInstancesNotRunning},
		{"the only one is starting", Health{Pending: 1, Starting: 1}, down, ReasonInstancesNotReady},
		{"all are standbys", Health{Standby: 2}, down, ReasonInstancesNotReady},
		{"one is overridden", Health{Healthy: 1, Overridden: 1}, degraded, ReasonInstancesOverridden},
		{"one is on an unreachable host", Health{Healthy: 1, Unreachable: 1}, degraded, ReasonHostUnreachable},
		{"no revision has traffic", Health{NoRevision: true}, down, ReasonNoRevision},
		{"there are no instances", Health{}, down, ReasonNoInstances},

		// Missing evidence is not failure, and is not health.
		{"restored routes are withheld", Health{Restoring: true, Healthy: 2}, unknown, ReasonRestoring},
		{"one has no evidence", Health{Healthy: 1, Unknown: 1}, unknown, ReasonNoEvidence},
		{"requests fail at one", Health{Healthy: 1, Unknown: 1, FailuresUnconfirmed: true}, degraded, ReasonFailuresUnconfirmed},
		{"a source is unreadable", Health{SourceUnreadable: true, Healthy: 2}, unknown, ReasonSourceUnreadable},
		{"its instances fail all the same", Health{SourceUnreadable: true, Unhealthy: 2}, down, ReasonSourceUnreadable},
		{"all are on unreachable hosts", Health{Unreachable: 2}, unknown, ReasonHostUnreachable},
		{"those are known to fail", Health{Unreachable: 2, NoneEligible: true}, down, ReasonHostUnreachable},
		{"only probes fail", Health{Unhealthy: 2, ServesDespiteProbes: true, ProbersCutOff: true}, degraded, ReasonOnlyProbesFail},
		{"the probers reach nothing", Health{Unhealthy: 2, ProbersCutOff: true}, unknown, ReasonProbersCutOff},
		{"they are doubted, but one is healthy", Health{Healthy: 1, Unhealthy: 1, ProbersCutOff: true}, degraded, ReasonInstancesUnhealthy},

		// Having no instance on purpose is no fault.
		{"it sleeps", Health{Dormant: 1}, ready, ReasonScaledToZero},
		{"it wakes", Health{Pending: 1, Starting: 1, Waking: 1}, ready, ReasonWakingUp},
		{"one of two wakes too slowly", Health{Pending: 2, Starting: 2, Waking: 1}, down, ReasonInstancesNotReady},
		{"a pool has no tasks", Health{Idle: true}, ready, ReasonNoInstances},
		{"it is stopped", Health{Stopped: true}, ready, ReasonStopped},
		{"its processes are exiting", Health{Stopped: true, Exiting: true}, ready, ReasonStopping},
		{"a host cannot confirm that", Health{Stopped: true, Exiting: true, UnreachableHosts: []string{"h"}}, ready, ReasonStopped},
		{"another source serves instead", Health{Stopped: true, Healthy: 1}, ready, ""},

		// A cause is reported before its effects.
		{"its identity is revoked", Health{IdentityRevoked: true, SourceUnreadable: true, Unhealthy: 2}, down, ReasonIdentityRevoked},
		{"a host is revoked", Health{HostRevoked: true, Healthy: 1, Pending: 1, Unreachable: 1}, degraded, ReasonHostRevoked},
		{"only unreachable ones may serve", Health{HostRevoked: true, Pending: 1, Unreachable: 1}, unknown, ReasonHostUnreachable},
		{"there are several faults", Health{Unhealthy: 1, Pending: 1, Overridden: 1}, down, ReasonInstancesUnhealthy},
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
	for _, c := range HealthConditions {
		if !decisive[c.Text] {
			t.Errorf("no case is decided by %s: %s", c.Reason, c.Text)
		}
	}
}

func TestHealthReason_HasOneSummary(t *testing.T) {
	differs := func(c HealthCondition) bool { return c.Summary == "" || c.Summary != c.Reason.Summary() }
	if i := slices.IndexFunc(HealthConditions, differs); i >= 0 {
		t.Errorf("%s has no summary, or several", HealthConditions[i].Reason)
	}
	if got := HealthReason("FromALaterRelease").Summary(); got != "FromALaterRelease" {
		t.Errorf("the summary of an unknown reason is %q, want the reason", got)
	}
}
