package kube

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file interprets the status of a pod.

// Status is what the host needs to know about a pod.
type Status struct {
	Name       string // NAMESPACE/NAME
	Node, Zone string // empty if unknown
	// IP is set once the main container has started, and has passed any startup probe of the kubelet.
	IP netip.Addr
	// NodeIP is set with IP.
	NodeIP netip.Addr
	// Started is when that happened.
	Started time.Time
	// Wait and Detail explain why that has not happened yet.
	Wait   fleet.WaitReason
	Detail string
	// ContainersReady is true if the kubelet's readiness probes pass.
	ContainersReady bool
	// NodeNotReady is true if Kubernetes has lost contact with the pod's node. The pod may still be serving.
	NodeNotReady bool
	// WasReady is true if the pod shows that [Pod.SetReady] was called with true at some time.
	WasReady bool
	// Disruption says why the pod must be replaced, through no fault of its own. Once set, it does not change.
	Disruption string
	// Deleted is true if the pod has been deleted, by anyone, and Exited if its main container has ended.
	Deleted, Exited bool
}

func condition(pod *corev1.Pod, kind corev1.PodConditionType) corev1.PodCondition {
	for _, c := range pod.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return corev1.PodCondition{}
}

func containerStatuses(pod *corev1.Pod) []corev1.ContainerStatus {
	return slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses)
}

func mainStatus(pod *corev1.Pod) corev1.ContainerStatus {
	for _, c := range pod.Status.ContainerStatuses {
		if c.Name == pod.Annotations[annotationMain] {
			return c
		}
	}
	return corev1.ContainerStatus{}
}

func isFinished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

func withMessage(reason, message string) string {
	return strings.TrimSuffix(reason+": "+strings.TrimSpace(message), ": ")
}

// waitingFor returns why a pod's main container has not started.
func waitingFor(pod *corev1.Pod) (fleet.WaitReason, string) {
	if c := condition(pod, corev1.PodScheduled); c.Status == corev1.ConditionFalse {
		return fleet.WaitUnschedulable, withMessage(c.Reason, c.Message)
	}
	for _, c := range slices.Backward(containerStatuses(pod)) {
		switch w := cmp.Or(c.State.Waiting, &corev1.ContainerStateWaiting{}); {
		case strings.Contains(w.Reason, "Image"), w.Reason == "RegistryUnavailable", w.Reason == "SignatureValidationFailed":
			return fleet.WaitImagePull, withMessage(w.Reason, w.Message)
		case strings.HasSuffix(w.Reason, "Error"):
			return fleet.WaitContainerConfig, withMessage(w.Reason, w.Message)
		}
	}
	for _, c := range containerStatuses(pod) {
		if c.State.Running != nil { // the rest is up to the workload
			return "", "waiting for container " + startingContainer(pod) + " to finish, or to pass its startup probe"
		}
	}
	return fleet.WaitStarting, "waiting for Kubernetes to start the pod"
}

// startingContainer returns the last container that has been started.
func startingContainer(pod *corev1.Pod) (name string) {
	for _, c := range append(slices.Clone(pod.Status.InitContainerStatuses), mainStatus(pod)) {
		if c.State.Running != nil {
			name = c.Name
		}
	}
	return name
}

// disruption returns why Kubernetes is stopping a pod or has lost it, or "". It ignores a deletion that came after
// the main container had ended.
func disruption(pod *corev1.Pod) string {
	target, ended := condition(pod, corev1.DisruptionTarget), mainStatus(pod).State.Terminated
	lost := slices.ContainsFunc(containerStatuses(pod), func(c corev1.ContainerStatus) bool {
		t := cmp.Or(c.State.Terminated, &corev1.ContainerStateTerminated{})
		return t.Reason == "Unknown" || t.Reason == "ContainerStatusUnknown"
	})
	endedBefore := func(t time.Time) bool { return ended != nil && !lost && ended.FinishedAt.Time.Before(t) }
	switch {
	case target.Status == corev1.ConditionTrue && (target.Reason == corev1.PodReasonTerminationByKubelet || !endedBefore(target.LastTransitionTime.Time)):
		return withMessage(target.Reason, target.Message)
	case pod.DeletionTimestamp != nil && !endedBefore(deletedAt(pod)):
		return "the pod was deleted"
	case pod.Status.Reason == "Evicted": // for exceeding its own limits, since it has no condition
		return ""
	case pod.Status.Phase == corev1.PodFailed && pod.Status.Reason != "":
		return withMessage(pod.Status.Reason, pod.Status.Message)
	case lost && (ended == nil || strings.HasSuffix(ended.Reason, "Unknown")) && !initFailed(pod):
		return "node " + pod.Spec.NodeName + " has lost the pod's containers"
	}
	return ""
}

func initFailed(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Status.InitContainerStatuses, func(c corev1.ContainerStatus) bool {
		t := c.State.Terminated
		return t != nil && t.ExitCode != 0 && !strings.HasSuffix(t.Reason, "Unknown")
	})
}

func deletedAt(pod *corev1.Pod) time.Time {
	return pod.DeletionTimestamp.Add(-time.Duration(*cmp.Or(pod.DeletionGracePeriodSeconds, new(int64))) * time.Second)
}

// exitOf returns how the pod's main container ended, or which other one failed. It returns nil if neither happened.
// stopping means that sidecars are expected to exit.
func exitOf(pod *corev1.Pod, stopping bool) *driver.Exit {
	main := mainStatus(pod).State.Terminated
	if main != nil && !strings.HasSuffix(main.Reason, "Unknown") {
		return containerExit(pod, "", main)
	}
	if exit := sidecarExit(pod); exit != nil && !stopping {
		return exit
	}
	if isFinished(pod) || main != nil {
		return &driver.Exit{Unknown: true, Detail: withMessage(cmp.Or(pod.Status.Reason, "the pod has ended"), pod.Status.Message)}
	}
	return nil
}

func sidecarExit(pod *corev1.Pod) *driver.Exit {
	isTask := len(pod.Spec.ReadinessGates) == 0 // its sidecars may finish early
	for _, c := range containerStatuses(pod) {
		t := cmp.Or(c.State.Terminated, c.LastTerminationState.Terminated)
		isInit := slices.ContainsFunc(pod.Spec.InitContainers, func(s corev1.Container) bool { return s.Name == c.Name && s.RestartPolicy == nil })
		if t == nil || c.Name == pod.Annotations[annotationMain] || t.ExitCode == 0 && (isInit || isTask) {
			continue
		}
		exit := containerExit(pod, c.Name, t)
		exit.Detail = fmt.Sprintf("container %s: %s", c.Name, cmp.Or(exit.Detail, exit.String()))
		exit.Code = cmp.Or(exit.Code, 1)
		return exit
	}
	return nil
}

func containerExit(pod *corev1.Pod, sidecar string, t *corev1.ContainerStateTerminated) *driver.Exit {
	exit := &driver.Exit{Code: int(t.ExitCode), Container: sidecar, OutOfMemory: t.Reason == "OOMKilled"}
	switch {
	case exit.OutOfMemory:
		exit.Detail = "OOMKilled: out of memory"
		for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
			if limit := c.Resources.Limits.Memory().Value(); limit > 0 && c.Name == cmp.Or(sidecar, pod.Annotations[annotationMain]) {
				exit.Detail += fmt.Sprintf(" (limit %s; raise it with --memory, or in the manifest)", workload.FormatMemory(limit))
			}
		}
	case t.Reason != "Error" && t.Reason != "Completed" && t.Reason != "":
		exit.Detail = withMessage(t.Reason, t.Message)
	}
	return exit
}
