package service

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// OneOffAssignment returns the command that makes a host run command once with r's settings. readOnly is the result
// of [ReadOnlyMounts]. The other mounts that may have a second process are marked as shared, which hosts
// honor only within the workload.
func (r Revision) OneOffAssignment(slot string, command, readOnly []string) workload.Assignment {
	a := r.Assignment(slot, 0)
	a.Template = r.Template.MapSingleWriters(func(v workload.VolumeMount, label string, onlyProcess bool) workload.VolumeMount {
		v.ReadOnly = slices.Contains(readOnly, label)
		v.Shared = !v.ReadOnly && !onlyProcess
		return v
	}).OneOff(command)
	return a
}

// ReadOnlyMounts describes the mounts that a one-off instance of t on host must not write, given the revisions of its
// workload that may have instances.
//
// It may write beside them, as a migration of SQLite must, because file locks work between the processes of one host.
// A database or a sidecar could instead start a second server on the same files.
func ReadOnlyMounts(t workload.Template, host string, revisions []Revision) (labels []string) {
	t.MapSingleWriters(func(v workload.VolumeMount, label string, onlyProcess bool) workload.VolumeMount {
		for _, r := range revisions {
			excludes := func(s Slot) bool { return onlyProcess || r.Template.IsDatabase() || s.Host != host }
			if slices.ContainsFunc(r.Template.AllVolumes(), v.ConflictsWith) && slices.ContainsFunc(slices.Concat(r.Slots, r.Leaving), excludes) {
				labels = append(labels, label)
			}
		}
		return v
	})
	slices.Sort(labels)
	return slices.Compact(labels)
}

// ReadOnlyText explains a result of [ReadOnlyMounts].
func ReadOnlyText(labels []string) string {
	return "volume " + strings.Join(labels, ", ") + " read-only, because a second writer could corrupt the files of a database, " +
		"a sidecar or another host"
}

// IsCommandOf reports whether w belongs to a one-off instance of the workload that lets its instances on the same
// host write too. A job's task with a shared mount looks the same, but hosts can tell them apart.
func IsCommandOf(workload string, w fleet.VolumeWriter) bool {
	return w.Service == workload && w.Task && w.Shared
}
