package service

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	// StepRelease names the step of a deploy that runs the release command, or waits for an earlier one.
	StepRelease = "release"

	releaseSlotInfix = ".release."
	// ReleaseLaunchTimeout is how long a host may take to report a command that it was allowed to start.
	ReleaseLaunchTimeout = 5 * time.Minute
	maxReleaseFailure    = 8 << 10 // bytes
)

// ReleaseState is the progress of a revision's release command.
//
//	"" ⇄ assigned ──► running ──► stopping
//	                     └───────────┴──► succeeded, failed
type ReleaseState string

const (
	ReleaseAssigned  ReleaseState = "assigned" // its host has not asked to start it yet
	ReleaseRunning   ReleaseState = "running"  // its host may have started it
	ReleaseStopping  ReleaseState = "stopping"
	ReleaseSucceeded ReleaseState = "succeeded"
	ReleaseFailed    ReleaseState = "failed"
)

// ReleaseRun is the run of a revision's release command. It can outlast the revision's deploy. Only a deferred
// command that has failed runs again, for a later operation.
type ReleaseRun struct {
	State ReleaseState `json:"state"`
	// Slot is not one of the revision's Slots. It is unset if an earlier revision's success counts for this one.
	Slot Slot `json:"slot,omitzero"`
	// Saga and Generation identify the operation that ran a deferred command.
	Saga       string `json:"saga,omitempty"`
	Generation int32  `json:"generation,omitempty"`
	// ReadOnly is the result of [ReadOnlyMounts].
	ReadOnly  []string  `json:"readOnly,omitempty"`
	StartedAt time.Time `json:"startedAt,omitzero"`
	// Failure says why it failed, or why it is being stopped.
	Failure   string   `json:"failure,omitempty"`
	LastLines []string `json:"lastLines,omitempty"`
	// Wait is set if it was stopped because its pod could not start.
	Wait fleet.WaitReason `json:"wait,omitempty"`
}

// Started reports whether the command's host was allowed to start it.
func (run ReleaseRun) Started() bool { return run.State != "" && run.State != ReleaseAssigned }

// MayRun reports whether the command may have a process.
func (run ReleaseRun) MayRun() bool {
	return run.State == ReleaseRunning || run.State == ReleaseStopping
}

// Holds reports whether the run needs the revision's program, secrets and identity on host.
func (run ReleaseRun) Holds(host string) bool {
	return run.Slot.Host == host && (run.State == ReleaseAssigned || run.MayRun())
}

// HostGone reports whether the run's host has shut down or was retired, so that it has no processes.
func (run ReleaseRun) HostGone(cs *ClusterState) bool {
	return cs.IsRetired(run.Slot.Host) || cs.Hosts[run.Slot.Host].Left
}

// Absent reports whether the run's host says that it has neither a process nor a result for it.
func (run ReleaseRun) Absent(cs *ClusterState) bool {
	h := cs.LatestReport(run.Slot.Host)
	return h.Reachable() && h.Reported && !slices.ContainsFunc(h.Tasks, func(i *fleet.Instance) bool { return i.Slot == run.Slot.ID })
}

// End returns the run with its result. failure is empty for a success. Otherwise its first line is the cause,
// and any others are the command's last output.
func (run ReleaseRun) End(failure string) ReleaseRun {
	if failure == "" {
		run.State, run.Failure = ReleaseSucceeded, ""
		return run
	}
	lines := strings.Split(strings.ToValidUTF8(failure[:min(len(failure), maxReleaseFailure)], ""), "\n")
	run.State, run.Failure, run.LastLines = ReleaseFailed, cmp.Or(run.Failure, lines[0]), lines[1:]
	return run
}

// NewReleaseRun returns the run of r's release command on the host of the given slot.
func (s *Snapshot) NewReleaseRun(r Revision, on Slot) ReleaseRun {
	on.ID = r.Name + releaseSlotInfix + r.UID // a later service of this name must not get the same ID
	var others []Revision
	for _, doc := range s.Revisions {
		if doc.Value.Name != r.Name {
			others = append(others, doc.Value)
		}
	}
	return ReleaseRun{State: ReleaseAssigned, Slot: on, ReadOnly: ReadOnlyMounts(r.Template, on.Host, others)}
}

// IsReleaseSlot reports whether the slot with this ID runs a release command.
func IsReleaseSlot(id string) bool { return strings.Contains(id, releaseSlotInfix) }

// ReleaseAssignment returns the command that makes a host run r's release command.
func (r Revision) ReleaseAssignment() workload.Assignment {
	a := r.OneOffAssignment(r.Release.Slot.ID, r.Template.ReleaseCommand, r.Release.ReadOnly)
	a.Tasks = workload.TaskSource{QueueID: workload.ReleaseQueueID, Count: 1, Timeout: r.Template.EffectiveReleaseTimeout()}
	return a
}

// ReleaseText describes r's release command, and where it runs.
func (r Revision) ReleaseText() string {
	text := fmt.Sprintf("`%s` on host %s", workload.DescribeCommand(r.Template.ReleaseCommand), r.Release.Slot.Host)
	if names := r.Release.ReadOnly; len(names) > 0 {
		text += ", with " + ReadOnlyText(names)
	}
	return text
}

// ReleaseFailure returns the error of r's failed release command.
func (r Revision) ReleaseFailure() error {
	return &saga.Failure{
		Code: cmp.Or(saga.Code(r.Release.Wait), FailureReleaseCommand), LastLines: r.Release.LastLines,
		Reason: fmt.Sprintf("the release command failed: %s (%s)", r.Release.Failure, r.ReleaseText()),
	}
}

// lacksRelease reports whether r has a release command that has not succeeded. Unless that is deferred, r must not get instances.
func (r Revision) lacksRelease() bool {
	return len(r.Template.ReleaseCommand) > 0 && r.Release.State != ReleaseSucceeded
}

// RunningRelease returns the revision whose release command may have a process. There is at most one.
func (s *Snapshot) RunningRelease() (Revision, bool) {
	for i := range s.Revisions {
		if r := &s.Revisions[i].Value; r.Release.MayRun() {
			return *r, true
		}
	}
	return Revision{}, false
}

// NeedsReleaseStep reports whether a deploy that starts now has a release command to run or to wait for.
func (s *Snapshot) NeedsReleaseStep() bool {
	_, running := s.RunningRelease()
	_, due := s.DueRelease("")
	return running || due || len(s.Desired.Value.Template.ReleaseCommand) > 0
}

// ReleasedAs returns the previous revision if r only retries its deploy, which failed after the release command,
// and the original if r is a rollback's copy. Otherwise it returns "".
func (s *Snapshot) ReleasedAs(r Revision) string {
	if original := workload.RevisionName(s.Service, r.CopyOf); r.CopyOf != 0 && !s.Revision(original).Value.lacksRelease() {
		return original
	}
	before := s.Revision(workload.RevisionName(s.Service, r.Number-1)).Value
	if before.Release.State == ReleaseSucceeded && IsReleaseFailure(saga.Code(before.Code)) && before.Digest == r.Digest && before.Force == r.Force {
		return before.Name
	}
	return ""
}

// ReleaseWait describes the running release command that holds up the deploy of r, or returns "".
func (s *Snapshot) ReleaseWait(r Revision, cs *ClusterState) string {
	if running, ok := s.RunningRelease(); ok {
		text := "running " + r.ReleaseText()
		if running.Name != r.Name {
			text = fmt.Sprintf("waiting for the release command of %s to end; to stop it, run `fairlead abort %s`", running.Name, s.Service)
		}
		if cs.Lost(running.Release.Slot.Host) {
			text += "; " + running.LostReleaseAdvice()
		} else if delay := cmp.Or(cs.PauseReason(running.Release.Slot.Host), running.ReleasePodWait(cs).Text); delay != "" {
			text += "; " + delay
		}
		return text
	}
	unrecorded := func(i *fleet.Instance) bool { // as after a restore from a backup
		return i.Service == s.Service && i.State.HasProcess() && IsReleaseSlot(i.Slot) &&
			s.Revision(i.Revision).Value.Release.Slot.ID != i.Slot
	}
	for name, h := range cs.Hosts {
		if !r.Release.Started() && !cs.IsRetired(name) && slices.ContainsFunc(h.Tasks, unrecorded) {
			return "waiting for a release command that the store does not know to end on host " + name
		}
	}
	return ""
}

// ReleasePodWait returns the obstacle, if any, that keeps the pod of r's release command from starting.
func (r Revision) ReleasePodWait(cs *ClusterState) PodWait {
	for _, i := range cs.LatestReport(r.Release.Slot.Host).Tasks {
		if w := PodWaitOf(r.Template, *i); i.Slot == r.Release.Slot.ID && w.Blocked() {
			return w
		}
	}
	return PodWait{}
}

func (r Revision) LostReleaseAdvice() string {
	return fmt.Sprintf("host %s is unreachable and may still run the release command of %s; if it is shut down permanently, "+
		"run `fairlead cluster hosts retire %[1]s`", r.Release.Slot.Host, r.Name)
}

// ReleaseCancelled reports whether an operator has aborted r's deploy, or a later one, or deleted the service.
// A newer deploy or a rollback does not cancel a release command, because a half-done migration is worse than a wait.
func (s *Snapshot) ReleaseCancelled(r Revision) bool {
	return s.Desired.Value.Deleted || s.Desired.Value.abortedRelease(r)
}

func (d Desired) abortedRelease(r Revision) bool {
	return d.StandingOf(max(r.Generation, r.Release.Generation)) == Aborted
}

// MayStartRelease reports whether the host of r's release command may start it, given that it has not yet.
func (s *Snapshot) MayStartRelease(r Revision) bool {
	if _, running := s.RunningRelease(); r.Release.State == ReleaseAssigned {
		return !running && !s.ReleaseCancelled(r) && s.wantsRelease(r)
	}
	return r.Release.State == ReleaseRunning
}
