package service

import (
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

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
