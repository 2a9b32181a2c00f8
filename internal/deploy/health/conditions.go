package health

import (
	"github.com/fairlead-platform/fairlead/internal/base/list"
)

// State is a service's ability to serve requests, independent of any rollout.
type State string

const (
	Unknown  State = "unknown"
	Ready    State = "ready"    // every desired instance is healthy
	Degraded State = "degraded" // only some instances are healthy
	Down     State = "down"     // no instance is healthy

	// HealthImpaired is for conditions only. It stands for degraded while some instance may serve, and otherwise for down.
	Impaired State = "impaired"
)

// Reason is the main cause of a HealthState. Its values are part of the API.
type Reason string

const (
	ReasonNotObserved         Reason = "NotObserved"
	ReasonNoRevision          Reason = "NoRevision"
	ReasonRestoring           Reason = "Restoring"
	ReasonNoInstances         Reason = "NoInstances"
	ReasonHostUnreachable     Reason = "HostUnreachable"
	ReasonHostRevoked         Reason = "HostRevoked"
	ReasonIdentityRevoked     Reason = "IdentityRevoked"
	ReasonCrashLoop           Reason = "CrashLoop"
	ReasonInstancesUnhealthy  Reason = "InstancesUnhealthy"
	ReasonOnlyProbesFail      Reason = "OnlyProbesFail"
	ReasonProbersCutOff       Reason = "ProbersCutOff"
	ReasonInstancesOverridden Reason = "InstancesOverridden"
	ReasonInstancesNotRunning Reason = "InstancesNotRunning"
	ReasonInstancesNotReady   Reason = "InstancesNotReady"
	ReasonNoEvidence          Reason = "NoEvidence"
	ReasonFailuresUnconfirmed Reason = "FailuresUnconfirmed"
	ReasonSourceUnreadable    Reason = "SourceUnreadable"
	ReasonScaledToZero        Reason = "ScaledToZero"
	ReasonWakingUp            Reason = "WakingUp"
	ReasonStopped             Reason = "Stopped"
	ReasonStopping            Reason = "Stopping"
)

// Condition is something that can be true of a service's instances, and what it makes of the service's state.
type Condition struct {
	Reason Reason
	State  State
	// Summary follows the state in status output. Conditions with the same reason have the same one.
	Summary string
	// Text and Advice are Markdown, for the reference.
	Text, Advice string

	holds func(*Summary) bool
}

// Conditions lists causes before their effects, because the first that holds gives a service its state.
var Conditions = []Condition{
	{
		Reason: ReasonNotObserved, State: Unknown, Summary: "not observed yet",
		Text:   "This replica is starting or is not the leader.",
		Advice: "Try again.",
		holds:  func(h *Summary) bool { return !h.Observed },
	},
	{
		Reason: ReasonRestoring, State: Down, Summary: "restoring from a backup",
		Text:   "Its instances cannot start until a [restore](backup.md) has imported its volumes.",
		Advice: "`fairlead alerts`",
		holds:  func(h *Summary) bool { return h.AwaitsVolume && h.Desired() > 0 && !h.mayServe() },
	},
	{
		Reason: ReasonRestoring, State: Unknown, Summary: "restoring from a backup",
		Text:   "Clients use cached routes after a [restore](backup.md).",
		Advice: "`fairlead explain NAME`",
		holds:  func(h *Summary) bool { return h.Restoring },
	},
	{
		Reason: ReasonNoRevision, State: Down, Summary: "no revision has traffic",
		Text:   "No revision has traffic.",
		Advice: "`fairlead status NAME`",
		holds:  func(h *Summary) bool { return h.NoRevision },
	},
	{
		Reason: ReasonIdentityRevoked, State: Impaired, Summary: "identity revoked",
		Text:   "Clients refuse its mTLS instances, because the service is [revoked](mtls.md#revocation).",
		Advice: "Deploy it under a new name.",
		holds:  func(h *Summary) bool { return h.IdentityRevoked },
	},
	{
		Reason: ReasonSourceUnreadable, State: Impaired, Summary: "source unreadable",
		Text:   "One of its [sources](sources.md) cannot be read, and probes or requests show that instances are failing.",
		Advice: "`fairlead get sources`",
		holds:  func(h *Summary) bool { return h.SourceUnreadable && h.Unhealthy > 0 },
	},
	{
		Reason: ReasonSourceUnreadable, State: Unknown, Summary: "source unreadable",
		Text:   "One of its [sources](sources.md) cannot be read, so the counts may be out of date.",
		Advice: "`fairlead get sources`",
		holds:  func(h *Summary) bool { return h.SourceUnreadable },
	},
	{
		Reason: ReasonHostUnreachable, State: Unknown, Summary: "host unreachable",
		Text:   "No instance is known to be healthy, but those on an unreachable host may still be serving.",
		Advice: "`fairlead get hosts`",
		holds:  func(h *Summary) bool { return h.Unreachable > 0 && h.Healthy == 0 && !h.NoneEligible },
	},
	{
		Reason: ReasonHostRevoked, State: Impaired, Summary: "host revoked",
		Text:   "Instances on a [revoked host](identities.md#revoke-an-identity) are not replaced yet.",
		Advice: "`fairlead get hosts`",
		holds:  func(h *Summary) bool { return h.HostRevoked },
	},
	{
		Reason: ReasonHostUnreachable, State: Impaired, Summary: "host unreachable",
		Text:   "The control plane has not heard from a host for 5 s. Its instances may still be serving.",
		Advice: "`fairlead get hosts`",
		holds:  func(h *Summary) bool { return h.Unreachable > 0 },
	},
	{
		Reason: ReasonCrashLoop, State: Impaired, Summary: "crash loop",
		Text:   "Instances keep exiting soon after they start.",
		Advice: "`fairlead logs NAME --previous`",
		holds:  func(h *Summary) bool { return h.CrashLoop },
	},
	{
		Reason: ReasonOnlyProbesFail, State: Degraded, Summary: "probes fail, but requests succeed",
		Text:   "No instance is healthy, but requests succeed. The check or the probers' network is the likely cause.",
		Advice: "`fairlead instances NAME`",
		holds:  func(h *Summary) bool { return h.failsEverywhere() && h.ServesDespiteProbes },
	},
	{
		Reason: ReasonProbersCutOff, State: Unknown, Summary: "its probers reach no instance; no other signal shows a failure",
		Text:   "No instance is healthy, but only by probers that reach none of their targets. Requests, or a prober that works, would settle it.",
		Advice: "`fairlead get probers`",
		holds:  func(h *Summary) bool { return h.failsEverywhere() && h.ProbersCutOff },
	},
	{
		Reason: ReasonInstancesUnhealthy, State: Impaired, Summary: "instances unhealthy",
		Text:   "Instances fail a [probe](instances.md#probes) or are ineligible, even if the guard or a recovery test keeps them in rotation.",
		Advice: "`fairlead instances NAME`",
		holds:  func(h *Summary) bool { return h.Unhealthy > 0 },
	},
	{
		Reason: ReasonInstancesNotRunning, State: Impaired, Summary: "instances not running",
		Text:   "Instances have exited or have no host.",
		Advice: "`fairlead logs NAME`",
		holds:  func(h *Summary) bool { return h.Pending > h.Starting },
	},
	{
		Reason: ReasonWakingUp, State: Ready, Summary: "waking up",
		Text:  "A service that slept is starting, and gateways hold its requests.",
		holds: func(h *Summary) bool { return h.Waking > 0 && h.Waking == h.Desired() },
	},
	{
		Reason: ReasonInstancesNotReady, State: Impaired, Summary: "instances not ready",
		Text:   "Instances are running, but are not ready yet.",
		Advice: "`fairlead explain NAME`",
		holds:  func(h *Summary) bool { return h.Pending > 0 || h.onlyStandbys() },
	},
	{
		Reason: ReasonInstancesOverridden, State: Impaired, Summary: "instances overridden",
		Text:   "An operator [took instances out of rotation](overrides.md).",
		Advice: "`fairlead get overrides NAME`",
		holds:  func(h *Summary) bool { return h.Overridden > 0 },
	},
	{
		Reason: ReasonFailuresUnconfirmed, State: Degraded, Summary: "requests fail at some instances",
		Text:   "Requests to an instance fail, but it stays in rotation, because no second caller or probe confirms that.",
		Advice: "`fairlead instances NAME`",
		holds:  func(h *Summary) bool { return h.FailuresUnconfirmed },
	},
	{
		Reason: ReasonNoEvidence, State: Unknown, Summary: "no recent evidence",
		Text: "Instances get traffic, but no recent evidence shows that they can serve. " +
			"Unprobed static endpoints without requests are an example.",
		Advice: "`fairlead instances NAME`",
		holds:  func(h *Summary) bool { return h.Unknown > 0 },
	},
	{
		Reason: ReasonStopping, State: Ready, Summary: "stopping",
		Text:  "The workload is set to run no instances, and some have yet to exit.",
		holds: func(h *Summary) bool { return h.stoppedEverywhere() && h.Exiting && len(h.UnreachableHosts) == 0 },
	},
	{
		Reason: ReasonStopped, State: Ready, Summary: "stopped",
		Text:  "The workload is set to run no instances.",
		holds: func(h *Summary) bool { return h.stoppedEverywhere() },
	},
	{
		Reason: ReasonNoInstances, State: Ready, Summary: "no instances",
		Text:  "An autoscaled pool has no workers, because it has no tasks.",
		holds: func(h *Summary) bool { return h.Idle },
	},
	{
		Reason: ReasonScaledToZero, State: Ready, Summary: "scaled to zero",
		Text:  "The service [sleeps](autoscaling.md#scale-to-zero) until its next request.",
		holds: func(h *Summary) bool { return h.Healthy == 0 && h.Dormant > 0 },
	},
	{
		Reason: ReasonNoInstances, State: Down, Summary: "no instances",
		Text:   "No instance is assigned or registered.",
		Advice: "`fairlead explain NAME`",
		holds:  func(h *Summary) bool { return h.Healthy == 0 },
	},
}

// Conditions returns the conditions that hold, in the order of [Conditions].
func (h *Summary) Conditions() []Condition {
	return list.Filter(Conditions, func(c Condition) bool { return c.holds(h) })
}

// State returns the state and reason of the first condition that holds. Without one, the service is ready.
func (h *Summary) State() (State, Reason) {
	conditions := h.Conditions()
	if len(conditions) == 0 {
		return Ready, ""
	}
	switch c := conditions[0]; {
	case c.State != Impaired:
		return c.State, c.Reason
	case h.mayServe():
		return Degraded, c.Reason
	default:
		return Down, c.Reason
	}
}

// Summary returns a few words for the reason, or the reason itself if it comes from a later release.
func (r Reason) Summary() string {
	for _, c := range Conditions {
		if c.Reason == r {
			return c.Summary
		}
	}
	return string(r)
}

func (h *Summary) mayServe() bool { return h.Healthy+h.Unknown+h.Recovering > 0 }

func (h *Summary) failsEverywhere() bool { return h.Unhealthy > 0 && !h.mayServe() }

func (h *Summary) onlyStandbys() bool { return h.Standby > 0 && h.Desired() == 0 }

// stoppedEverywhere is false while another source of a stopped workload has a healthy instance.
func (h *Summary) stoppedEverywhere() bool { return h.Stopped && h.Healthy == 0 }
