package fleet

import (
	"reflect"
	"time"
)

// Reachable reports whether the host is connected and was seen recently enough to trust its reports.
func (h HostState) Reachable() bool { return h.Connected && h.SinceLastSeen < UnreachableAfter }

// UnreachableAfter is how long a host or gateway may be silent before it counts as unreachable.
const UnreachableAfter = 5 * time.Second

// ReasonDuplicateHost marks the error for a process that has the identity of a host which is connected from elsewhere.
const ReasonDuplicateHost = "DuplicateHost"

// Host is the stored record of a host.
type Host struct {
	Name   string    `json:"name"`
	Zone   string    `json:"zone"`
	Joined time.Time `json:"joined"`
	// Retired is set when an operator removes the host, so that deploys stop waiting for it. The record
	// remains because slots may refer to it. Reconnecting clears the flag.
	Retired bool `json:"retired,omitempty"`
	// Draining is set when an operator has asked to move all instances off the host.
	Draining bool `json:"draining,omitempty"`
	// UndrainedAt is when an operator last declared the host fit for use. Earlier failures do not count against it.
	UndrainedAt time.Time `json:"undrainedAt,omitzero"`
	// Reconciled identifies the latest restore from a backup after which the store has accounted for
	// all of the host's use of volumes.
	Reconciled string `json:"reconciled,omitempty"`
	// Surveyed identifies the latest restore after which the host has reported. LostWorkloads lists, separated by
	// spaces, the workloads of which it then ran a revision that the restore had lost, until that should have stopped.
	Surveyed      string `json:"surveyed,omitempty"`
	LostWorkloads string `json:"lostWorkloads,omitempty"`
	// DeclaredVolumes lists, separated by spaces, the local volumes whose data may be on the host. A retired
	// host keeps it only if it has not reported since a restore, which may have lost the record of their use.
	DeclaredVolumes string `json:"declaredVolumes,omitempty"`
	// IP is the address of the host's instances.
	IP string `json:"ip,omitempty"`
	// Kubernetes is true if the host is a Kubernetes runtime. Each of its instances has its own address.
	Kubernetes bool `json:"kubernetes,omitempty"`
	// IPConfirmed is true if the host's connection comes from IP. It is not stored.
	IPConfirmed bool `json:"-"`
	// Local is true if that connection comes from the leader's machine. It is not stored.
	Local bool `json:"-"`
}

// HostState is the leader's current information about a host.
type HostState struct {
	Host
	Connected bool
	// SinceLastSeen is the time since the host's last message, by the leader's monotonic clock.
	SinceLastSeen time.Duration
	// ClockOffset is how far the host's clock is ahead of the leader's, in whole minutes.
	ClockOffset time.Duration
	// DuplicateAt is when the leader last refused a second process with the host's identity, and DuplicateIP is its address.
	DuplicateAt time.Time
	DuplicateIP string
	// Reported is true if the host has listed its instances since it connected.
	Reported bool
	// LastAnnounced is the greatest instance ID that the host had reported before it connected, or empty if unknown.
	LastAnnounced string
	// Instances is immutable, and so are its elements. One that has not changed keeps its pointer.
	Instances []*Instance
	// Tasks lists the processes of jobs. They are not in Instances.
	Tasks []*Instance
	// Rejected lists reported instances that the host was not assigned. They are not in Instances.
	Rejected []Instance
	// FullReports counts the complete instance lists received from the host.
	FullReports uint64
	// ConnectedAt is when the last of those lists arrived, by the leader's clock, or zero if unknown.
	ConnectedAt time.Time
	// RecentlyExited has the sorted IDs of instances that were reported as exited within the last
	// minute and are no longer in Instances.
	RecentlyExited []string
	// Leaving is true from the start of a graceful shutdown until the host reconnects.
	Leaving bool
	// Left is true if the host confirmed at shutdown that all its instances had stopped.
	Left bool
	// FreeBytes is the free disk space for the host's directory, or zero if unknown.
	FreeBytes int64
	// UnschedulableReason is set if the host does not accept new instances.
	UnschedulableReason string
	// PausedReason is set while a Kubernetes runtime cannot use its API server. Its reports may then be outdated.
	PausedReason string
	// MemoryBytes is the memory that instances may reserve in total, or zero if unknown.
	MemoryBytes int64
	// MilliCPU is the CPU that they may reserve, in thousandths of a core, or zero if unknown.
	MilliCPU int64
	// Labels can be required by a template. The map is shared, and must not be modified.
	Labels map[string]string
	// NoLimitsReason is set if the host cannot enforce resource limits.
	NoLimitsReason string
	// RefusesLimits is true if the host therefore accepts no new revision that has any.
	RefusesLimits bool
	// AdminsOnly is true if processes run as the host's own user, and it accepts only those that administrators chose.
	AdminsOnly bool
	// DeniedNamespaces lists those that a Kubernetes runtime was not allowed to read when it started.
	DeniedNamespaces []string
	// Problems lists the failures of its background work.
	Problems []HostProblem
	// NoContainerRuntime is true if the host cannot run container images.
	NoContainerRuntime bool
	// Volumes names the volumes that the host declares.
	Volumes []string
	// WrittenVolumes names those whose data is on the host, because a single writer has started there.
	WrittenVolumes []string
	// ManagedVolumes names the volumes that the host has in its own directory.
	ManagedVolumes []string
	// VolumeWriters may be a heartbeat older than Instances.
	VolumeWriters []VolumeWriter
}

// PauseReason returns why a Kubernetes runtime cannot start or stop pods now. It returns "" for an ordinary host.
func (h HostState) PauseReason() string {
	switch {
	case h.Kubernetes && (!h.Reachable() || !h.Reported):
		return "waiting for runtime " + h.Name + ", which is disconnected; check its `fairlead host --kubernetes` process"
	case h.Kubernetes && h.PausedReason != "":
		return "waiting for runtime " + h.Name + " (" + string(WaitAPIServer) + "): " + h.PausedReason
	}
	return ""
}

// TrimCommon returns two versions of [HostState.Instances] without the pointers with which both begin or end.
func TrimCommon(a, b []*Instance) (restOfA, restOfB []*Instance) {
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}

// SameReport reports whether two elements of [HostState.Instances] are equal.
func SameReport(a, b *Instance) bool {
	return a == b || a.ReportedAt.Equal(b.ReportedAt) && reflect.DeepEqual(a, b)
}

// VolumeWriter is a writable mount of a slot that has a process or may start one.
type VolumeWriter struct {
	Volume, SubPath string
	Shared          bool // the mount allows other writers

	Service, Revision, RevisionUID string
	Task                           bool // Service and Revision name a job and its run
}

// livenessGrace is how long a host's instances are assumed to stay live after its last message. Hosts
// send a heartbeat every second.
const livenessGrace = 2 * time.Second

// Silent reports whether the host has missed heartbeats, so that its instances may have exited unnoticed.
func (h HostState) Silent() bool { return !h.Connected || h.SinceLastSeen > livenessGrace }

// LiveFor returns how long the host's instance i has been live at now. The time keeps advancing between
// reports for as long as the host sends heartbeats.
func (h HostState) LiveFor(i Instance, now time.Time) time.Duration {
	if i.State != InstanceLive || i.ReportedAt.IsZero() {
		return i.LiveFor
	}
	if h.Silent() {
		now = now.Add(-h.SinceLastSeen)
	}
	return i.LiveFor + max(now.Sub(i.ReportedAt), 0)
}

// HostChanges lists the hosts whose state changed after some version. A heartbeat is not a change.
type HostChanges struct {
	// Hosts may include unchanged hosts. Their slices are shared, and must not be modified.
	Hosts []HostState
	// Complete is true if Hosts lists every host.
	Complete bool
	// Version is the version that includes these changes.
	Version uint64
}
