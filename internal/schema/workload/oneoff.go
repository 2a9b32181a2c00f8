package workload

import (
	"maps"
	"path"
	"slices"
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
	t.SmokeTest, t.SmokeTestTimeout = nil, 0
	t.Protocol, t.MTLS, t.ServicePort, t.Container.Port, t.SessionAffinity = "", false, 0, 0, false
	t.FurtherPorts, t.AllPorts, t.AllPortsCallers = nil, false, nil
	if _, own := t.Env["PORT"]; own { // only a service without a main port can set it
		t.Env = maps.Clone(t.Env)
		delete(t.Env, "PORT")
	}
	t.Concurrency, t.RequestTimeout, t.Drain, t.ReadyTimeout, t.Group, t.Handover, t.Idempotent = 0, 0, 0, 0, "", "", false
	return t
}

// WithReadOnly returns a copy of t in which the mounts named by labels are read-only. The labels come from
// service.ReadOnlyMounts.
func (t Template) WithReadOnly(labels []string) Template {
	return t.MapSingleWriters(func(v VolumeMount, label string, _ bool) VolumeMount {
		v.ReadOnly = slices.Contains(labels, label)
		return v
	})
}

// MapSingleWriters returns a copy of t with the results of f in place of the mounts that allow one writer. label
// identifies the volume and the container. onlyProcess is set if the container is a database or a lasting sidecar.
func (t Template) MapSingleWriters(f func(v VolumeMount, label string, onlyProcess bool) VolumeMount) Template {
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
