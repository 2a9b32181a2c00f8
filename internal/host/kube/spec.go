package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	keyRecord = "record" // in an instance's Secret
	keyToken  = "token"  // see Pod.SaveToken
	// conditionReady is a readiness gate that shows the host's verdict, so that disruption budgets count with it.
	conditionReady corev1.PodConditionType = "fairlead.dev/ready"
	// annotationMain names the main container. kubectl uses it too.
	annotationMain = "kubectl.kubernetes.io/default-container"
)

// Hold returns how long a deleted pod keeps running before it gets SIGTERM. Kubernetes cannot ask the host before
// it evicts a pod, so this is the time in which clients move away from it.
func Hold(t workload.Template) time.Duration {
	switch {
	case !t.HasPort():
		return 0
	case t.Exclusive(): // requests wait for its successor
		return time.Second
	}
	return t.DrainTime()
}

// HostProbes returns the probes that the host runs once a pod has started. The kubelet runs commands and the probes
// of sidecars, because those would otherwise depend on the API server.
func HostProbes(t workload.Template) workload.Probes {
	p := t.Probes
	for _, probe := range []*fleet.Probe{&p.Startup, &p.Readiness, &p.Liveness} {
		if probe.Type == fleet.ProbeExec {
			*probe = fleet.Probe{}
		}
	}
	return p
}

func seconds(d time.Duration) int64 { return int64((d + time.Second - 1) / time.Second) }

// objectName joins a revision's name and a unique suffix to a valid host name.
func objectName(revision, suffix string) string {
	return strings.Trim(revision[:min(len(revision), 62-len(suffix))], "-.") + "-" + strings.ToLower(suffix)
}

// podBuilder translates an instance to its objects.
type podBuilder struct {
	secret *corev1.Secret
	pod    *corev1.Pod
}

// objects returns the Secret and the pod of an instance. The pod's owner reference lacks the Secret's UID.
func (d *Driver) objects(ctx context.Context, spec driver.Spec) (*corev1.Secret, *corev1.Pod, error) {
	t, k := spec.Template, spec.Template.Kubernetes
	if err := d.cfg.Allow.check(spec.Workload, t); err != nil {
		return nil, nil, err
	}
	meta := metav1.ObjectMeta{
		Namespace: d.cfg.Allow.namespaceOf(t), Name: objectName(spec.Revision, spec.ID),
		Labels: labels.Merge(d.owner(), labels.Set{
			LabelWorkload: spec.Workload, LabelRevision: spec.Revision, LabelRevisionUID: spec.RevisionUID, LabelInstance: spec.ID,
			"app.kubernetes.io/managed-by": "fairlead",
		}),
	}
	b := podBuilder{
		secret: &corev1.Secret{ObjectMeta: meta, Data: map[string][]byte{keyRecord: spec.Record}},
		pod: &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{
			Hostname:      t.Container.Hostname,
			RestartPolicy: corev1.RestartPolicyNever, EnableServiceLinks: new(false), NodeSelector: t.HostSelector,
			ServiceAccountName: k.ServiceAccount, AutomountServiceAccountToken: new(k.ServiceAccount != ""),
			TerminationGracePeriodSeconds: new(seconds(Hold(t)) + seconds(t.GracePeriodOrDefault())),
			SecurityContext: &corev1.PodSecurityContext{
				SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
			},
		}},
	}
	if t.Container.Init { // the pod's pause process then reaps orphans
		b.pod.Spec.ShareProcessNamespace = new(true)
	}
	b.secret.Annotations = map[string]string{annotationSignature: d.signature(b.secret, spec.ID, spec.Record)}
	// kubectl drain and node autoscalers refuse to evict a pod that nothing controls.
	b.pod.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Secret", Name: meta.Name, Controller: new(true)}}
	b.pod.Annotations = map[string]string{annotationMain: mainName(t), "cluster-autoscaler.kubernetes.io/safe-to-evict": "true"}
	b.schedule(t)
	for name, c := range t.Containers() {
		if err := b.addContainer(spec, name, c); err != nil {
			return nil, nil, workload.InContainer(name, err)
		}
	}
	if err := b.addPullSecrets(ctx, t, d.cfg.PullSecret); err != nil {
		return nil, nil, err
	}
	return b.secret, b.pod, b.attach(spec, d.cfg)
}

// mainName returns a name for the main container that no sidecar has.
func mainName(t workload.Template) string {
	name := "main"
	for t.Sidecar(name).Name != "" {
		name += "-0"
	}
	return name
}

// schedule adds the settings that decide where the pod runs, and when it may be evicted.
func (b podBuilder) schedule(t workload.Template) {
	s := &b.pod.Spec
	for _, x := range t.Kubernetes.Tolerations {
		s.Tolerations = append(s.Tolerations, corev1.Toleration{
			Key: x.Key, Operator: corev1.TolerationOperator(x.Operator), Value: x.Value, Effect: corev1.TaintEffect(x.Effect),
		})
	}
	if t.Kind == workload.JobWorkload {
		return
	}
	s.ReadinessGates = []corev1.PodReadinessGate{{ConditionType: conditionReady}}
	for _, key := range []string{corev1.LabelTopologyZone, corev1.LabelHostname} {
		s.TopologySpreadConstraints = append(s.TopologySpreadConstraints, corev1.TopologySpreadConstraint{
			MaxSkew: 1, TopologyKey: key, WhenUnsatisfiable: corev1.ScheduleAnyway,
			LabelSelector: &metav1.LabelSelector{MatchLabels: map[string]string{LabelRevisionUID: b.pod.Labels[LabelRevisionUID]}},
		})
	}
}

// addContainer adds one of the template's containers. The main one has the name "".
func (b podBuilder) addContainer(spec driver.Spec, name string, t workload.Template) (err error) {
	if !t.IsContainer() || len(t.Container.Blobs) > 0 {
		return errcode.New(errcode.Invalid, "", "Kubernetes can run only an image that it can pull; push one to a registry, and deploy it with --image")
	}
	c := corev1.Container{
		Name: cmp.Or(name, mainName(spec.Template)), Image: t.Container.PinnedImage(), ImagePullPolicy: corev1.PullIfNotPresent,
		Command: t.Command, Args: t.Container.Args, WorkingDir: t.Dir, Resources: resources(t),
	}
	if t.Container.ImageUser == "" { // nobody has checked access, and the node may have cached another tenant's image
		c.ImagePullPolicy = corev1.PullAlways
	}
	if c.SecurityContext, err = securityContext(t); err != nil {
		return err
	}
	sidecar, own := spec.Template.Sidecar(name), spec.Sidecars[name]
	if name == "" {
		own = driver.Sidecar{Env: spec.Env, Mounts: spec.Mounts}
		b.configureMain(&c, spec)
	} else {
		c.StartupProbe, c.LivenessProbe = startupProbe(t), probe(t.Probes.Liveness.WithDefaults(), t)
	}
	if hold := Hold(spec.Template); hold > 0 && (name == "" || sidecar.AfterMain) { // the other sidecars stop after these
		c.Lifecycle = &corev1.Lifecycle{PreStop: &corev1.LifecycleHandler{Sleep: &corev1.SleepAction{Seconds: seconds(hold)}}}
	}
	for i, key := range slices.Sorted(maps.Keys(own.Env)) {
		if key == "PORT" { // the kubelet expands only literal values in the commands of probes
			c.Env = append(c.Env, corev1.EnvVar{Name: key, Value: own.Env[key]})
			continue
		}
		ref := &corev1.SecretKeySelector{Key: fmt.Sprintf("env.%s.%d", c.Name, i)}
		ref.Name, b.secret.Data[ref.Key] = b.secret.Name, []byte(own.Env[key])
		c.Env = append(c.Env, corev1.EnvVar{Name: key, ValueFrom: &corev1.EnvVarSource{SecretKeyRef: ref}})
	}
	b.addDirectories(&c, t, spec.Template.AllVolumes())
	if err := b.addFiles(&c, t, slices.Concat(own.Mounts, own.SharedMounts)); err != nil {
		return err
	}
	if s := &b.pod.Spec; name == "" || sidecar.AfterMain {
		s.Containers = append(s.Containers, c)
	} else {
		if !sidecar.Init {
			c.RestartPolicy = new(corev1.ContainerRestartPolicyAlways) // a restart ends the instance; see sidecarExit
		}
		s.InitContainers = append(s.InitContainers, c)
	}
	return nil
}

// configureMain adds the port, and the probes that are not among the [HostProbes].
func (b podBuilder) configureMain(c *corev1.Container, spec driver.Spec) {
	t, p := spec.Template, spec.Template.Probes
	if port := spec.Addr.Port(); port != 0 {
		c.Ports = []corev1.ContainerPort{{ContainerPort: int32(port)}}
	}
	if p.Startup.Type == fleet.ProbeExec {
		c.StartupProbe = startupProbe(t)
	} else {
		p.Liveness.InitialDelay += p.Startup.StartupBudget() // the kubelet cannot know when it has passed
	}
	if p.Readiness.Type == fleet.ProbeExec {
		c.ReadinessProbe = probe(p.Readiness.WithReadinessDefaults(), t)
	}
	if p.Liveness.Type == fleet.ProbeExec {
		c.LivenessProbe = probe(p.Liveness.WithDefaults(), t)
	}
	for _, restarts := range []*corev1.Probe{c.StartupProbe, c.LivenessProbe} {
		if restarts != nil && Hold(t) > 0 {
			restarts.TerminationGracePeriodSeconds = new(int64(1))
		}
	}
}

// startupProbe runs every second for as long as the template's may fail. As on a host, a long period thus delays nothing.
func startupProbe(t workload.Template) *corev1.Probe {
	p := t.Probes.Startup.WithDefaults()
	p.Period, p.FailureThreshold = time.Second, int(seconds(p.StartupBudget()-p.InitialDelay))+1
	return probe(p, t)
}

// probe returns nil if p has no type.
func probe(p fleet.Probe, t workload.Template) *corev1.Probe {
	out := &corev1.Probe{
		InitialDelaySeconds: int32(seconds(p.InitialDelay)), PeriodSeconds: int32(seconds(p.Period)), TimeoutSeconds: int32(seconds(p.Timeout)),
		SuccessThreshold: int32(p.SuccessThreshold), FailureThreshold: int32(p.FailureThreshold),
	}
	switch port := intstr.FromInt32(int32(t.Container.Port)); p.Type {
	case fleet.ProbeExec:
		out.Exec = &corev1.ExecAction{Command: p.Command}
	case fleet.ProbeTCP:
		out.TCPSocket = &corev1.TCPSocketAction{Port: port}
	case fleet.ProbeGRPC:
		out.GRPC = &corev1.GRPCAction{Port: port.IntVal, Service: &p.GRPCService}
	case fleet.ProbeHTTP:
		out.HTTPGet = &corev1.HTTPGetAction{Port: port, Path: p.Path}
		for _, name := range slices.Sorted(maps.Keys(p.Headers)) {
			out.HTTPGet.HTTPHeaders = append(out.HTTPGet.HTTPHeaders, corev1.HTTPHeader{Name: name, Value: p.Headers[name]})
		}
	default:
		return nil
	}
	return out
}

func resources(t workload.Template) corev1.ResourceRequirements {
	r, out := t.Resources, corev1.ResourceRequirements{Limits: corev1.ResourceList{}, Requests: corev1.ResourceList{}}
	if r.MemoryBytes > 0 {
		out.Limits[corev1.ResourceMemory] = *resource.NewQuantity(r.MemoryBytes, resource.BinarySI)
	}
	if r.MemoryRequestBytes > 0 {
		out.Requests[corev1.ResourceMemory] = *resource.NewQuantity(r.MemoryRequestBytes, resource.BinarySI)
	}
	if r.MilliCPU > 0 {
		out.Limits[corev1.ResourceCPU] = *resource.NewMilliQuantity(r.MilliCPU, resource.DecimalSI)
	}
	if r.MilliCPU+r.MilliCPURequest > 0 { // as on a host, a limit alone reserves nothing
		out.Requests[corev1.ResourceCPU] = *resource.NewMilliQuantity(r.MilliCPURequest, resource.DecimalSI)
	}
	for name, amount := range t.Kubernetes.ExtendedResources {
		out.Limits[corev1.ResourceName(name)] = *resource.NewQuantity(amount, resource.DecimalSI)
	}
	return out
}

// securityContext meets the restricted Pod Security standard if the container's user is a number other than 0.
func securityContext(t workload.Template) (*corev1.SecurityContext, error) {
	s := &corev1.SecurityContext{AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: &t.Container.ReadOnlyRoot, Capabilities: &corev1.Capabilities{}}
	user, group, hasGroup := strings.Cut(cmp.Or(t.User, t.Container.ImageUser), ":")
	if uid, err := strconv.ParseInt(user, 10, 32); err == nil {
		s.RunAsUser = &uid
	}
	if gid, err := strconv.ParseInt(group, 10, 32); err == nil {
		s.RunAsGroup = &gid
	}
	if t.User != "" && t.User != t.Container.ImageUser && (s.RunAsUser == nil || hasGroup && s.RunAsGroup == nil) {
		return nil, errcode.New(errcode.Invalid, "", "Kubernetes cannot select the user %q by name; use UID or UID:GID", t.User)
	}
	if t.Container.RunAsNonRoot || s.RunAsUser != nil && *s.RunAsUser != 0 {
		s.RunAsNonRoot, s.Capabilities.Drop = new(true), []corev1.Capability{"ALL"}
		// The kernel refuses to run a program whose file has a capability that the container lacks. Web servers
		// often have this one, and it is the only one that the standard allows.
		if slices.Contains(driver.Capabilities(t.Container), "NET_BIND_SERVICE") {
			s.Capabilities.Add = []corev1.Capability{"NET_BIND_SERVICE"}
		}
		return s, nil
	}
	for _, name := range t.Container.DropCapabilities {
		s.Capabilities.Drop = append(s.Capabilities.Drop, corev1.Capability(name))
	}
	return s, nil
}

// volume adds a volume, unless the pod has one of that name, and returns the name.
func (b podBuilder) volume(name string, source corev1.VolumeSource) string {
	s := &b.pod.Spec
	if name == "" {
		name = fmt.Sprintf("volume-%d", len(s.Volumes))
	}
	if !slices.ContainsFunc(s.Volumes, func(v corev1.Volume) bool { return v.Name == name }) {
		s.Volumes = append(s.Volumes, corev1.Volume{Name: name, VolumeSource: source})
	}
	return name
}

// addDirectories mounts a container's claims and empty directories. all has the mounts of the whole pod.
func (b podBuilder) addDirectories(c *corev1.Container, t workload.Template, all []workload.VolumeMount) {
	for _, v := range t.Volumes {
		// Kubernetes changes the group of a claim's files even for a read-only mount, unless the source is read-only too.
		written := slices.ContainsFunc(all, func(o workload.VolumeMount) bool { return o.Name == v.Name && !o.ReadOnly })
		name := b.volume(objectName("claim", shortHash(v.Name)), corev1.VolumeSource{
			PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: v.Name, ReadOnly: !written},
		})
		if user, _, _ := strings.Cut(cmp.Or(t.User, t.Container.ImageUser), ":"); user != "root" && user != "0" {
			pod := b.pod.Spec.SecurityContext // a new volume belongs to root
			pod.FSGroup, pod.FSGroupChangePolicy = new(int64(volumeGroup)), new(corev1.FSGroupChangeOnRootMismatch)
		}
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: v.Path, SubPath: v.SubPath, ReadOnly: v.ReadOnly})
	}
	for _, dir := range slices.Concat(t.Container.EmptyDirs, t.Container.ReadOnlyDirs) {
		name, readOnly := t.Container.EmptyDirNames[dir], slices.Contains(t.Container.ReadOnlyDirs, dir)
		if name != "" {
			name = objectName("shared", shortHash(name))
		} else if readOnly {
			continue // see addFiles
		}
		name = b.volume(name, corev1.VolumeSource{EmptyDir: emptyDir(t.Container, dir)})
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: dir, ReadOnly: readOnly})
	}
	if size := t.Container.ShmBytes; size > 0 {
		memory := &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory, SizeLimit: resource.NewQuantity(size, resource.BinarySI)}
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: b.volume("", corev1.VolumeSource{EmptyDir: memory}), MountPath: "/dev/shm"})
	}
}

func emptyDir(c workload.Container, dir string) *corev1.EmptyDirVolumeSource {
	options, inMemory := c.Tmpfs[dir]
	if !inMemory {
		return &corev1.EmptyDirVolumeSource{}
	}
	source := &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}
	if size := workload.TmpfsBytes(options); size > 0 {
		source.SizeLimit = resource.NewQuantity(size, resource.BinarySI)
	}
	return source
}

// addFiles copies files of the host into the Secret, and mounts them. A directory's files are mounted together, so
// that the kubelet can update them.
func (b podBuilder) addFiles(c *corev1.Container, t workload.Template, mounts []driver.Mount) error {
	dirs := map[string][]corev1.KeyToPath{} // those that hold nothing else
	for _, dir := range t.Container.ReadOnlyDirs {
		if t.Container.EmptyDirNames[dir] == "" {
			dirs[dir] = nil
		}
	}
	var single []corev1.KeyToPath
	for _, m := range mounts {
		if m.Target == IdentityDir { // see attach
			continue
		}
		files, err := readFiles(m)
		if err != nil {
			return err
		}
		if _, isFile := files[m.Target]; !isFile {
			dirs[m.Target] = nil
		}
		for _, target := range slices.Sorted(maps.Keys(files)) {
			item := corev1.KeyToPath{Key: fileKey(m.Source, strings.TrimPrefix(target, m.Target)), Mode: new(int32(0o444))}
			if b.secret.Data[item.Key] = files[target]; m.Executable {
				item.Mode = new(int32(0o555))
			}
			if m.Access.Mode != 0 {
				item.Mode = new(int32(m.Access.Mode))
			}
			dir := path.Dir(target)
			for _, own := dirs[dir]; !own && dir != "/"; _, own = dirs[dir] {
				dir = path.Dir(dir)
			}
			if item.Path = strings.TrimPrefix(target, dir+"/"); dir != "/" {
				dirs[dir] = append(dirs[dir], item)
				continue
			}
			item.Path = item.Key
			single = append(single, item)
			c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{
				Name: objectName("files", shortHash(c.Name)), MountPath: target, SubPath: item.Path, ReadOnly: true,
			})
		}
	}
	if len(single) > 0 {
		b.volume(objectName("files", shortHash(c.Name)), b.secretVolume(single))
	}
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: b.volume("", b.secretVolume(dirs[dir])), MountPath: dir, ReadOnly: true})
	}
	return nil
}

func (b podBuilder) secretVolume(items []corev1.KeyToPath) corev1.VolumeSource {
	if len(items) == 0 { // Kubernetes would mount all of the Secret
		return corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}
	}
	return corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: b.secret.Name, Items: items}}
}

// fileKey returns the key in the Secret of a mount's file. name is empty unless source is a directory.
func fileKey(source, name string) string { return "file." + shortHash(source+name) }

// readFiles returns the contents of a mounted file, or of the files in a mounted directory, by their target paths.
func readFiles(m driver.Mount) (map[string][]byte, error) {
	info, err := os.Stat(m.Source)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		content, err := os.ReadFile(m.Source)
		return map[string][]byte{m.Target: content}, err
	}
	files := map[string][]byte{}
	entries, err := os.ReadDir(m.Source)
	for _, e := range entries {
		if info, statErr := os.Stat(path.Join(m.Source, e.Name())); err == nil && statErr == nil && info.Mode()&fs.ModeType == 0 {
			files[path.Join(m.Target, e.Name())], err = os.ReadFile(path.Join(m.Source, e.Name()))
		}
	}
	return files, err
}

// addPullSecrets makes the Secret the pod's pull secret too, with the credentials of all containers.
func (b podBuilder) addPullSecrets(ctx context.Context, t workload.Template, read func(context.Context, string) ([]byte, error)) (err error) {
	var merged struct {
		Auths map[string]json.RawMessage `json:"auths"`
	}
	for _, name := range t.PullSecrets() {
		content, err := read(ctx, name)
		if err != nil {
			return err
		}
		if json.Unmarshal(content, &merged) != nil {
			return errcode.New(errcode.Invalid, "", "pull secret %s is not a Docker config.json file", name)
		}
	}
	if len(merged.Auths) > 0 {
		b.secret.Type, b.pod.Spec.ImagePullSecrets = corev1.SecretTypeDockerConfigJson, []corev1.LocalObjectReference{{Name: b.secret.Name}}
		b.secret.Data[corev1.DockerConfigJsonKey], err = json.Marshal(merged)
	}
	return err
}
