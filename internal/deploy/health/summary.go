// Package health says whether a service can serve. A [Summary] counts its instances, and the first of [Conditions] that holds
// gives its state. The package uses no clock, I/O or goroutines.
package health

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Summary counts a service's instances for status output. Each desired instance is in exactly one
// of the six counts.
type Summary struct {
	Healthy, Unhealthy, Overridden, Unreachable, Pending, Unknown int
	// Starting counts the pending instances that are running.
	Starting int
	// Waking counts the starting instances of a service that has slept, until they fail or are overdue.
	Waking int
	// Recovering counts the unhealthy instances that receive requests: they are on trial, or have stayed live since a crash loop.
	Recovering int
	// Standby counts the instances that wait to become ready, as the policy allows. They are not desired
	// instances.
	Standby int
	// Dormant counts the slots that wait for a request. They are not desired instances.
	Dormant int
	// UnreachableHosts are the hosts of the unreachable instances or, if it is stopped, of those that may still run. They are sorted.
	UnreachableHosts []string
	// HostRevoked is true if a desired instance is on a revoked host. It counts as pending.
	HostRevoked bool
	// IdentityRevoked is true if clients refuse a desired instance, because it serves mutual TLS with a
	// revoked identity. It counts as unhealthy.
	IdentityRevoked bool
	// CrashLoop is true if a desired instance is in a crash loop. It counts as unhealthy.
	CrashLoop bool
	// FailuresUnconfirmed is true if an instance counts as unknown because some of its requests fail.
	FailuresUnconfirmed bool
	// ServesDespiteProbes is true if an instance that only probes call unhealthy serves requests. ProbersCutOff is
	// true if one has probers that reach none of their targets.
	ServesDespiteProbes, ProbersCutOff bool
	// Observed is false if this control plane has no current information about the instances.
	Observed bool
	// Restoring is true after a restore from backup, until the restored routes are published. Clients
	// may then be using instances other than the counted ones.
	Restoring bool
	// AwaitsVolume is true while a restore has yet to import the data of one of its volumes.
	AwaitsVolume bool
	// SourceUnreadable is true if some of the counts are those that a source last reported.
	SourceUnreadable bool
	// NoRevision is true if no revision has traffic yet.
	NoRevision bool
	// Stopped is true if the workload has no instances because its count is zero. Idle is true for an autoscaled
	// pool that has none for lack of tasks.
	Stopped, Idle bool
	// Exiting is true if the workload is stopped, but a reachable host still has a process of it.
	Exiting bool
	// NoneEligible is true if health results exist, and none of them shows a healthy instance.
	NoneEligible bool
}

// Add counts one desired instance.
func (h *Summary) Add(i service.InstanceHealth) {
	switch i {
	case service.InstanceHealthy:
		h.Healthy++
	case service.InstanceUnhealthy, service.InstanceCrashing:
		h.Unhealthy++
		h.CrashLoop = h.CrashLoop || i == service.InstanceCrashing
	case service.InstanceOverridden:
		h.Overridden++
	case service.InstanceUnknown:
		h.Unknown++
	case service.InstanceDoubted:
		h.Unknown++
		h.FailuresUnconfirmed = true
	case service.InstanceOnTrial:
		h.Unhealthy++
		h.Recovering++
	case service.InstanceStandby:
		h.Standby++
	case service.InstanceStarting:
		h.Pending++
		h.Starting++
	default:
		h.Pending++
	}
}

// Desired returns the number of instances that should be serving.
func (h *Summary) Desired() int {
	return h.Healthy + h.Unhealthy + h.Overridden + h.Unreachable + h.Pending + h.Unknown
}
