package service

import "github.com/fairlead-platform/fairlead/internal/model/workload"

// EffectQueueUntil names the saga effect that records that an exclusive handover is queueing
// requests. Its value is the deadline for the old instances to stop, in RFC 3339 format.
const EffectQueueUntil = "queue until"

// Process is an instance labeled with its revision.
type Process struct {
	workload.Instance
	// RevisionLabel is the revision's name, with a suffix if the name has since been reused.
	RevisionLabel string
}

// OtherProcesses returns the processes that may be running and do not belong to the named revision.
// Processes on retired hosts are assumed to have exited.
func (s *Snapshot) OtherProcesses(name string, w *World) []Process {
	var out []Process
	for _, i := range w.ByService[s.Service] {
		if w.IsRetired(i.Host) || i.State == workload.InstanceExited {
			continue
		}
		label := i.Revision
		if r := s.Revision(label); r.Exists() && !r.Value.Owns(i) {
			label += " (an older revision with the same name)" // will be stopped as a stray
		}
		if label != name {
			out = append(out, Process{i, label})
		}
	}
	return out
}
