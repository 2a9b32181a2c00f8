// Package workloadpb converts revision templates to and from protobuf messages.
package workloadpb

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// TemplateProto converts a template to its protobuf form.
func TemplateProto(t service.Template) *pb.Template {
	c, r, md := t.Container, t.Resources, t.Metadata
	var volumes []*pb.VolumeMount
	for _, v := range c.Volumes {
		volumes = append(volumes, &pb.VolumeMount{Name: v.Name, Path: v.Path, SubPath: v.SubPath, ReadOnly: v.ReadOnly, Shared: v.Shared})
	}
	p := &pb.Template{
		Kind: string(t.Kind), Queue: t.Queue,
		Command: t.Command, Artifact: t.Artifact, Source: t.Source, Env: t.Env, Dir: t.Dir,
		User: t.User, Protocol: string(t.Protocol), Concurrency: wire.ClampInt32(t.Concurrency),
		RequestTimeout: wire.DurationProto(t.RequestTimeout), Drain: wire.DurationProto(t.Drain),
		ReadyTimeout: wire.DurationProto(t.ReadyTimeout), GracePeriod: wire.DurationProto(t.GracePeriod),
		Group: t.Group, Handover: t.Handover, Idempotent: t.Idempotent, Mtls: t.MTLS, ServicePort: wire.ClampInt32(t.ServicePort),
		SessionAffinity: t.SessionAffinity,
		Metadata:        omitEmpty(&pb.RevisionMetadata{Name: md.Name, Labels: md.Labels, Annotations: md.Annotations}),
		Container: omitEmpty(&pb.Container{
			Image: c.Image, Digest: c.Digest, PullSecret: c.PullSecret, Args: c.Args, Port: wire.ClampInt32(c.Port),
			EmptyDirs: c.EmptyDirs, ReadOnlyRoot: c.ReadOnlyRoot, RunAsNonRoot: c.RunAsNonRoot,
			DropCapabilities: c.DropCapabilities, ReadOnlyDirs: c.ReadOnlyDirs, Volumes: volumes,
		}),
		Resources: omitEmpty(&pb.Resources{
			MemoryBytes: r.MemoryBytes, MemoryRequestBytes: r.MemoryRequestBytes,
			MilliCpu: r.MilliCPU, MaxProcesses: r.MaxProcesses,
		}),
		StartupProbe:   wire.ProbeProto(t.Probes.Startup),
		ReadinessProbe: wire.ProbeProto(t.Probes.Readiness),
		LivenessProbe:  wire.ProbeProto(t.Probes.Liveness),
	}
	for _, s := range t.Secrets {
		p.Secrets = append(p.Secrets, &pb.SecretRef{
			Name: s.Name, Key: s.Key, AllKeys: s.AllKeys, Env: s.Env, Path: s.Path, Optional: s.Optional,
			Version: wire.ClampInt32(s.Version), ResolvedVersion: wire.ClampInt32(s.ResolvedVersion),
		})
	}
	return p
}

// omitEmpty returns m, or nil if none of its fields is set.
func omitEmpty[M proto.Message](m M) (result M) {
	if proto.Size(m) > 0 {
		result = m
	}
	return result
}

// TemplateFromProto converts a template from its protobuf form. A nil message yields the zero value.
func TemplateFromProto(p *pb.Template) service.Template {
	c, r, md := p.GetContainer(), p.GetResources(), p.GetMetadata()
	t := service.Template{
		Kind: service.WorkloadKind(p.GetKind()), Queue: p.GetQueue(),
		Command: p.GetCommand(), Artifact: p.GetArtifact(), Source: p.GetSource(), Env: p.GetEnv(), Dir: p.GetDir(),
		User: p.GetUser(), Protocol: view.Protocol(p.GetProtocol()), Concurrency: int(p.GetConcurrency()),
		RequestTimeout: p.GetRequestTimeout().AsDuration(), Drain: p.GetDrain().AsDuration(),
		ReadyTimeout: p.GetReadyTimeout().AsDuration(), GracePeriod: p.GetGracePeriod().AsDuration(),
		Group: p.GetGroup(), Handover: p.GetHandover(), Idempotent: p.GetIdempotent(), MTLS: p.GetMtls(), ServicePort: int(p.GetServicePort()),
		SessionAffinity: p.GetSessionAffinity(),
		Metadata:        service.Metadata{Name: md.GetName(), Labels: md.GetLabels(), Annotations: md.GetAnnotations()},
		Container: service.Container{
			Image: c.GetImage(), Digest: c.GetDigest(), PullSecret: c.GetPullSecret(), Args: c.GetArgs(),
			Port: int(c.GetPort()), EmptyDirs: c.GetEmptyDirs(), ReadOnlyRoot: c.GetReadOnlyRoot(),
			RunAsNonRoot: c.GetRunAsNonRoot(), DropCapabilities: c.GetDropCapabilities(),
			ReadOnlyDirs: c.GetReadOnlyDirs(),
		},
		Resources: service.Resources{
			MemoryBytes: r.GetMemoryBytes(), MemoryRequestBytes: r.GetMemoryRequestBytes(),
			MilliCPU: r.GetMilliCpu(), MaxProcesses: r.GetMaxProcesses(),
		},
		Probes: service.Probes{
			Startup:   wire.ProbeFromProto(p.GetStartupProbe()),
			Readiness: wire.ProbeFromProto(p.GetReadinessProbe()),
			Liveness:  wire.ProbeFromProto(p.GetLivenessProbe()),
		},
	}
	for _, s := range p.GetSecrets() {
		t.Secrets = append(t.Secrets, service.SecretRef{
			Name: s.GetName(), Key: s.GetKey(), AllKeys: s.GetAllKeys(), Env: s.GetEnv(), Path: s.GetPath(),
			Optional: s.GetOptional(), Version: int(s.GetVersion()), ResolvedVersion: int(s.GetResolvedVersion()),
		})
	}
	for _, v := range c.GetVolumes() {
		t.Container.Volumes = append(t.Container.Volumes, service.VolumeMount{
			Name: v.GetName(), Path: v.GetPath(), SubPath: v.GetSubPath(), ReadOnly: v.GetReadOnly(), Shared: v.GetShared(),
		})
	}
	return t
}

// AutoscalingProto converts autoscaling settings to their protobuf form. It returns nil for a fixed count.
func AutoscalingProto(a service.Autoscaling) *pb.Autoscaling {
	return omitEmpty(&pb.Autoscaling{
		MinInstances: wire.ClampInt32(a.Min), MaxInstances: wire.ClampInt32(a.Max),
		TargetConcurrency: wire.ClampInt32(a.TargetConcurrency), TargetBacklog: wire.ClampInt32(a.TargetBacklog),
		IdleTimeout: wire.DurationProto(a.IdleTimeout),
	})
}

// AutoscalingFromProto converts autoscaling settings from their protobuf form. A nil message yields
// the zero value.
func AutoscalingFromProto(p *pb.Autoscaling) service.Autoscaling {
	return service.Autoscaling{
		Min: int(p.GetMinInstances()), Max: int(p.GetMaxInstances()),
		TargetConcurrency: int(p.GetTargetConcurrency()), TargetBacklog: int(p.GetTargetBacklog()),
		IdleTimeout: p.GetIdleTimeout().AsDuration(),
	}
}

// StrategyProto converts a rollout strategy to its protobuf form. It returns nil for the zero value.
func StrategyProto(s service.Strategy) *pb.RolloutStrategy {
	percents := func(list []int) (out []int32) {
		for _, p := range list {
			out = append(out, wire.ClampInt32(p))
		}
		return out
	}
	return omitEmpty(&pb.RolloutStrategy{
		Canary: percents(s.Canary), PauseAt: percents(s.PauseAt),
		StepDuration: wire.DurationProto(s.StepDuration), StepTimeout: wire.DurationProto(s.StepTimeout),
		MinRequests: wire.ClampInt32(s.MinRequests), OnInconclusive: string(s.OnInconclusive),
		SlowStart: s.SlowStart, MaxSurge: string(s.MaxSurge), AutoRollback: s.AutoRollback, Immediate: s.Immediate,
		RollbackOnLatency: s.RollbackOnLatency, WarmUp: wire.DurationProto(s.WarmUp),
	})
}

// StrategyFromProto converts a rollout strategy from its protobuf form. A nil message yields the zero
// value.
func StrategyFromProto(p *pb.RolloutStrategy) service.Strategy {
	if p == nil {
		return service.Strategy{}
	}
	percents := func(list []int32) (out []int) {
		for _, p := range list {
			out = append(out, int(p))
		}
		return out
	}
	return service.Strategy{
		Canary: percents(p.GetCanary()), PauseAt: percents(p.GetPauseAt()),
		StepDuration: p.GetStepDuration().AsDuration(), StepTimeout: p.GetStepTimeout().AsDuration(),
		MinRequests: int(p.GetMinRequests()), OnInconclusive: service.InconclusivePolicy(p.GetOnInconclusive()),
		SlowStart: p.GetSlowStart(), MaxSurge: service.Surge(p.GetMaxSurge()), AutoRollback: p.AutoRollback,
		Immediate: p.GetImmediate(), RollbackOnLatency: p.RollbackOnLatency, WarmUp: p.GetWarmUp().AsDuration(),
	}
}
