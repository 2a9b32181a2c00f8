// Package workloadpb converts revision templates to and from protobuf messages.
package workloadpb

import (
	"io/fs"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// TemplateProto converts a template to its protobuf form.
func TemplateProto(t service.Template) *pb.Template {
	md := t.Metadata
	return &pb.Template{
		Kind: string(t.Kind), Queue: t.Queue, Application: t.Application, ServiceAliases: t.ServiceAliases,
		Command: t.Command, Artifact: t.Artifact, Source: t.Source, SourceParts: t.SourceParts, Env: t.Env, Dir: t.Dir,
		User: t.User, Protocol: string(t.Protocol), Concurrency: wire.ClampInt32(t.Concurrency),
		RequestTimeout: wire.DurationProto(t.RequestTimeout), Drain: wire.DurationProto(t.Drain),
		ReadyTimeout: wire.DurationProto(t.ReadyTimeout), GracePeriod: wire.DurationProto(t.GracePeriod),
		Group: t.Group, Handover: t.Handover, Idempotent: t.Idempotent, Mtls: t.MTLS, ServicePort: wire.ClampInt32(t.ServicePort),
		FurtherPorts: t.FurtherPorts, AllPorts: t.AllPorts, AllPortsCallers: t.AllPortsCallers,
		SessionAffinity: t.SessionAffinity, HostSelector: t.HostSelector, Runtime: t.Runtime, Kubernetes: kubernetesProto(t.Kubernetes),
		ReleaseCommand: t.ReleaseCommand, ReleaseTimeout: wire.DurationProto(t.ReleaseTimeout),
		Metadata:       omitEmpty(&pb.RevisionMetadata{Name: md.Name, Labels: md.Labels, Annotations: md.Annotations}),
		Container:      containerProto(t.Container),
		Resources:      ResourcesProto(t.Resources),
		StartupProbe:   wire.ProbeProto(t.Probes.Startup),
		ReadinessProbe: wire.ProbeProto(t.Probes.Readiness),
		LivenessProbe:  wire.ProbeProto(t.Probes.Liveness),
		Secrets:        wire.MapSlice(t.Secrets, secretProto),
		Volumes:        wire.MapSlice(t.Volumes, VolumeMountProto),
		Sidecars:       wire.MapSlice(t.Sidecars, sidecarProto),
		HostAccess:     t.HostAccess,
	}
}

func sidecarProto(s service.Sidecar) *pb.Sidecar {
	return &pb.Sidecar{
		Name: s.Name, Init: s.Init, AfterMain: s.AfterMain, Command: s.Command, Env: s.Env, Dir: s.Dir, User: s.User,
		Container: containerProto(s.Container), Resources: ResourcesProto(s.Resources),
		StartupProbe: wire.ProbeProto(s.Startup), LivenessProbe: wire.ProbeProto(s.Liveness),
		Secrets: wire.MapSlice(s.Secrets, secretProto), Volumes: wire.MapSlice(s.Volumes, VolumeMountProto),
	}
}

func containerProto(c service.Container) *pb.Container {
	return omitEmpty(&pb.Container{
		Image: c.Image, Digest: c.Digest, Blobs: c.Blobs, PullSecret: c.PullSecret, Args: c.Args, Port: wire.ClampInt32(c.Port),
		EmptyDirs: c.EmptyDirs, EmptyDirNames: c.EmptyDirNames, ReadOnlyRoot: c.ReadOnlyRoot, RunAsNonRoot: c.RunAsNonRoot,
		DropCapabilities: c.DropCapabilities, ReadOnlyDirs: c.ReadOnlyDirs, ShmBytes: c.ShmBytes,
		ImageUser: c.ImageUser, ExposedPort: wire.ClampInt32(c.ExposedPort),
		Tmpfs: tmpfsProto(c.Tmpfs), IgnoredVolumes: c.IgnoredVolumes, Hostname: c.Hostname, StopSignal: c.StopSignal,
	})
}

// ResourcesProto converts an instance's limits to their protobuf form. It returns nil if there are none.
func ResourcesProto(r service.Resources) *pb.Resources {
	return omitEmpty(&pb.Resources{
		MemoryBytes: r.MemoryBytes, MemoryRequestBytes: r.MemoryRequestBytes,
		MilliCpu: r.MilliCPU, MilliCpuRequest: r.MilliCPURequest, MaxProcesses: r.MaxProcesses,
	})
}

func secretProto(s service.SecretRef) *pb.SecretRef {
	return &pb.SecretRef{
		Name: s.Name, Key: s.Key, AllKeys: s.AllKeys, Env: s.Env, Path: s.Path, Optional: s.Optional,
		Version: wire.ClampInt32(s.Version), ResolvedVersion: wire.ClampInt32(s.ResolvedVersion),
		Owner: s.Owner, Mode: uint32(s.Mode),
	}
}

// VolumeMountProto converts a mount to its protobuf form.
func VolumeMountProto(v service.VolumeMount) *pb.VolumeMount {
	return &pb.VolumeMount{Name: v.Name, Path: v.Path, SubPath: v.SubPath, ReadOnly: v.ReadOnly, Shared: v.Shared, NoCopy: v.NoCopy, BackupCommand: v.BackupCommand}
}

func tmpfsProto(options map[string]string) (list []*pb.Tmpfs) {
	for _, dir := range slices.Sorted(maps.Keys(options)) {
		list = append(list, &pb.Tmpfs{Path: dir, Options: options[dir]})
	}
	return list
}

func tmpfsFromProto(list []*pb.Tmpfs) map[string]string {
	if len(list) == 0 {
		return nil
	}
	options := map[string]string{}
	for _, t := range list {
		options[t.GetPath()] = t.GetOptions()
	}
	return options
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
	md := p.GetMetadata()
	return service.Template{
		Kind: service.WorkloadKind(p.GetKind()), Queue: p.GetQueue(), Application: p.GetApplication(), ServiceAliases: p.GetServiceAliases(),
		Command: p.GetCommand(), Artifact: p.GetArtifact(), Source: p.GetSource(), SourceParts: p.GetSourceParts(), Env: p.GetEnv(), Dir: p.GetDir(),
		User: p.GetUser(), Protocol: view.Protocol(p.GetProtocol()), Concurrency: int(p.GetConcurrency()),
		RequestTimeout: p.GetRequestTimeout().AsDuration(), Drain: p.GetDrain().AsDuration(),
		ReadyTimeout: p.GetReadyTimeout().AsDuration(), GracePeriod: p.GetGracePeriod().AsDuration(),
		Group: p.GetGroup(), Handover: p.GetHandover(), Idempotent: p.GetIdempotent(), MTLS: p.GetMtls(), ServicePort: int(p.GetServicePort()),
		FurtherPorts: p.GetFurtherPorts(), AllPorts: p.GetAllPorts(), AllPortsCallers: p.GetAllPortsCallers(),
		SessionAffinity: p.GetSessionAffinity(), HostSelector: p.GetHostSelector(), HostAccess: p.GetHostAccess(),
		Runtime: p.GetRuntime(), Kubernetes: kubernetesFromProto(p.GetKubernetes()),
		ReleaseCommand: p.GetReleaseCommand(), ReleaseTimeout: p.GetReleaseTimeout().AsDuration(),
		Metadata:  service.Metadata{Name: md.GetName(), Labels: md.GetLabels(), Annotations: md.GetAnnotations()},
		Container: containerFromProto(p.GetContainer()),
		Resources: resourcesFromProto(p.GetResources()),
		Probes: service.Probes{
			Startup:   wire.ProbeFromProto(p.GetStartupProbe()),
			Readiness: wire.ProbeFromProto(p.GetReadinessProbe()),
			Liveness:  wire.ProbeFromProto(p.GetLivenessProbe()),
		},
		Secrets:  wire.MapSlice(p.GetSecrets(), secretFromProto),
		Volumes:  wire.MapSlice(p.GetVolumes(), volumeMountFromProto),
		Sidecars: wire.MapSlice(p.GetSidecars(), sidecarFromProto),
	}
}

func sidecarFromProto(s *pb.Sidecar) service.Sidecar {
	return service.Sidecar{
		Name: s.GetName(), Init: s.GetInit(), AfterMain: s.GetAfterMain(),
		Command: s.GetCommand(), Env: s.GetEnv(), Dir: s.GetDir(), User: s.GetUser(),
		Container: containerFromProto(s.GetContainer()), Resources: resourcesFromProto(s.GetResources()),
		Startup: wire.ProbeFromProto(s.GetStartupProbe()), Liveness: wire.ProbeFromProto(s.GetLivenessProbe()),
		Secrets: wire.MapSlice(s.GetSecrets(), secretFromProto), Volumes: wire.MapSlice(s.GetVolumes(), volumeMountFromProto),
	}
}

func containerFromProto(c *pb.Container) service.Container {
	return service.Container{
		Image: c.GetImage(), Digest: c.GetDigest(), Blobs: c.GetBlobs(), PullSecret: c.GetPullSecret(), Args: c.GetArgs(),
		Port: int(c.GetPort()), EmptyDirs: c.GetEmptyDirs(), EmptyDirNames: c.GetEmptyDirNames(), ReadOnlyRoot: c.GetReadOnlyRoot(),
		RunAsNonRoot: c.GetRunAsNonRoot(), DropCapabilities: c.GetDropCapabilities(),
		ReadOnlyDirs: c.GetReadOnlyDirs(), ShmBytes: c.GetShmBytes(), ImageUser: c.GetImageUser(), ExposedPort: int(c.GetExposedPort()),
		Tmpfs: tmpfsFromProto(c.GetTmpfs()), IgnoredVolumes: c.GetIgnoredVolumes(), Hostname: c.GetHostname(), StopSignal: c.GetStopSignal(),
	}
}

func resourcesFromProto(r *pb.Resources) service.Resources {
	return service.Resources{
		MemoryBytes: r.GetMemoryBytes(), MemoryRequestBytes: r.GetMemoryRequestBytes(),
		MilliCPU: r.GetMilliCpu(), MilliCPURequest: r.GetMilliCpuRequest(), MaxProcesses: r.GetMaxProcesses(),
	}
}

func secretFromProto(s *pb.SecretRef) service.SecretRef {
	return service.SecretRef{
		Name: s.GetName(), Key: s.GetKey(), AllKeys: s.GetAllKeys(), Env: s.GetEnv(), Path: s.GetPath(),
		Optional: s.GetOptional(), Version: int(s.GetVersion()), ResolvedVersion: int(s.GetResolvedVersion()),
		FileAccess: service.FileAccess{Owner: s.GetOwner(), Mode: fs.FileMode(s.GetMode())},
	}
}

func volumeMountFromProto(v *pb.VolumeMount) service.VolumeMount {
	return service.VolumeMount{
		Name: v.GetName(), Path: v.GetPath(), SubPath: v.GetSubPath(), ReadOnly: v.GetReadOnly(), Shared: v.GetShared(), NoCopy: v.GetNoCopy(),
		BackupCommand: v.GetBackupCommand(),
	}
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
	return omitEmpty(&pb.RolloutStrategy{
		Canary: wire.MapSlice(s.Canary, wire.ClampInt32), PauseAt: wire.MapSlice(s.PauseAt, wire.ClampInt32),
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
	percents := func(list []int32) []int { return wire.MapSlice(list, func(p int32) int { return int(p) }) }
	return service.Strategy{
		Canary: percents(p.GetCanary()), PauseAt: percents(p.GetPauseAt()),
		StepDuration: p.GetStepDuration().AsDuration(), StepTimeout: p.GetStepTimeout().AsDuration(),
		MinRequests: int(p.GetMinRequests()), OnInconclusive: service.InconclusivePolicy(p.GetOnInconclusive()),
		SlowStart: p.GetSlowStart(), MaxSurge: service.Surge(p.GetMaxSurge()), AutoRollback: p.AutoRollback,
		Immediate: p.GetImmediate(), RollbackOnLatency: p.RollbackOnLatency, WarmUp: p.GetWarmUp().AsDuration(),
	}
}

func kubernetesProto(k service.KubernetesSettings) *pb.KubernetesSettings {
	return omitEmpty(&pb.KubernetesSettings{
		Namespace: k.Namespace, ServiceAccount: k.ServiceAccount, ExtendedResources: k.ExtendedResources,
		Tolerations: wire.MapSlice(k.Tolerations, func(t service.Toleration) *pb.Toleration {
			return &pb.Toleration{Key: t.Key, Operator: t.Operator, Value: t.Value, Effect: t.Effect}
		}),
	})
}

func kubernetesFromProto(k *pb.KubernetesSettings) service.KubernetesSettings {
	return service.KubernetesSettings{
		Namespace: k.GetNamespace(), ServiceAccount: k.GetServiceAccount(), ExtendedResources: k.GetExtendedResources(),
		Tolerations: wire.MapSlice(k.GetTolerations(), func(t *pb.Toleration) service.Toleration {
			return service.Toleration{Key: t.GetKey(), Operator: t.GetOperator(), Value: t.GetValue(), Effect: t.GetEffect()}
		}),
	}
}
