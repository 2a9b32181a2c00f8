package workload

import (
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// DetailWithPreviousExit appends the previous process's exit status, if any, to a status text.
// Without it, a crash-looping program that has just restarted would show no error.
func DetailWithPreviousExit(detail, previousExit string) string {
	if previousExit == "" {
		return detail
	}
	previousExit = "previous exit: " + previousExit
	if detail == "" {
		return previousExit
	}
	return detail + "; " + previousExit
}

// ExitText returns the exit status followed by the last line of output.
func ExitText(status string, lines []string) string {
	if len(lines) == 0 {
		return status
	}
	return status + "; last output: " + lines[len(lines)-1]
}

// Assignment asks a host to keep one instance running. Slot names that instance across restarts.
type Assignment struct {
	Slot     string `json:"slot"`
	Service  string `json:"service"`
	Revision string `json:"revision"`
	// RevisionUID distinguishes revisions that reuse a name. A process in the slot with a different UID
	// is stopped immediately.
	RevisionUID string   `json:"revisionUID,omitempty"`
	Group       string   `json:"group"` // request group
	Template    Template `json:"template"`
	// UserNumber selects the user IDs of the slot's processes, if the host isolates them.
	UserNumber UserNumber `json:"userNumber,omitzero"`
	// RestartGeneration makes the host replace the process when it increases.
	RestartGeneration int32 `json:"restartGeneration"`
	// MinReady is how long a replacement must be live before the old process stops taking traffic.
	MinReady time.Duration `json:"minReady"`
	// KeepInstance ends a restart early: the host keeps the process with this ID, whatever its restart
	// generation, and stops the slot's others. It has no effect once that process stops.
	KeepInstance string `json:"keepInstance,omitempty"`
	// Replaces lists slots of the same host that it must stop. It starts this slot once their processes
	// have exited, without a further command, and gives it the port of one of them.
	Replaces []Stop `json:"replaces,omitempty"`
	// Sleep makes the slot dormant while it is asleep. The host keeps the highest value.
	Sleep fleet.SleepGeneration `json:"sleep,omitempty"`
	// ProbeHostNames lists the host names that probes may send, in order of preference.
	ProbeHostNames []string `json:"probeHostNames,omitempty"`
	// Budget limits how many of the revision's pods a Kubernetes cluster may evict at once.
	Budget policy.Budget `json:"budget,omitzero"`
	// Token is signed proof that the host may run this instance. It is added just before sending.
	Token string `json:"token,omitempty"`
	// Tasks is set if the slot is a worker of a job's run, which Service and Revision then name.
	Tasks TaskSource `json:"tasks,omitzero"`
}

// UserNumbers is how many values a [UserNumber] can have in one cluster.
const UserNumbers = 9216

// UserNumber selects a workload's user IDs on every host. It is allocated when the workload is created.
type UserNumber struct {
	Index uint32 `json:"index"` // below UserNumbers, and unique in the cluster
	// Holder identifies whose number it is. A machine never gives one holder's IDs to another, which has the
	// same index if it is in another cluster, or if a restore has lost the first.
	Holder string `json:"holder"`
	// WorkloadUID is new for each allocation, so it tells a workload from a deleted one that had its name and its number.
	// Logs belong to it. A workload of an earlier release has none until it is next changed.
	WorkloadUID string `json:"workloadUID,omitempty"`
	// NeedsIsolation is set once someone other than an administrator has chosen the code of the workload's processes.
	// They may then run as a host's own user only if that host trusts deployers. It is never cleared, because later
	// deploys and the workload's volumes can keep that code.
	NeedsIsolation bool `json:"needsIsolation,omitempty"`
}

// Supersedes reports whether a replaces the slot of other, which must then never start again.
func (a Assignment) Supersedes(other Assignment) bool {
	return slices.ContainsFunc(a.Replaces, func(s Stop) bool { return s.Slot == other.Slot && s.RevisionUID == other.RevisionUID })
}

// RestoredFrom returns the slot that a has replaced after a failed trial, or "". See [StopOnTrial].
func (a Assignment) RestoredFrom() string {
	if len(a.Replaces) == 1 && a.Replaces[0].Reason == StopFailedTrial {
		return a.Replaces[0].Slot
	}
	return ""
}

// RunsTasks reports whether the slot runs the tasks of a job, rather than keeping one process running.
func (a Assignment) RunsTasks() bool { return a.Tasks.QueueID != "" }

// TaskSource describes the tasks that a job's worker runs.
type TaskSource struct {
	Queue   string        `json:"queue"`
	QueueID string        `json:"queueID"`
	Count   int           `json:"count"`   // of the run's tasks
	Timeout time.Duration `json:"timeout"` // for each attempt
	// ScheduledTime is the time for which the run was scheduled, in RFC 3339 format, or empty.
	ScheduledTime string `json:"scheduledTime,omitempty"`
}

// TaskAttempt is one attempt at a task of a job. Index and Attempt start at 0.
type TaskAttempt struct {
	Index   int    `json:"index"`
	Attempt int    `json:"attempt"`
	Lease   string `json:"lease"` // identifies the attempt when its result is reported
}

// Stop asks a host to stop an instance. The host stops giving it new requests, sends SIGTERM once its
// requests have finished or Drain has elapsed, and sends SIGKILL 10s later.
type Stop struct {
	Slot string `json:"slot"`
	// RevisionUID restricts the stop to a slot with this UID.
	RevisionUID string        `json:"revisionUID,omitempty"`
	Drain       time.Duration `json:"drain"` // zero means 30 s
	// Reason appears in logs and status output. See also [StopScaledDown] and [StopOnTrial].
	Reason string `json:"reason,omitempty"`
}

// StopScaledDown is the reason for the autoscaler's stops. The host then waits for the connections of clients that
// bypass gateways for as long as a request may take, and even at an exclusive instance.
const StopScaledDown = "scaled down"

// StopOnTrial is a reason for a stop in Assignment.Replaces. If the successor fails to become ready while the
// host has no leader, the host stops it and starts the replaced slot again. An ordinary stop of either slot
// ends that permission. The host then rejects the successor's assignment with errcode.Conflict.
const StopOnTrial = "replaced, unless its successor fails"

// StopFailedTrial is the reason with which a host stops such a successor.
const StopFailedTrial = "it did not become ready"

// ExitPermission allows a host that is shutting down to exit. Empty is true if the host has no
// instances left. Otherwise, Reason explains why they cannot be moved first.
type ExitPermission struct {
	Empty  bool
	Reason string
}

// ShellQuote joins a command's arguments, quoting them for a POSIX shell where necessary.
func ShellQuote(command []string) string {
	out := make([]string, len(command))
	for i, w := range command {
		if out[i] = w; w == "" || strings.ContainsAny(w, " \t\n'\"\\$`!*?[](){}<>|&;#~") {
			out[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(out, " ")
}

// MaxRestartsInRollout is how often an instance may be restarted during a rollout. One more exit fails it.
const MaxRestartsInRollout = 3

// MaxPodDelay limits the time that pods get for expected delays, such as an image pull. It is the default progress
// deadline of a Kubernetes Deployment.
const MaxPodDelay = 10 * time.Minute

// ReleaseQueueID is the [TaskSource.QueueID] of the slot that runs a release command. It names no queue.
const ReleaseQueueID = "release"

// RunsRelease reports whether the slot's only task is a release command, which must never start twice.
func (a Assignment) RunsRelease() bool { return a.Tasks.QueueID == ReleaseQueueID }
