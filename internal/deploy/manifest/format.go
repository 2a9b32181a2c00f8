package manifest

import (
	"math"
	"time"
)

// The types in this file define the manifest format. The decoder, the encoder and the JSON Schema
// all derive from them. The tag "yaml" names a field, "doc" describes it, "enum" lists the values that
// a text may have, "required" makes it mandatory, and "single" limits a list to one element in the schema.

// foreignFields lists, separated by spaces, the Kubernetes fields that a type does not implement.
type foreignFields struct {
	descriptive string // accepted silently, since they do not affect a service anywhere
	ignored     string // accepted with a warning
	unsupported string // refused, unless empty or false
}

const nativeAPIVersion = "fairlead.dev/v1"

type serviceDocument struct {
	APIVersion string `yaml:"apiVersion" required:"true" enum:"fairlead.dev/v1 serving.knative.dev/v1 serving.knative.dev/v1beta1 serving.knative.dev/v1alpha1"`
	Kind       string `yaml:"kind" required:"true" enum:"Service"`

	Metadata objectMeta   `yaml:"metadata" required:"true"`
	Spec     serviceSpec  `yaml:"spec"`
	Fairlead fairleadSpec `yaml:"fairlead" doc:"Settings that Knative does not have."`
}

func (serviceDocument) foreign() foreignFields { return foreignFields{descriptive: "status"} }

type objectMeta struct {
	Name        string            `yaml:"name"`
	Namespace   string            `yaml:"namespace" doc:"Kept as the service label fairlead.dev/namespace."`
	Labels      map[string]string `yaml:"labels"`
	Annotations map[string]string `yaml:"annotations"`
}

func (objectMeta) foreign() foreignFields {
	return foreignFields{
		descriptive: "creationTimestamp generation managedFields resourceVersion selfLink uid",
		ignored:     "finalizers generateName ownerReferences",
		unsupported: "deletionGracePeriodSeconds deletionTimestamp",
	}
}

type serviceSpec struct {
	Template revisionTemplate `yaml:"template" doc:"Changing the template creates a revision. Omit it for a service that Fairlead does not deploy."`

	Traffic []trafficTarget `yaml:"traffic" doc:"The whole split. If omitted, fairlead.dev/v1 keeps it, and Knative's apiVersion selects the latest revision."`
}

func (serviceSpec) foreign() foreignFields {
	return foreignFields{unsupported: "manual pinned release runLatest"}
}

type trafficTarget struct {
	RevisionName   string `yaml:"revisionName"`
	LatestRevision *bool  `yaml:"latestRevision" doc:"True by default if there is no revisionName."`
	Percent        int    `yaml:"percent"`
	Tag            string `yaml:"tag" doc:"Also serves the revision at the host name TAG---SERVICE."`
}

func (trafficTarget) foreign() foreignFields {
	return foreignFields{descriptive: "url", unsupported: "configurationName"}
}

type revisionTemplate struct {
	Metadata objectMeta   `yaml:"metadata"`
	Spec     revisionSpec `yaml:"spec" required:"true"`
}

type revisionSpec struct {
	Concurrency          *int    `yaml:"containerConcurrency" doc:"Concurrent requests per instance. Default: 100. Zero means 1000."`
	Timeout              seconds `yaml:"timeoutSeconds" doc:"Time to the first byte of a response, including queueing."`
	ResponseStartTimeout seconds `yaml:"responseStartTimeoutSeconds" doc:"Overrides timeoutSeconds."`

	GracePeriod    seconds     `yaml:"terminationGracePeriodSeconds" doc:"Time from SIGTERM to SIGKILL. Default: 10."`
	Containers     []container `yaml:"containers" required:"true" doc:"The one with ports, or else the first, is the main container. The others are sidecars."`
	InitContainers []container `yaml:"initContainers" doc:"Each runs to success, in order, before the containers start."`
	Volumes        []volume    `yaml:"volumes"`

	ImagePullSecrets []objectName `yaml:"imagePullSecrets" doc:"Only the first is used."`
	SecurityContext  podSecurity  `yaml:"securityContext"`
	ServiceAccount   string       `yaml:"serviceAccountName" doc:"Applies only on a Kubernetes runtime."`
	Tolerations      []toleration `yaml:"tolerations" doc:"Apply only on a Kubernetes runtime."`
	HostUsers        *bool        `yaml:"hostUsers" doc:"A container always has a user namespace of its own, and a process never has."`

	NodeSelector map[string]string `yaml:"nodeSelector" doc:"Labels that a host or node must have."`
}

func (revisionSpec) foreign() foreignFields {
	return foreignFields{
		ignored: "affinity automountServiceAccountToken dnsPolicy enableServiceLinks hostname " +
			"idleTimeoutSeconds nodeName os overhead preemptionPolicy priority " +
			"priorityClassName restartPolicy schedulerName serviceAccount " +
			"setHostnameAsFQDN shareProcessNamespace subdomain topologySpreadConstraints",
		unsupported: "activeDeadlineSeconds dnsConfig ephemeralContainers hostAliases hostIPC hostNetwork " +
			"hostPID readinessGates resourceClaims resources runtimeClassName schedulingGates",
	}
}

type objectName struct {
	Name string `yaml:"name" required:"true"`
}

type container struct {
	Name            string            `yaml:"name" doc:"Identifies a sidecar or init container in logs, errors and dependencies."`
	Image           string            `yaml:"image" doc:"If omitted, the command runs as a process on the host."`
	Command         []string          `yaml:"command" doc:"Without an image or a source, a program with a slash is a local file to upload."`
	Args            []string          `yaml:"args"`
	WorkingDir      string            `yaml:"workingDir"`
	Ports           []port            `yaml:"ports" single:"true" doc:"At most one."`
	Env             []envVar          `yaml:"env"`
	EnvFrom         []envSource       `yaml:"envFrom"`
	VolumeMounts    []volumeMount     `yaml:"volumeMounts"`
	Resources       resources         `yaml:"resources"`
	StartupProbe    *probe            `yaml:"startupProbe" doc:"Must pass before the other probes begin."`
	ReadinessProbe  *probe            `yaml:"readinessProbe" doc:"Decides whether an instance receives traffic."`
	LivenessProbe   *probe            `yaml:"livenessProbe" doc:"Restarts an instance when it fails."`
	SecurityContext containerSecurity `yaml:"securityContext"`
	RestartPolicy   string            `yaml:"restartPolicy" doc:"Always makes one of the initContainers a sidecar."`
}

func (container) foreign() foreignFields {
	return foreignFields{
		ignored: "imagePullPolicy resizePolicy stdin stdinOnce terminationMessagePath " +
			"terminationMessagePolicy tty",
		unsupported: "lifecycle volumeDevices",
	}
}

type port struct {
	Name          string `yaml:"name" doc:"The name h2c selects HTTP/2, which also carries gRPC."`
	ContainerPort int    `yaml:"containerPort"`
	Protocol      string `yaml:"protocol" enum:"TCP"`
}

func (port) foreign() foreignFields { return foreignFields{unsupported: "hostIP hostPort"} }

type envVar struct {
	Name      string       `yaml:"name" required:"true"`
	Value     string       `yaml:"value" doc:"$(NAME) stands for an earlier variable, and $$ for $."`
	ValueFrom *valueSource `yaml:"valueFrom"`
}

type valueSource struct {
	Secret    *keyRef   `yaml:"secretKeyRef"`
	ConfigMap *keyRef   `yaml:"configMapKeyRef" doc:"Reads the secret configmap.NAME."`
	Field     *fieldRef `yaml:"fieldRef"`
}

func (valueSource) foreign() foreignFields {
	return foreignFields{unsupported: "fileKeyRef resourceFieldRef"}
}

type keyRef struct {
	Name     string `yaml:"name" required:"true"`
	Key      string `yaml:"key" doc:"Unless version is set, latest or a number is a version, as in Cloud Run."`
	Version  *int   `yaml:"version" doc:"Zero means the latest."`
	Optional bool   `yaml:"optional"`
}

type fieldRef struct {
	FieldPath string `yaml:"fieldPath" required:"true"`
}

func (fieldRef) foreign() foreignFields { return foreignFields{descriptive: "apiVersion"} }

type envSource struct {
	Prefix    string      `yaml:"prefix"`
	Secret    *allKeysRef `yaml:"secretRef"`
	ConfigMap *allKeysRef `yaml:"configMapRef" doc:"Reads the secret configmap.NAME."`
}

type allKeysRef struct {
	Name     string `yaml:"name" required:"true"`
	Version  int    `yaml:"version" doc:"Zero means the latest."`
	Optional bool   `yaml:"optional"`
}

type volumeMount struct {
	Name      string `yaml:"name" required:"true"`
	MountPath string `yaml:"mountPath" required:"true"`
	SubPath   string `yaml:"subPath" doc:"Mounts one file or directory of the volume at mountPath."`
	ReadOnly  bool   `yaml:"readOnly"`
}

func (volumeMount) foreign() foreignFields {
	return foreignFields{ignored: "mountPropagation recursiveReadOnly", unsupported: "subPathExpr"}
}

type volume struct {
	Name      string           `yaml:"name" required:"true"`
	Secret    *secretVolume    `yaml:"secret"`
	ConfigMap *configMapVolume `yaml:"configMap" doc:"Reads the secret configmap.NAME."`
	EmptyDir  *emptyDir        `yaml:"emptyDir"`
	CSI       *csiVolume       `yaml:"csi" doc:"Mounts the host volume that is named after the bucket."`
	NFS       *nfsVolume       `yaml:"nfs" doc:"Mounts the host volume SERVER:PATH."`
	Claim     *claimVolume     `yaml:"persistentVolumeClaim" doc:"Mounts the host volume that is named after the claim."`
}

func (volume) foreign() foreignFields {
	return foreignFields{unsupported: "downwardAPI ephemeral hostPath image projected"}
}

type csiVolume struct {
	Driver   string `yaml:"driver" required:"true" enum:"gcsfuse.run.googleapis.com gcsfuse.csi.storage.gke.io"`
	ReadOnly bool   `yaml:"readOnly"`
	Bucket   bucket `yaml:"volumeAttributes" required:"true"`
}

func (csiVolume) foreign() foreignFields {
	return foreignFields{ignored: "fsType nodePublishSecretRef"}
}

type bucket struct {
	Name         string `yaml:"bucketName" required:"true"`
	MountOptions string `yaml:"mountOptions" doc:"Only only-dir and ro have an effect."`
}

type nfsVolume struct {
	Server   string `yaml:"server" required:"true"`
	Path     string `yaml:"path" required:"true"`
	ReadOnly bool   `yaml:"readOnly"`
}

type claimVolume struct {
	Name     string `yaml:"claimName" required:"true"`
	ReadOnly bool   `yaml:"readOnly"`
	NoCopy   bool   `yaml:"noCopy" doc:"A new volume does not get the image's files."`

	BackupCommand string `yaml:"backupCommand" doc:"A shell command that writes a consistent tar archive of the volume to standard output, for backups."`
}

type secretVolume struct {
	Name string `yaml:"secretName" required:"true"`
	volumeFiles
}

type configMapVolume struct {
	Name string `yaml:"name" required:"true"`
	volumeFiles
}

type volumeFiles struct {
	Items    []volumeItem `yaml:"items" doc:"If omitted, each key becomes a file."`
	Version  *int         `yaml:"version" doc:"Zero means the latest."`
	Optional bool         `yaml:"optional"`
	Mode     fileMode     `yaml:"defaultMode" doc:"The permissions of the files in a container, such as 0400."`
	Owner    string       `yaml:"owner" doc:"The UID:GID of the files in a container. An empty part stands for its user."`
}

type volumeItem struct {
	Key  string   `yaml:"key" doc:"Unless version is set, latest or a number is a version, as in Cloud Run."`
	Path string   `yaml:"path" required:"true"`
	Mode fileMode `yaml:"mode" doc:"Overrides defaultMode."`
}

type emptyDir struct {
	Medium       string `yaml:"medium" enum:"Memory" doc:"Memory makes it a tmpfs, whose files count toward the memory limit."`
	SizeLimit    string `yaml:"sizeLimit" doc:"The size of a tmpfs."`
	MountOptions string `yaml:"mountOptions" doc:"The options of a tmpfs, such as size=1m,mode=700. Default: exec."`
}

type resources struct {
	Limits   limits   `yaml:"limits"`
	Requests requests `yaml:"requests"`
}

func (resources) foreign() foreignFields { return foreignFields{unsupported: "claims"} }

const hugePages = "hugepages-1Gi hugepages-2Mi"

type limits struct {
	CPU    string `yaml:"cpu" doc:"Cores, such as 2 or 500m."`
	Memory string `yaml:"memory" doc:"A size such as 512Mi."`

	Extended map[string]string `yaml:"DOMAIN/NAME"`
}

func (limits) foreign() foreignFields {
	return foreignFields{ignored: "ephemeral-storage", unsupported: hugePages}
}

type requests struct {
	Memory string `yaml:"memory" doc:"The memory that placement reserves. Default: the limit."`
	CPU    string `yaml:"cpu" doc:"The cores that placement reserves. Default: none."`

	Extended map[string]string `yaml:"DOMAIN/NAME"`
}

func (requests) foreign() foreignFields {
	return foreignFields{ignored: "ephemeral-storage", unsupported: hugePages}
}

type probe struct {
	HTTP             *httpAction   `yaml:"httpGet"`
	TCP              *probeAddress `yaml:"tcpSocket"`
	GRPC             *grpcAction   `yaml:"grpc"`
	Exec             *execAction   `yaml:"exec"`
	InitialDelay     seconds       `yaml:"initialDelaySeconds"`
	Period           seconds       `yaml:"periodSeconds"`
	Timeout          seconds       `yaml:"timeoutSeconds"`
	SuccessThreshold int           `yaml:"successThreshold"`
	FailureThreshold int           `yaml:"failureThreshold"`
	StartInterval    seconds       `yaml:"startIntervalSeconds" doc:"Time between attempts until the instance is first ready. Default: at most 1."`
}

func (probe) foreign() foreignFields { return foreignFields{ignored: "terminationGracePeriodSeconds"} }

type probeAddress struct {
	Host string `yaml:"host" enum:"127.0.0.1 localhost"`
	Port string `yaml:"port" doc:"In the main container, it can only be the serving port. A sidecar's probe must set it."`
}

type httpAction struct {
	Path    string       `yaml:"path"`
	Scheme  string       `yaml:"scheme" enum:"HTTP"`
	Headers []httpHeader `yaml:"httpHeaders"`
	probeAddress
}

type httpHeader struct {
	Name  string `yaml:"name" required:"true"`
	Value string `yaml:"value"`
}

type grpcAction struct {
	Service string `yaml:"service"`
	probeAddress
}

type execAction struct {
	Command []string `yaml:"command" required:"true"`
}

type podSecurity struct {
	RunAsUser    *int           `yaml:"runAsUser"`
	RunAsGroup   *int           `yaml:"runAsGroup"`
	RunAsNonRoot *bool          `yaml:"runAsNonRoot"`
	Seccomp      seccompProfile `yaml:"seccompProfile"`
}

func (podSecurity) foreign() foreignFields {
	return foreignFields{
		ignored:     "fsGroup fsGroupChangePolicy supplementalGroups windowsOptions",
		unsupported: "appArmorProfile seLinuxChangePolicy seLinuxOptions supplementalGroupsPolicy sysctls",
	}
}

type containerSecurity struct {
	podSecurity
	ReadOnlyRoot    bool         `yaml:"readOnlyRootFilesystem"`
	AllowEscalation bool         `yaml:"allowPrivilegeEscalation" doc:"Containers can never gain privileges."`
	Capabilities    capabilities `yaml:"capabilities"`
}

func (containerSecurity) foreign() foreignFields {
	return foreignFields{ignored: "procMount windowsOptions", unsupported: "appArmorProfile privileged seLinuxOptions"}
}

type seccompProfile struct {
	Type string `yaml:"type" enum:"RuntimeDefault"`
}

func (seccompProfile) foreign() foreignFields { return foreignFields{unsupported: "localhostProfile"} }

type capabilities struct {
	Drop []string `yaml:"drop"`
}

func (capabilities) foreign() foreignFields { return foreignFields{ignored: "add"} }

type fairleadSpec struct {
	workloadSpec
	Instances *int     `yaml:"instances" doc:"A fixed count, overriding the autoscaling annotations. 0 stops the service. With neither, nothing changes."`
	HostNames []string `yaml:"hostNames" doc:"Host names in addition to NAME.localhost. With a path, such as shop.example.com/api, only the requests below it."`
	Protocol  string   `yaml:"protocol" enum:"http http2 grpc tcp"`
	MTLS      bool     `yaml:"mtls" doc:"Encrypt and authenticate all connections to the instances. The program does not change. Default: the deployed setting, or false."`

	ServicePort int `yaml:"servicePort" doc:"The port on which programs call the service by name. The default is the container's port."`

	FurtherPorts    []int    `yaml:"furtherPorts" doc:"Other TCP ports on which the instances listen, and programs call the service by name."`
	AllPorts        bool     `yaml:"allPorts" doc:"Lets the application's workloads, and the callers that the policy lists, connect to any TCP port."`
	AllPortsCallers []string `yaml:"allPortsCallers" doc:"If set, only these of the application's workloads may use allPorts."`

	Drain        time.Duration `yaml:"drain" doc:"Time for requests to finish on the old revision. Default: 30s."`
	ReadyTimeout time.Duration `yaml:"readyTimeout" doc:"Time for a new revision to become ready. Default: 60s."`
	RequestGroup string        `yaml:"requestGroup" doc:"A queue that revisions share. One serves it at a time."`
	Handover     string        `yaml:"handover" enum:"exclusive" doc:"Stops the old revision before the new one starts."`
	Idempotent   bool          `yaml:"idempotent" doc:"Lets the gateway retry requests of any method."`
	Release      releaseSpec   `yaml:"release" doc:"A command that runs once with each new revision, before the revision gets instances."`
	SmokeTest    smokeTestSpec `yaml:"smokeTest" doc:"A command that runs in a ready instance of each new revision, and must succeed before the revision takes over."`
	Rollout      rolloutSpec   `yaml:"rollout" doc:"How a new revision takes over the traffic. Changing it creates no revision."`

	SessionAffinity bool `yaml:"sessionAffinity" doc:"A cookie keeps the requests of a session on one instance."`
	settingsSpec
}

type releaseSpec struct {
	Command []string      `yaml:"command" doc:"In a container, the arguments of the image's entrypoint, unless the container's command replaces that."`
	Timeout time.Duration `yaml:"timeout" doc:"Default: 1h."`
}

type smokeTestSpec struct {
	Command []string      `yaml:"command" doc:"A program and its arguments. An image's entrypoint is not used."`
	Timeout time.Duration `yaml:"timeout" doc:"Default: 5m."`
}

// dataDocument is a Kubernetes Secret or ConfigMap.
type dataDocument struct {
	Metadata   objectMeta        `yaml:"metadata" required:"true"`
	Data       map[string]string `yaml:"data"` // base64 in a Secret, text in a ConfigMap
	StringData map[string]string `yaml:"stringData"`
	BinaryData map[string]string `yaml:"binaryData"`
}

func (dataDocument) foreign() foreignFields {
	return foreignFields{descriptive: "apiVersion kind type", ignored: "immutable"}
}

// seconds is a duration that is written as a number.
type seconds float64

func (s seconds) duration() time.Duration { return time.Duration(math.Round(float64(s) * 1e9)) }

func toSeconds(d time.Duration) seconds { return seconds(float64(d) / 1e9) }
