package workload

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Template specifies how a revision's instances run. It excludes the instance count, host names, tags
// and traffic, so changing those does not create a revision.
//
// `make generate` writes its codecs. A field with the tag label:"TEXT", here or in [Container], [KubernetesSettings] or
// [VolumeMount], appears under that text in `get`, in diffs and in the history. CONTRIBUTING.md shows how to add one.
type Template struct {
	// Kind is the same for all revisions of a workload.
	Kind WorkloadKind `json:"kind,omitempty"`
	// Queue names the queue from which a pool's workers lease tasks. It is optional.
	Queue string `json:"queue,omitempty"`
	// Metadata is the revision's optional name, labels and annotations.
	Metadata Metadata `json:"metadata,omitzero"`
	// Command is the program and its arguments as given; $(VAR) is expanded by the host. In a container
	// it is optional, and replaces the image's entrypoint and arguments.
	Command []string `json:"command"`
	// Artifact is the digest ("sha256:…") of the file that Command[0] named, when it was a local file.
	Artifact string `json:"artifact,omitempty"`
	// Source is the digest of an uploaded source directory, in a copy of which each instance runs.
	Source string `json:"source,omitempty"`
	// SourceParts lists the artifacts that hold the contents of Source.
	SourceParts []string `json:"sourceParts,omitempty"`
	// Container is set if instances run from a container image.
	Container Container         `json:"container,omitzero"`
	Env       map[string]string `json:"env,omitempty"`
	Secrets   []SecretRef       `json:"secrets,omitempty"`
	// Dir is the working directory. The default is the source directory, the image's working
	// directory, or else an empty directory for each instance.
	Dir string `json:"dir,omitempty"`
	// User is the account that instances run as, in the form USER[:GROUP] for a container.
	User      string        `json:"user,omitempty"`
	Resources Resources     `json:"resources,omitzero"`
	Protocol  view.Protocol `json:"protocol,omitempty"` // empty means HTTP/1.1
	MTLS      bool          `json:"mtls,omitempty"`     // the host accepts only mutual TLS for the instances
	Probes    Probes        `json:"probes,omitzero" proto:"inline"`
	// ServicePort is the port on which programs call the service by name. Zero means Container.Port.
	ServicePort int `json:"servicePort,omitempty"`
	// FurtherPorts lists other TCP ports on which the instances listen, and programs call the service by name. It is sorted.
	FurtherPorts []uint32 `json:"furtherPorts,omitempty"`
	// AllPorts lets the application's workloads, and the callers that the policy lists, connect to any TCP port.
	// FurtherPorts are then only for them too. AllPortsCallers, if set, names the only such workloads of the application.
	AllPorts        bool     `json:"allPorts,omitempty"`
	AllPortsCallers []string `json:"allPortsCallers,omitempty"`
	// Concurrency limits concurrent requests per instance. Zero means [DefaultConcurrency].
	Concurrency    int           `json:"concurrency,omitempty"`
	RequestTimeout time.Duration `json:"requestTimeout,omitempty"` // zero means 60 s
	Drain          time.Duration `json:"drain,omitempty"`          // time to finish requests; zero means 30 s
	GracePeriod    time.Duration `json:"gracePeriod,omitempty"`    // from SIGTERM to SIGKILL; zero means 10 s
	ReadyTimeout   time.Duration `json:"readyTimeout,omitempty"`   // zero means 60 s
	// Group names a request group to share with other revisions. If empty, the revision has its own.
	Group string `json:"group,omitempty"`
	// Handover is [HandoverExclusive], or empty for the default; see [Template.Exclusive].
	Handover   string `json:"handover,omitempty"`
	Idempotent bool   `json:"idempotent,omitempty"` // every HTTP method is safe to retry
	// SessionAffinity makes a cookie keep the requests of a session on one instance. It is on for all of the
	// service's revisions while any revision that sets it has a share of the traffic or a tag.
	SessionAffinity bool `json:"sessionAffinity,omitempty"`
	// Application is optional. The workload is then named APPLICATION-NAME, and the application's other
	// workloads can call it as NAME.
	Application string `json:"application,omitempty"`
	// ServiceAliases maps further host names to the services that the instances call by them.
	ServiceAliases map[string]string `json:"serviceAliases,omitempty"`
	// ReleaseCommand is a program and its arguments. It runs once with a new revision, before the revision
	// gets instances.
	ReleaseCommand []string      `json:"releaseCommand,omitempty"`
	ReleaseTimeout time.Duration `json:"releaseTimeout,omitempty"`
	// SmokeTest is a program and its arguments. It runs in a ready instance of a new revision, and must succeed before
	// the revision gets traffic.
	SmokeTest        []string      `json:"smokeTest,omitempty"`
	SmokeTestTimeout time.Duration `json:"smokeTestTimeout,omitempty"`
	Volumes          []VolumeMount `json:"volumes,omitempty"`
	Sidecars         []Sidecar     `json:"sidecars,omitempty"` // in the order in which they start
	// HostSelector lists the labels that a host must have to run the instances.
	HostSelector map[string]string `json:"hostSelector,omitempty" label:"host selector"`
	// HostAccess lists what the instances may reach besides the network: [AccessLoopback] and [AccessMetadata].
	HostAccess []string `json:"hostAccess,omitempty" label:"host access"`
	// BlockOutbound limits the instances to calling the services of their application.
	BlockOutbound bool `json:"blockOutbound,omitempty" label:"block outbound"`
	// Preview means that the application is a temporary copy of another. Its instances can call only its services by name.
	Preview bool `json:"preview,omitempty" label:"preview"`
	// Runtime is [RuntimeHosts], or the name of a Kubernetes runtime. A stored template has "" for the former. In a
	// request, that keeps the current runtime.
	Runtime    string             `json:"runtime,omitempty"`
	Kubernetes KubernetesSettings `json:"kubernetes,omitzero"`
}

// Sidecar is a further container of each instance. It shares the instance's network, volumes and fate. The
// fields that it has in common with [Template] have the same meaning.
type Sidecar struct {
	Name string `json:"name"`
	// Init means that the container must exit successfully before the next one starts.
	Init bool `json:"init,omitempty"`
	// AfterMain starts it after the main container, instead of before it.
	AfterMain bool              `json:"afterMain,omitempty"`
	Command   []string          `json:"command,omitempty"`
	Env       map[string]string `json:"env,omitempty"`
	Dir       string            `json:"dir,omitempty"`
	User      string            `json:"user,omitempty"`
	Container Container         `json:"container"`
	Resources Resources         `json:"resources,omitzero"`
	Startup   fleet.Probe       `json:"startup,omitzero" proto:"startup_probe"`
	Liveness  fleet.Probe       `json:"liveness,omitzero" proto:"liveness_probe"`
	Secrets   []SecretRef       `json:"secrets,omitempty"`
	Volumes   []VolumeMount     `json:"volumes,omitempty"`
}

// Metadata describes a revision. As in Knative, changing it creates a new revision.
type Metadata struct {
	// Name is an optional alias for the revision's generated name; see service.ResolveAlias.
	Name        string            `json:"name,omitempty"`
	Labels      map[string]string `json:"labels,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

// Container holds the settings that apply only to container images.
type Container struct {
	// Image is the image reference as the user wrote it.
	Image string `json:"image,omitempty"`
	// Digest pins Image. If it is empty in a deploy request, the control plane resolves it.
	Digest string `json:"digest,omitempty"`
	// PullSecret names a secret that holds registry credentials in Docker's config.json format.
	PullSecret string `json:"pullSecret,omitempty"`
	// Args replaces the arguments that the image passes to its entrypoint.
	Args []string `json:"args,omitempty"`
	// Port is the port that the program listens on inside the container, or zero if undeclared.
	Port int `json:"port,omitempty"`
	// EmptyDirs lists the absolute paths at which each instance gets an empty, writable directory.
	EmptyDirs    []string `json:"emptyDirs,omitempty"`
	ReadOnlyRoot bool     `json:"readOnlyRoot,omitempty"`
	// RunAsNonRoot refuses to start the container as user 0.
	RunAsNonRoot bool `json:"runAsNonRoot,omitempty"`
	// DropCapabilities lists Linux capabilities to remove, such as "NET_RAW" or "ALL".
	DropCapabilities []string `json:"dropCapabilities,omitempty"`
	// ReadOnlyDirs lists the absolute paths of directories that hold only the secret files below them.
	ReadOnlyDirs []string `json:"readOnlyDirs,omitempty"`
	// EmptyDirNames names some of EmptyDirs and ReadOnlyDirs, by path. The containers of an instance share
	// directories that have one name.
	EmptyDirNames map[string]string `json:"emptyDirNames,omitempty"`
	// ShmBytes is the size of /dev/shm. Zero selects the default.
	ShmBytes int64 `json:"shmBytes,omitempty"`
	// Blobs is set if the image was uploaded, and is in no registry. It lists the artifacts that hold its
	// configuration and layers, and Digest names the one that holds its manifest.
	Blobs []string `json:"blobs,omitempty"`
	// ImageUser is the image's USER, and ExposedPort its TCP port if it exposes exactly one. The control plane sets
	// them for a Kubernetes runtime, which never downloads the image. ImageUser is empty if it could not read it.
	ImageUser   string `json:"imageUser,omitempty"`
	ExposedPort int    `json:"exposedPort,omitempty"`
	// Tmpfs keeps some of EmptyDirs in memory, by path. Each value has the options that [CheckTmpfsOptions] accepts.
	Tmpfs map[string]string `json:"tmpfs,omitempty" label:"tmpfs"`
	// IgnoredVolumes lists the image's VOLUME paths whose files may be lost.
	IgnoredVolumes []string `json:"ignoredVolumes,omitempty" label:"ignored volumes"`
	Hostname       string   `json:"hostname,omitempty" label:"hostname"`      // empty means the instance's ID
	StopSignal     string   `json:"stopSignal,omitempty" label:"stop signal"` // replaces the image's STOPSIGNAL
	// Init runs the program under an init process, which reaps orphans and forwards signals.
	Init bool `json:"init,omitempty" label:"init"`
}

// SecretRef delivers a secret to instances: as a file if Path is set, and otherwise as an environment
// variable. Each version of a secret holds one or more values, by key.
type SecretRef struct {
	Name string `json:"name"`
	// Key selects one value. It may be empty if the secret has only one.
	Key string `json:"key,omitempty"`
	// AllKeys delivers every value under its key. Path is then a directory, and Env an optional prefix.
	AllKeys bool `json:"allKeys,omitempty"`
	// Version is the requested version. Zero means the latest at the time of the deploy.
	Version int `json:"version,omitempty"`
	// ResolvedVersion is the version that instances receive. The control plane sets it at each deploy.
	ResolvedVersion int    `json:"resolvedVersion,omitempty"`
	Env             string `json:"env,omitempty"`
	Path            string `json:"path,omitempty"`
	// Optional allows the deploy even if the secret or key does not exist.
	Optional bool `json:"optional,omitempty"`
	FileAccess
}

// Resources limits each instance. Zero fields mean no limit.
type Resources struct {
	MemoryBytes int64 `json:"memoryBytes,omitempty"`
	// MemoryRequestBytes is the memory that placement reserves. The default is MemoryBytes.
	MemoryRequestBytes int64 `json:"memoryRequestBytes,omitempty"`
	MilliCPU           int64 `json:"milliCPU,omitempty"`     // thousandths of a core
	MaxProcesses       int64 `json:"maxProcesses,omitempty"` // processes and threads
	// MilliCPURequest is the CPU that placement reserves.
	MilliCPURequest int64 `json:"milliCPURequest,omitempty"`
}

// Probes holds a revision's health checks. Each is optional.
type Probes struct {
	// Startup must pass once before the other probes begin. If it fails, the instance is restarted.
	Startup fleet.Probe `json:"startup,omitzero" proto:"startup_probe"`
	// Readiness decides whether the instance receives traffic. It never causes a restart.
	Readiness fleet.Probe `json:"readiness,omitzero" proto:"readiness_probe"`
	// Liveness restarts the instance when it fails.
	Liveness fleet.Probe `json:"liveness,omitzero" proto:"liveness_probe"`
}

// Account returns the host's account that a process is set to run as. It is "" if the host chooses one, and for a
// container, whose users exist only inside it.
func (t Template) Account() string {
	if t.IsContainer() {
		return ""
	}
	return t.User
}

// IsContainer reports whether instances run from a container image.
func (t Template) IsContainer() bool { return t.Container.Image != "" }

// Exclusive reports whether old instances must exit before new ones start: either on request, or
// because they are a volume's only writer.
func (t Template) Exclusive() bool { return t.Handover == HandoverExclusive || t.SingleWriter() }

// Digest hashes the template to "sha256:" and 64 hex digits. The hash is keyed, so that it cannot
// confirm a guess at secret environment values.
func (t Template) Digest(key string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write(t.encode())
	return "sha256:" + hex.EncodeToString(mac.Sum(nil))
}

// Equal reports whether two templates have the same settings. Nil and empty collections are equal.
func (t Template) Equal(o Template) bool { return bytes.Equal(t.encode(), o.encode()) }

// Clone returns a copy of t in which Command, Env and Secrets can be modified. Its other collections
// are shared, and must only be replaced.
func (t Template) Clone() Template {
	t.Command, t.Env, t.Secrets = slices.Clone(t.Command), maps.Clone(t.Env), slices.Clone(t.Secrets)
	return t
}

// EffectiveReadyTimeout returns how long instances may take to become ready. Unless ReadyTimeout is
// set, that is a minute, or longer if the probes or init containers allow a slower start.
func (t Template) EffectiveReadyTimeout() time.Duration {
	const margin = 30 * time.Second // to launch the instance, and for it to stay live
	return cmp.Or(max(t.ReadyTimeout, 0), max(time.Minute, t.sidecarStartTime()+t.Probes.timeToReady()+margin))
}

// MaxConcurrency returns Concurrency or its default.
func (t Template) MaxConcurrency() int {
	return cmp.Or(max(t.Concurrency, 0), DefaultConcurrency)
}

// DrainTime returns how long a stopping instance may take to finish its in-flight requests.
func (t Template) DrainTime() time.Duration {
	return cmp.Or(max(t.Drain, 0), routing.DefaultDrainTimeout)
}

// DefaultGracePeriod is the default time from SIGTERM to SIGKILL.
const DefaultGracePeriod = 10 * time.Second

// GracePeriodOrDefault returns the time that an instance has to exit after SIGTERM.
func (t Template) GracePeriodOrDefault() time.Duration {
	return cmp.Or(max(t.GracePeriod, 0), DefaultGracePeriod)
}

// StopTime returns the longest time that an instance may take to drain and then exit.
func (t Template) StopTime() time.Duration {
	if t.KubernetesRuntime() != "" { // a pod is then held for up to the drain time
		return 2*t.DrainTime() + t.GracePeriodOrDefault()
	}
	return t.DrainTime() + t.GracePeriodOrDefault()
}

// ScaleDownDrainTime returns the drain time of an instance that is stopped for lack of demand. Nothing
// waits for such a stop, so it allows a request its whole timeout.
func (t Template) ScaleDownDrainTime() time.Duration {
	if !t.HasPort() {
		return t.DrainTime()
	}
	return max(t.DrainTime(), t.EffectiveRequestTimeout())
}

// EffectiveRequestTimeout returns how long a request may wait for the first byte of its response.
func (t Template) EffectiveRequestTimeout() time.Duration {
	return cmp.Or(max(t.RequestTimeout, 0), routing.DefaultFirstByteTimeout)
}

// Attachment is an object outside a workload to which a template gives its instances access.
type Attachment struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Part describes the selected keys, version or path.
	Part string `json:"part,omitempty"`
}

// Kinds of attachments.
const (
	AttachedSecret     = "secret"
	AttachedPullSecret = "pull secret"
	AttachedVolume     = "volume"
	AttachedQueue      = "queue"
)

// Attachments lists the secrets, volumes and queue that t uses.
func (t Template) Attachments() []Attachment {
	var all []Attachment
	for _, s := range t.AllSecrets() {
		all = append(all, Attachment{AttachedSecret, s.Name, fmt.Sprintf("key=%q allKeys=%t version=%d", s.Key, s.AllKeys, s.Version)})
	}
	for _, name := range t.PullSecrets() {
		all = append(all, Attachment{Kind: AttachedPullSecret, Name: name})
	}
	for _, v := range t.AllVolumes() {
		all = append(all, Attachment{AttachedVolume, v.Name, fmt.Sprintf("subPath=%q readOnly=%t shared=%t", v.SubPath, v.ReadOnly, v.Shared)})
	}
	if t.Queue != "" {
		all = append(all, Attachment{Kind: AttachedQueue, Name: t.Queue})
	}
	return all
}

// AccessBeyond returns a phrase, such as "with secret db", for t's account and for each of its attachments that other lacks.
func (t Template) AccessBeyond(other Template) (phrases []string) {
	if other.GivesUpAccount(t) {
		phrases = append(phrases, "as the user "+t.Account())
	}
	for _, a := range t.Attachments() {
		if !slices.Contains(other.Attachments(), a) {
			phrases = append(phrases, "with "+a.Kind+" "+a.Name)
		}
	}
	return slices.Compact(phrases)
}

// SourceCommand returns the path of the program within the source directory, or "" if the program
// comes from elsewhere.
func (t Template) SourceCommand() string {
	if t.Source == "" || t.Artifact != "" || len(t.Command) == 0 {
		return ""
	}
	if program := t.Command[0]; strings.Contains(program, "/") && !path.IsAbs(program) {
		return path.Join(t.Dir, program)
	}
	return ""
}

func (t Template) checkSource() error {
	switch program := t.SourceCommand(); {
	case t.Source == "":
		return nil
	case t.Dir != "" && !filepath.IsLocal(t.Dir):
		return naming.Invalidf("use a path relative to the source directory, or clear it with --dir ''",
			"working directory %q is outside the source directory", t.Dir)
	case program != "" && !filepath.IsLocal(program):
		return naming.Invalidf("", "command %q is outside the source directory", t.Command[0])
	}
	return CheckDigest(t.Source)
}

// EffectiveProtocol returns Protocol or its default.
func (t Template) EffectiveProtocol() view.Protocol { return cmp.Or(t.Protocol, view.HTTP) }

// nonDefaultProtocol returns "" for HTTP/1.1, so that naming the default creates no revision.
func (t Template) nonDefaultProtocol() view.Protocol {
	if t.Protocol == view.HTTP {
		return ""
	}
	return t.Protocol
}

func (t Template) checkProtocol() error {
	if t.ServicePort < 0 || t.ServicePort > math.MaxUint16 {
		return naming.Invalidf("use a number from 1 to 65535", "invalid service port %d", t.ServicePort)
	}
	switch t.EffectiveProtocol() {
	case view.HTTP, view.HTTP2, view.GRPC, view.TCP:
		return nil
	}
	return naming.Invalidf("use http, http2, grpc or tcp", "unknown protocol %q", t.Protocol)
}

// Validate returns an error if the template cannot be run.
func (t Template) Validate() error {
	return cmp.Or(
		t.checkKind(), t.CheckRuntime(), t.checkCommand(), t.checkEnv(), t.checkSource(), t.checkSecrets(), t.checkProtocol(),
		t.Resources.validate(), t.checkHostSelector(), t.checkPathsAndUser(), t.CheckConcurrencyAndTimeouts(),
		t.checkHandoverAndGroup(), t.checkSidecars(), t.checkServiceAliases(), t.checkRelease(), t.checkReleaseProgram(),
		t.checkPorts(), t.checkHostAccess(), t.checkSmokeTest(),
	)
}

// DefaultConcurrency is the default limit on concurrent requests per instance.
const DefaultConcurrency = 100

// HandoverExclusive is the handover mode in which the old revision stops before the new one starts.
const HandoverExclusive = "exclusive"
