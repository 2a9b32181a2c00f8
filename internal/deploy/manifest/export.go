package manifest

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Export writes a YAML manifest for s and its settings, which may be nil. Applying it to the same
// cluster changes nothing. Uploaded programs appear as digests.
func Export(w io.Writer, s *fairleadv1.Service, settings *fairleadv1.ServiceSettings) error {
	t := templatepb.TemplateFromProto(s.GetTemplate())
	if t.Kind == workload.PoolWorkload {
		return exportPool(w, s, t)
	}
	doc := serviceDocument{
		APIVersion: nativeAPIVersion, Kind: "Service", Metadata: exportMetadata(s),
		Fairlead: fairleadSpec{
			workloadSpec: exportWorkload(t, s.GetDependsOn()),
			Instances:    new(int(s.GetInstances())), HostNames: s.GetHostNames(), Protocol: string(t.Protocol),
			Drain: t.Drain, ReadyTimeout: t.ReadyTimeout, SessionAffinity: t.SessionAffinity, Release: releaseSpec{t.ReleaseCommand, t.ReleaseTimeout},
			SmokeTest:    smokeTestSpec{t.SmokeTest, t.SmokeTestTimeout},
			RequestGroup: t.Group, Handover: t.Handover, Idempotent: t.Idempotent, MTLS: t.MTLS, ServicePort: t.ServicePort,
			Rollout: exportRollout(workloadpb.StrategyFromProto(s.GetStrategy())), settingsSpec: exportSettings(s.GetService(), settings),
		},
	}
	exportPorts(t, &doc.Fairlead)
	doc.Spec.Template = revisionTemplate{
		Metadata: objectMeta{Name: t.Metadata.Name, Labels: t.Metadata.Labels, Annotations: exportAnnotations(t)},
		Spec:     exportRevision(t),
	}
	if a := workloadpb.AutoscalingFromProto(s.GetAutoscaling()); a.Enabled() {
		doc.Fairlead.Instances = nil
		doc.Spec.Template.Metadata.Annotations = withScalingAnnotations(exportAnnotations(t), a)
	}
	for _, target := range s.GetTraffic() {
		doc.Spec.Traffic = append(doc.Spec.Traffic, trafficTarget{
			RevisionName: target.GetRevision(), LatestRevision: nilIfZero(target.GetRevision() == ""),
			Percent: int(target.GetPercent()), Tag: target.GetTag(),
		})
	}
	return writeDocument(w, doc)
}

func writeDocument(w io.Writer, doc any) error {
	text, err := marshal(encode(reflect.ValueOf(doc)))
	if err == nil {
		_, err = w.Write(text)
	}
	return err
}

// marshal returns the YAML for n, whose unsafe characters must be in double quotes. There they have the same escapes as in JSON.
func marshal(n *yaml.Node) ([]byte, error) {
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	err := cmp.Or(encoder.Encode(n), encoder.Close())
	return safetext.JSON(text.Bytes()), err
}

// QuoteUnsafe rewrites a YAML document so that it has the same value, and no character that [safetext] escapes.
func QuoteUnsafe(document []byte) ([]byte, error) {
	var root yaml.Node
	if err := yaml.Unmarshal(document, &root); err != nil {
		return nil, err
	}
	var quote func(*yaml.Node)
	quote = func(n *yaml.Node) {
		if safetext.Lines(n.Value) != n.Value {
			n.Style = yaml.DoubleQuotedStyle
		}
		for _, child := range n.Content {
			quote(child)
		}
	}
	quote(&root)
	return marshal(&root)
}

func nilIfZero[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

func exportMetadata(s *fairleadv1.Service) objectMeta {
	m := objectMeta{Name: s.GetService(), Labels: map[string]string{}, Annotations: s.GetAnnotations()}
	maps.Copy(m.Labels, s.GetLabels())
	if m.Namespace = m.Labels[namespaceLabel]; m.Namespace != "" {
		delete(m.Labels, namespaceLabel)
	}
	if s.GetClusterLocal() {
		m.Labels[visibilityLabel] = clusterLocal
	}
	return m
}

func exportRevision(t workload.Template) revisionSpec {
	pod := revisionSpec{
		Concurrency: nilIfZero(t.Concurrency), Timeout: toSeconds(t.RequestTimeout), GracePeriod: toSeconds(t.GracePeriod),
		NodeSelector: t.HostSelector, ServiceAccount: t.Kubernetes.ServiceAccount,
		Tolerations: wire.MapSlice(t.Kubernetes.Tolerations, func(t workload.Toleration) toleration { return toleration(t) }),
	}
	for _, name := range t.PullSecrets() {
		pod.ImagePullSecrets = append(pod.ImagePullSecrets, objectName{name})
	}
	for _, c := range t.Containers() { // first, so that generated names avoid these
		for _, name := range slices.Sorted(maps.Values(c.Container.EmptyDirNames)) {
			if !pod.hasVolume(name) {
				pod.Volumes = append(pod.Volumes, volume{Name: name, EmptyDir: &emptyDir{}})
			}
		}
	}
	pod.Containers = []container{pod.exportContainer(t)}
	pod.exportSidecars(t)
	return pod
}

// sharedVolumes returns the names under which pod, the export of t, lists t's shared volumes.
func (pod revisionSpec) sharedVolumes(t workload.Template) (names []string) {
	mounts := slices.Clone(t.Volumes) // in the order of their export
	for _, s := range t.Sidecars {
		mounts = append(mounts, s.Volumes...)
	}
	claims := slices.DeleteFunc(slices.Clone(pod.Volumes), func(v volume) bool { return v.Claim == nil })
	for i, v := range mounts {
		if v.Shared {
			names = append(names, claims[i].Name)
		}
	}
	return names
}

// exportContainer returns t's main container, and adds its volumes to pod.
func (pod *revisionSpec) exportContainer(t workload.Template) container {
	c := exportProgram(t)
	for _, ref := range t.Secrets {
		pod.addSecret(&c, ref)
	}
	for i, dir := range slices.Concat(t.Container.EmptyDirs, t.Container.ReadOnlyDirs) {
		m := volumeMount{Name: t.Container.EmptyDirNames[dir], MountPath: dir, ReadOnly: i >= len(t.Container.EmptyDirs)}
		source := &emptyDir{}
		if options, ok := t.Container.Tmpfs[dir]; ok {
			source = &emptyDir{Medium: "Memory", MountOptions: options}
		}
		pod.mount(&c, volume{EmptyDir: source}, m)
	}
	for _, v := range t.Volumes {
		pod.mount(&c, volume{Claim: &claimVolume{Name: v.Name, NoCopy: v.NoCopy, BackupCommand: v.BackupCommand}},
			volumeMount{MountPath: v.Path, SubPath: v.SubPath, ReadOnly: v.ReadOnly})
	}
	return c
}

func exportProgram(t workload.Template) container {
	c := container{
		Image: t.Container.Image, Command: t.Command, Args: t.Container.Args, WorkingDir: t.Dir,
		Resources: resources{
			Limits:   limits{CPU: formatCPU(t.Resources.MilliCPU), Memory: formatMemory(t.Resources.MemoryBytes), Extended: exportExtended(t)},
			Requests: requests{CPU: formatCPU(t.Resources.MilliCPURequest), Memory: formatMemory(t.Resources.MemoryRequestBytes)},
		},
		StartupProbe:   exportProbe(t.Probes.Startup),
		ReadinessProbe: exportProbe(t.Probes.Readiness),
		LivenessProbe:  exportProbe(t.Probes.Liveness),
		SecurityContext: containerSecurity{
			podSecurity:  podSecurity{RunAsNonRoot: nilIfZero(t.Container.RunAsNonRoot)},
			ReadOnlyRoot: t.Container.ReadOnlyRoot,
			Capabilities: capabilities{Drop: t.Container.DropCapabilities},
		},
	}
	if t.Container.Port != 0 {
		c.Ports = []port{{ContainerPort: t.Container.Port}}
	}
	for _, name := range slices.Sorted(maps.Keys(t.Env)) {
		value := t.Env[name]
		if variableReference.MatchString(value) {
			value = strings.ReplaceAll(value, "$", "$$")
		}
		c.Env = append(c.Env, envVar{Name: name, Value: value})
	}
	return c
}

func (pod *revisionSpec) addSecret(c *container, ref workload.SecretRef) {
	key := keyRef{Name: ref.Name, Key: ref.Key, Version: nilIfZero(ref.Version), Optional: ref.Optional}
	if _, ambiguous := keyAsVersion(ref.Key); ambiguous {
		key.Version = &ref.Version
	}
	files := volumeFiles{Version: key.Version, Optional: ref.Optional, Mode: fileMode(ref.Mode), Owner: ref.Owner}
	switch {
	case ref.Path != "" && ref.AllKeys:
		pod.mount(c, volume{Secret: &secretVolume{ref.Name, files}}, volumeMount{MountPath: ref.Path})
	case ref.Path != "":
		files.Items = []volumeItem{{Key: ref.Key, Path: "file"}}
		pod.mount(c, volume{Secret: &secretVolume{ref.Name, files}}, volumeMount{MountPath: ref.Path, SubPath: "file"})
	case ref.AllKeys:
		c.EnvFrom = append(c.EnvFrom, envSource{Prefix: ref.Env, Secret: &allKeysRef{ref.Name, ref.Version, ref.Optional}})
	default:
		c.Env = append(c.Env, envVar{Name: ref.Env, ValueFrom: &valueSource{Secret: &key}})
	}
}

// mount adds m to c. Unless m names a volume, it adds v to pod.
func (pod *revisionSpec) mount(c *container, v volume, m volumeMount) {
	for n := len(pod.Volumes) + 1; m.Name == ""; n++ {
		if v.Name = fmt.Sprintf("volume-%d", n); !pod.hasVolume(v.Name) {
			m.Name, pod.Volumes = v.Name, append(pod.Volumes, v)
		}
	}
	c.VolumeMounts = append(c.VolumeMounts, m)
}

func (pod *revisionSpec) hasVolume(name string) bool {
	return slices.ContainsFunc(pod.Volumes, func(v volume) bool { return v.Name == name })
}

func exportProbe(p fleet.Probe) *probe {
	out := &probe{
		InitialDelay: toSeconds(p.InitialDelay), Period: toSeconds(p.Period), Timeout: toSeconds(p.Timeout),
		SuccessThreshold: p.SuccessThreshold, FailureThreshold: p.FailureThreshold, StartInterval: toSeconds(p.StartInterval),
	}
	switch p.Type {
	case fleet.ProbeHTTP:
		out.HTTP = &httpAction{Path: p.Path}
		for _, name := range slices.Sorted(maps.Keys(p.Headers)) {
			out.HTTP.Headers = append(out.HTTP.Headers, httpHeader{name, p.Headers[name]})
		}
	case fleet.ProbeTCP:
		out.TCP = &probeAddress{}
	case fleet.ProbeGRPC:
		out.GRPC = &grpcAction{Service: p.GRPCService}
	case fleet.ProbeExec:
		out.Exec = &execAction{Command: p.Command}
	default:
		return nil
	}
	return out
}
