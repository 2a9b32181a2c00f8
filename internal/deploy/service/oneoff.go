package service

import (
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// OneOff returns the template of a process that runs command once with t's program, environment, secrets
// and volumes. It has no port, probes, queue or release command. An empty command keeps that of t.
//
// An image keeps its entrypoint, and gets command as the arguments. If t replaces the entrypoint, so does command.
func (t Template) OneOff(command []string) Template {
	switch {
	case len(command) == 0:
	case t.IsContainer() && len(t.Command) == 0:
		t.Container.Args = command
	case t.Artifact != "" && path.Base(command[0]) == path.Base(t.Command[0]):
		t.Command = slices.Concat(t.Command[:1], command[1:])
	default:
		t.Command, t.Container.Args, t.Artifact = command, nil, ""
	}
	t.Kind, t.Queue, t.Probes, t.ReleaseCommand, t.ReleaseTimeout = JobWorkload, "", Probes{}, nil, 0
	t.Protocol, t.MTLS, t.ServicePort, t.Container.Port, t.SessionAffinity = "", false, 0, 0, false
	t.FurtherPorts, t.AllPorts, t.AllPortsCallers = nil, false, nil
	if _, own := t.Env["PORT"]; own { // only a service without a main port can set it
		t.Env = maps.Clone(t.Env)
		delete(t.Env, "PORT")
	}
	t.Concurrency, t.RequestTimeout, t.Drain, t.ReadyTimeout, t.Group, t.Handover, t.Idempotent = 0, 0, 0, 0, "", "", false
	return t
}

// OneOffAssignment returns the command that makes a host run command once with r's settings. readOnly is the result
// of [Template.ReadOnlyMounts]. The other mounts that may have a second process are marked as shared, which hosts
// honor only within the workload.
func (r Revision) OneOffAssignment(slot string, command, readOnly []string) Assignment {
	a := r.Assignment(slot, 0)
	a.Template = r.Template.mapSingleWriters(func(v VolumeMount, label string, onlyProcess bool) VolumeMount {
		v.ReadOnly = slices.Contains(readOnly, label)
		v.Shared = !v.ReadOnly && !onlyProcess
		return v
	}).OneOff(command)
	return a
}

// WithReadOnly returns a copy of t in which the mounts named by labels are read-only. The labels come from
// [Template.ReadOnlyMounts].
func (t Template) WithReadOnly(labels []string) Template {
	return t.mapSingleWriters(func(v VolumeMount, label string, _ bool) VolumeMount {
		v.ReadOnly = slices.Contains(labels, label)
		return v
	})
}

// ReadOnlyMounts describes the mounts that a one-off instance of t on host must not write, given the revisions of its
// workload that may have instances.
//
// It may write beside them, as a migration of SQLite must, because file locks work between the processes of one host.
// A database or a sidecar could instead start a second server on the same files.
func (t Template) ReadOnlyMounts(host string, revisions []Revision) (labels []string) {
	t.mapSingleWriters(func(v VolumeMount, label string, onlyProcess bool) VolumeMount {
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

// ReadOnlyText explains a result of [Template.ReadOnlyMounts].
func ReadOnlyText(labels []string) string {
	return "volume " + strings.Join(labels, ", ") + " read-only, because a second writer could corrupt the files of a database, " +
		"a sidecar or another host"
}

// mapSingleWriters returns a copy of t with the results of f in place of the mounts that allow one writer. label
// identifies the volume and the container. onlyProcess is set if the container is a database or a lasting sidecar.
func (t Template) mapSingleWriters(f func(v VolumeMount, label string, onlyProcess bool) VolumeMount) Template {
	database := t.IsDatabase()
	apply := func(mounts []VolumeMount, suffix string, onlyProcess bool) []VolumeMount {
		mounts = slices.Clone(mounts)
		for i, v := range mounts {
			if v.SingleWriter() {
				mounts[i] = f(v, v.Name+suffix, onlyProcess)
			}
		}
		return mounts
	}
	t.Volumes, t.Sidecars = apply(t.Volumes, "", database), slices.Clone(t.Sidecars)
	for i, s := range t.Sidecars {
		t.Sidecars[i].Volumes = apply(s.Volumes, " (in "+s.Name+")", database || !s.Init)
	}
	return t
}

// IsCommandOf reports whether w belongs to a one-off instance of the workload that lets its instances on the same
// host write too. A job's task with a shared mount looks the same, but hosts can tell them apart.
func IsCommandOf(workload string, w fleet.VolumeWriter) bool {
	return w.Service == workload && w.Task && w.Shared
}

// commandHost returns the host on which a one-off instance of r's workload writes to network storage that r must
// not write from elsewhere, or "".
func (r Revision) commandHost(cs *ClusterState) string {
	if !r.Template.WritesNetworkVolume() {
		return ""
	}
	writes := func(w fleet.VolumeWriter) bool {
		return IsCommandOf(r.Service, w) && slices.Contains(r.Template.VolumeNames(), w.Volume)
	}
	for name, h := range cs.Hosts {
		if !h.Left && !cs.IsRetired(name) && slices.ContainsFunc(h.VolumeWriters, writes) {
			return name
		}
	}
	return ""
}
