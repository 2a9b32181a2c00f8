package volume

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// RetiredHint tells the user what to do about a volume whose host was retired.
const RetiredHint = "declare a volume with a new name, holding the restored data or empty to start afresh, and mount that"

// ErrHostsReconnecting is the error of a check that must wait until hosts have had time to connect.
var ErrHostsReconnecting = errors.New("hosts are still reconnecting")

// CheckKnown returns an error if v's data is missing. It also does if v needs a single writer or would be
// created, and a host that has not reported may write to the volume or have its data.
func CheckKnown(cs *service.ClusterState, v workload.VolumeMount) error {
	if !v.OnNetwork() && HostOf(cs, v.Name) != "" {
		if stored := cs.Volume(v.Name); cs.LostPeriod.EndedAfter(stored.Created) && stored.Surveyed != cs.LostPeriod.To && !v.ReadOnly {
			if err := cs.CheckReconciled(); err != nil { // another host may have newer data
				return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
			}
		}
		return checkDataPresent(cs, v.Name) // the host that has the data admits one writer
	}
	if !v.SingleWriter() && !IsNew(cs, v.Name) {
		return nil
	}
	if err := cs.CheckReconciled(); err != nil {
		return fmt.Errorf("cannot use volume %s yet: %w", v.Name, err)
	}
	if host := cs.DoubtfulVolumes()[v.Name]; host != "" {
		return fmt.Errorf("volume %s may have been written on the retired host %s after the restored backup: %s", v.Name, host, RetiredHint)
	}
	return nil
}

// CheckWriters returns an error if an instance of the named workload with the template t could give a volume a second
// writer, or miss its data. It relies on hosts' reports, because a restored store does not know every writer. It disregards
// the writers for which isOwn is true. Another writer is a [saga.Failure] with [service.FailureVolumeInUse].
func CheckWriters(cs *service.ClusterState, workloadName string, t workload.Template, isOwn func(host string, w fleet.VolumeWriter) bool) error {
	for _, v := range t.AllVolumes() {
		if err := CheckKnown(cs, v); err != nil {
			return err
		}
		rivals := map[string]fleet.VolumeWriter{} // by host
		for name, h := range cs.Hosts {
			for _, w := range slices.Backward(h.VolumeWriters) {
				if mayWrite(cs, name, w, v) && !isOwn(name, w) {
					rivals[name] = w
				}
			}
		}
		if len(rivals) > 0 {
			host := slices.Min(slices.Collect(maps.Keys(rivals)))
			return inUseError(cs, workloadName, host, rivals[host])
		}
	}
	return nil
}

// mayWrite reports whether a writer that a host has reported can still conflict with the mount v.
func mayWrite(cs *service.ClusterState, host string, w fleet.VolumeWriter, v workload.VolumeMount) bool {
	// A host that has shut down resumes only the slots that the store cannot judge.
	gone := cs.IsRetired(host) || cs.Hosts[host].Left && !cs.LostPeriod.Created(w.RevisionUID)
	return !gone && v.ConflictsWith(workload.VolumeMount{Name: w.Volume, SubPath: w.SubPath, Shared: w.Shared})
}

// inUseError names the writer only if it belongs to the refused workload. The text is stored with that workload, whose
// readers may not be allowed to know of others.
func inUseError(cs *service.ClusterState, refused, host string, w fleet.VolumeWriter) error {
	writer, advice := "another workload", "delete one of the two; `fairlead status` lists the workloads that a restore has orphaned"
	if w.Service == refused {
		writer, advice = w.Revision, fmt.Sprintf("run `fairlead delete %s` to stop it", w.Service)
	}
	if !cs.Hosts[host].Connected {
		advice = fmt.Sprintf("reconnect the host, or shut it down and run `fairlead cluster hosts retire %s`", host)
	} else if w.Task {
		advice = "wait for its task or command to finish"
	}
	return &saga.Failure{
		Code:   service.FailureVolumeInUse,
		Reason: fmt.Sprintf("cannot write to volume %s: %s on host %s writes to it; %s", w.Volume, writer, host, advice),
	}
}

// CheckWritersOf is [CheckWriters] for an instance of the service that is to start on host
// now. If host is "", the exclusive handover is still to come, and will stop the service's other writers.
func CheckWritersOf(s *service.Snapshot, t workload.Template, host string, cs *service.ClusterState) error {
	return CheckWriters(cs, s.Service, t, func(writerHost string, w fleet.VolumeWriter) bool {
		writer := s.Revision(w.Revision).Value
		recorded := writer.UID == w.RevisionUID
		isReleaseCommand := w.Task && recorded && writer.Release.Slot.Host == writerHost
		sharesHost := host == "" || host == writerHost
		switch {
		case service.IsCommandOf(s.Service, w) && !t.IsDatabase():
			return sharesHost // placement keeps the instance on that host
		case isReleaseCommand: // deploys wait for it
			return host == "" || sharesHost && !writer.Release.MayRun()
		case w.Task, w.Service != s.Service:
			return false
		}
		return recorded || t.Exclusive() && sharesHost
	})
}
