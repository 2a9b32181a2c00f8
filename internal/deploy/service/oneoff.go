package service

import (
	"path"
	"slices"
)

// OneOff returns the template of a process that runs command once with t's program, environment, secrets
// and volumes. It has no port, probes, queue or release command. An empty command keeps that of t.
//
// An image keeps its entrypoint, and gets command as the arguments. If t replaces the entrypoint, so does command.
//
// besideWriter means that an instance of the workload may be running. The volumes that allow one writer are
// then mounted read-only, and their names are returned.
func (t Template) OneOff(command []string, besideWriter bool) (oneOff Template, readOnly []string) {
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
	t.Concurrency, t.RequestTimeout, t.Drain, t.ReadyTimeout, t.Group, t.Handover, t.Idempotent = 0, 0, 0, 0, "", "", false
	protect := func(mounts []VolumeMount) []VolumeMount {
		mounts = slices.Clone(mounts)
		for i, v := range mounts {
			if besideWriter && v.SingleWriter() {
				mounts[i].ReadOnly, readOnly = true, append(readOnly, v.Name)
			}
		}
		return mounts
	}
	t.Volumes, t.Sidecars = protect(t.Volumes), slices.Clone(t.Sidecars)
	for i, s := range t.Sidecars {
		t.Sidecars[i].Volumes = protect(s.Volumes)
	}
	slices.Sort(readOnly)
	return t, slices.Compact(readOnly)
}
