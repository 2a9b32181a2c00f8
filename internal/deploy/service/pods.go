package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file has the rules for a host that stands for a Kubernetes cluster. Such a runtime is never lost and keeps its
// slots, because no other host could take them. Work that needs it waits for it instead.

// FailureOOMKilled is a [FailureCrashLoop] of pods that run out of memory.
const FailureOOMKilled = saga.Code(fleet.ExitOOMKilled)

// podAdvice says what to check after each failure that Kubernetes reports.
var podAdvice = map[saga.Code]string{
	saga.Code(fleet.WaitUnschedulable):   "that a node has room for the requested resources, and matches the node selector and tolerations",
	saga.Code(fleet.WaitImagePull):       "that the cluster's nodes can reach the registry, and the image's pull secret",
	saga.Code(fleet.WaitQuota):           "the namespace's ResourceQuota, which must fit old and new pods at once",
	saga.Code(fleet.WaitAdmission):       "the refused setting, or ask the cluster's operator to allow it",
	saga.Code(fleet.WaitContainerConfig): "the container's user, command and mounts, and the pod's events",
	saga.Code(fleet.WaitVolume):          "the volume's PersistentVolumeClaim and its storage class",
	FailureOOMKilled:                     "the program's use of memory against its --memory limit",
}

// PodAdvice returns a sentence on what to do about a failure of pods, or "" for other codes.
func PodAdvice(code saga.Code) string {
	if podAdvice[code] == "" {
		return ""
	}
	return "Check " + podAdvice[code] + "."
}

// PauseReason returns why the named runtime cannot start or stop pods for now. It returns "" if it can, if it will
// not return, and for an ordinary host.
func (cs *ClusterState) PauseReason(host string) string {
	if cs.Lost(host) {
		return ""
	}
	return cs.Hosts[host].PauseReason()
}

// PodWait describes what keeps pods from starting. It is zero if nothing does.
type PodWait struct {
	Reason fleet.WaitReason
	Text   string
	// Expected is true if a pod's delay is normal, and should not count against its ready timeout.
	Expected bool
}

// Blocked reports whether Kubernetes has named an obstacle.
func (w PodWait) Blocked() bool { return podAdvice[saga.Code(w.Reason)] != "" }

// PodWaitOf returns what keeps the pod of i, which has the template t, from starting.
func PodWaitOf(t workload.Template, i fleet.Instance) PodWait {
	w := PodWait{Reason: i.WaitReason}
	detail := strings.TrimPrefix(i.Detail, string(i.WaitReason)+": ")
	switch w.Text = fmt.Sprintf("pod %s has not started (%s): %s", i.Pod, i.WaitReason, detail); i.WaitReason {
	case "":
		return PodWait{}
	case fleet.WaitStarting, fleet.WaitAPIServer:
		w.Expected = i.EarlyExits == 0 // or a crash loop would never time out
	case fleet.WaitUnschedulable, fleet.WaitVolume: // the cluster may be adding a node or a disk
		w.Expected = t.ReadyTimeout == 0
	}
	return w
}

// PodWait returns the most serious wait among the slots' pods, except those that predate restartGeneration.
func (r RunningRevision) PodWait(slots []Slot, restartGeneration int32) (worst PodWait) {
	if r.Template.KubernetesRuntime() == "" {
		return worst
	}
	expected := false
	for _, s := range slots {
		leaving, current := false, false
		for _, i := range r.Processes(s, r.Cluster) {
			if i.Displaced() {
				leaving = true
			} else if i.RestartGeneration >= restartGeneration {
				w := PodWaitOf(r.Template, i)
				if current, expected = true, expected || w.Expected; w.Reason != "" && !worst.Blocked() && (worst.Reason == "" || w.Blocked()) {
					worst = w
				}
			}
		}
		expected = expected || leaving && !current // its successor has yet to be created
	}
	worst.Expected = expected
	return worst
}

// Disrupted reports whether Kubernetes has taken away the slot's pod, and its successor is not live yet.
func (r RunningRevision) Disrupted(s Slot) bool {
	all := r.Processes(s, r.Cluster)
	return slices.ContainsFunc(all, func(i fleet.Instance) bool {
		replaces := func(o fleet.Instance) bool {
			return o.ID != i.ID && o.RestartGeneration == i.RestartGeneration && o.Restarts == i.Restarts
		}
		return i.Pod != "" && i.State != fleet.InstanceLive && i.State != fleet.InstanceDraining &&
			(i.ExitReason == fleet.ExitDisrupted || slices.ContainsFunc(all, replaces))
	})
}

// Lingers reports whether i is a pod that has been told to stop, and runs out its hold. Nothing needs to wait for it,
// as nothing waits for the terminating pods of a Deployment.
func (s *Snapshot) Lingers(i fleet.Instance) bool {
	t := s.Revision(i.Revision).Value.Template
	return i.Pod != "" && i.State == fleet.InstanceDraining && t.HasPort() && !t.Exclusive()
}
