package health

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// LimitWarnings returns warnings for the first hosts that run r without enforcing its resource limits.
func LimitWarnings(r service.Revision, cs *service.ClusterState) (out alert.List) {
	if !r.Template.Limited() {
		return nil
	}
	warned := map[string]bool{}
	for _, s := range r.Slots {
		if cause := cs.Hosts[s.Host].NoLimitsReason; cause != "" && !warned[s.Host] && len(warned) < service.MaxListedHosts {
			warned[s.Host] = true
			out.Add("LimitsNotEnforced", "The resource limits of {revision} are not enforced on host {host}: {cause}. "+
				"Run the host as root, or in a delegated cgroup v2 subtree.", r.Name, s.Host, cause)
		}
	}
	return out
}

// HostWarnings returns the problems that a connected host found when it started, or reports now.
func HostWarnings(h fleet.HostState) (out condition.Alerts) {
	if h.Connected && len(h.DeniedNamespaces) > 0 {
		out.Raise(condition.NamespaceDenied, "Runtime {host} is not allowed to read these namespaces: {namespaces}. It cannot start, stop or replace "+
			"pods there, and those that it knows of keep their traffic. Restore its Role and RoleBinding there.", h.Name, h.DeniedNamespaces)
	}
	return append(out, problemAlerts(h)...)
}

// problemAlerts returns an alert for each known problem that a connected host reports.
func problemAlerts(h fleet.HostState) (out condition.Alerts) {
	if !h.Connected {
		return nil
	}
	for _, p := range h.Problems {
		switch p.Reason {
		case fleet.ProblemLogsNotMaintained:
			out.Raise(condition.LogsNotMaintained, "Host {host} cannot compress or delete the logs of instances: {cause}. They may be lost, or exceed "+
				"their share of the disk. Check the disk, and the permissions of its state directory.", h.Name, p.Cause)
		case fleet.ProblemLogsNotConverted:
			out.Raise(condition.LogsNotConverted, "Host {host} cannot convert the logs of an earlier release: {cause}. It keeps trying. "+
				"Free or repair its disk.", h.Name, p.Cause)
		case fleet.ProblemLogsNotExported:
			out.Raise(condition.LogsNotExported, "Host {host} cannot export logs: {cause}. Lines stay on its disk until they expire, and rejected ones "+
				"are not sent again. Check the collector, and the host's --otlp-logs-endpoint.", h.Name, p.Cause)
		case fleet.ProblemDiskFilling:
			out.Raise(condition.DiskFilling, "The disk of host {host} is {cause}. Once it is full, instances can neither write nor start there. "+
				"Find what grows, and free space.", h.Name, p.Cause)
		case fleet.ProblemVolumeNearlyFull:
			out.Raise(condition.VolumeNearlyFull, "Volume {volume} on host {host} takes {cause}, beyond which writes fail. "+
				"Delete files, or run `fairlead volume limit {volume} SIZE`.", p.Volume, h.Name, p.Cause)
		}
	}
	return out
}
