package workload

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// WorkloadKind distinguishes services, worker pools and jobs, which share one namespace.
type WorkloadKind string

// The kinds of workload.
const (
	ServiceWorkload WorkloadKind = ""     // instances listen on a port and receive requests
	PoolWorkload    WorkloadKind = "pool" // instances run until they are stopped, and have no port
	JobWorkload     WorkloadKind = "job"  // tasks run to completion, and have no port
)

// Noun returns "service", "pool" or "job".
func (k WorkloadKind) Noun() string { return cmp.Or(string(k), "service") }

// Command returns the CLI command that applies verb to this kind, such as "fairlead job deploy".
func (k WorkloadKind) Command(verb string) string {
	switch {
	case verb == "deploy" && k == PoolWorkload:
		return "fairlead deploy --pool"
	case verb == "deploy" && k == JobWorkload:
		return "fairlead job deploy"
	}
	return "fairlead " + verb
}

// HasPort reports whether instances listen on a port and receive requests.
func (t Template) HasPort() bool { return t.Kind == ServiceWorkload }

// checkKind rejects the settings that do not apply to the template's kind.
func (t Template) checkKind() error {
	switch {
	case t.Kind != ServiceWorkload && t.Kind != PoolWorkload && t.Kind != JobWorkload:
		return naming.Invalidf("use pool or job, or omit the kind for a service", "unknown workload kind %q", t.Kind)
	case t.Queue != "" && t.Kind != PoolWorkload:
		return naming.Invalidf("deploy a worker pool with `fairlead deploy --pool`", "a %s cannot lease from queue %q", t.Kind.Noun(), t.Queue)
	case t.Queue != "" && !naming.IsDNSLabel(t.Queue):
		return naming.Invalidf("use lower-case letters, digits and single dashes, e.g. mail", "invalid queue name %q", t.Queue)
	case t.Kind == JobWorkload && (t.Handover != "" || t.ReadyTimeout != 0):
		return naming.Invalidf("remove the setting; to run one task at a time, set the parallelism",
			"a job has no rollout, so it cannot have a handover or a ready timeout")
	case t.HasPort():
		return nil
	}
	for _, s := range []struct {
		name string
		set  bool
	}{
		{"a protocol", t.Protocol != ""},
		{"mTLS", t.MTLS},
		{"a service port", t.ServicePort != 0},
		{"further ports", len(t.FurtherPorts) > 0 || t.AllPorts},
		{"a container port", t.Container.Port != 0},
		{"a concurrency limit", t.Concurrency != 0},
		{"a request timeout", t.RequestTimeout != 0},
		{"a drain time", t.Drain != 0},
		{"a request group", t.Group != ""},
		{"idempotent requests", t.Idempotent},
		{"session affinity", t.SessionAffinity},
	} {
		if s.set {
			return naming.Invalidf("remove the setting", "a %s has no port, so it cannot have %s", t.Kind, s.name)
		}
	}
	for _, p := range []fleet.Probe{t.Probes.Startup, t.Probes.Readiness, t.Probes.Liveness} {
		switch {
		case p.Type == "":
		case t.Kind == JobWorkload:
			return naming.Invalidf("remove the probe; a task's exit status is its result", "a job cannot have probes")
		case p.Type != fleet.ProbeExec:
			return naming.Invalidf("use an exec probe", "a pool has no port, so it cannot have a probe of type %s", p.Type)
		}
	}
	return nil
}
