// Package fleet defines the state that hosts report about themselves and their instances. Both
// deploy and discovery consume these reports.
package fleet

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var ulidEncoding = base32.NewEncoding("0123456789ABCDEFGHJKMNPQRSTVWXYZ")

// InstanceID returns the ID for a new process. It replaces the end of ulid with a hash of the other
// arguments, so all processes of one slot share a suffix. See [naming.SameSlot].
func InstanceID(ulid, host, slot, revisionUID string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", host, slot, revisionUID))
	tag := ulidEncoding.EncodeToString(sum[:])[:naming.SlotSuffixLength]
	return ulid[:naming.InstanceIDLength-naming.SlotSuffixLength] + tag
}

// InheritableID is like [InstanceID] for a slot that may pass its address to another slot of the service
// in an exclusive handover. Clients then take the successor for a restart of the same instance.
func InheritableID(ulid, host, service string) string { return InstanceID(ulid, host, "", service) }

// InstanceState is the lifecycle state of an instance's process.
type InstanceState string

const (
	InstanceStarting  InstanceState = "starting"
	InstanceLive      InstanceState = "live"      // listens on its port and passes its probes
	InstanceUnhealthy InstanceState = "unhealthy" // was live, but no longer is
	InstanceDraining  InstanceState = "draining"  // withdrawn from gateways; gets no new requests
	InstanceExited    InstanceState = "exited"
	// InstanceDormant has no process. It stands for a sleeping slot, which can start one at any time.
	InstanceDormant InstanceState = "dormant"
)

// HasProcess reports whether the instance's process is running.
func (s InstanceState) HasProcess() bool { return s != InstanceExited && s != InstanceDormant }

// Unready reports whether the process should be serving but cannot.
func (s InstanceState) Unready() bool { return s == InstanceStarting || s == InstanceUnhealthy }

// ExitReason is the cause of a process's failure, if it did not exit by itself.
type ExitReason string

const (
	ExitStartupProbe  ExitReason = "StartupProbeFailed"
	ExitLivenessProbe ExitReason = "LivenessProbeFailed"
	ExitNotListening  ExitReason = "NotListening"
	ExitOOMKilled     ExitReason = "OOMKilled"
	// ExitVolumeInUse is a launch that the host refused, because a volume has another writer. It is the
	// fault of neither the program nor the host.
	ExitVolumeInUse ExitReason = "VolumeInUse"
	// ExitVolumeTaken is like ExitVolumeInUse for a task, if the other writer is meant to keep running.
	ExitVolumeTaken ExitReason = "VolumeTaken"
	// ExitDisrupted is a pod that was evicted, deleted or lost with its node. It is not the program's fault.
	ExitDisrupted ExitReason = "Disrupted"
)

// WaitReason is why a pod has yet to start.
type WaitReason string

const (
	WaitStarting        WaitReason = "Starting" // Kubernetes is making progress, for example by pulling an image
	WaitUnschedulable   WaitReason = "Unschedulable"
	WaitImagePull       WaitReason = "ImagePullFailed"
	WaitQuota           WaitReason = "QuotaExceeded"
	WaitAdmission       WaitReason = "AdmissionRefused"
	WaitContainerConfig WaitReason = "ContainerConfigError"
	WaitVolume          WaitReason = "VolumeUnavailable"    // its claim is pending, gone or not allowed
	WaitAPIServer       WaitReason = "APIServerUnavailable" // it is unreachable, throttles or denies a permission
)

const (
	// StableAfter is how long a process must stay live for its failure not to count as an early exit.
	StableAfter = 30 * time.Second
	// crashLoopExits is the number of consecutive early exits that make a crash loop.
	crashLoopExits = 3
)

// CrashLooping reports whether the slot's processes keep failing, and this one is not yet stable.
func (i Instance) CrashLooping() bool {
	return i.EarlyExits >= crashLoopExits && i.LiveFor < StableAfter
}

// Displaced reports whether the instance is a pod that is on its way out, or gone, without having failed.
func (i Instance) Displaced() bool {
	return i.Pod != "" && i.State == InstanceDraining || i.State == InstanceExited && i.ExitReason == ExitDisrupted
}

// Ended reports whether the process has exited, and not so early that its host is about to start another.
func (i Instance) Ended() bool { return i.State == InstanceExited && i.EarlyExits == 0 }

// Instance is one process of a service, as its host last reported it.
type Instance struct {
	ID          string        `json:"id"`   // unique to this process
	Slot        string        `json:"slot"` // e.g. "web-00007.0"
	Service     string        `json:"service"`
	Revision    string        `json:"revision"`
	RevisionUID string        `json:"revisionUID,omitempty"`
	Host        string        `json:"host"`
	Zone        string        `json:"zone"`
	Address     string        `json:"address"` // host:port that it listens on
	State       InstanceState `json:"state"`
	Pid         int           `json:"pid"`
	// Pod, as NAMESPACE/NAME, and Node are set on a Kubernetes runtime, where Pid is not.
	Pod  string `json:"pod,omitempty"`
	Node string `json:"node,omitempty"`
	// PodAddress is set for a pod with mutual TLS, whose Address is that of its node's proxy.
	PodAddress string `json:"podAddress,omitempty"`
	// TunnelPort, at the IP address of Address, leads to the instance's further ports. It is zero if there are none.
	TunnelPort int `json:"tunnelPort,omitempty"`
	// WaitReason is set while the pod has yet to start. Detail then has Kubernetes' message.
	WaitReason WaitReason `json:"waitReason,omitempty"`
	// Task is true for an attempt at a task of a job. Service and Revision then name the job and its run.
	Task bool `json:"task,omitempty"`
	// MTLS is true if the instance serves mutual TLS.
	MTLS bool `json:"mtls,omitempty"`
	// AwaitsReadiness is true if the instance listens, and only its readiness probe keeps it from being live.
	AwaitsReadiness bool `json:"awaitsReadiness,omitempty"`
	// RestoredFrom is set if the host undid a handover, and started this slot again. It names the slot that failed.
	RestoredFrom string `json:"restoredFrom,omitempty"`
	// WildcardListener is an address such as 0.0.0.0:80, if a process listens on all of its host's addresses.
	WildcardListener string `json:"wildcardListener,omitempty"`
	// RedirectsToHTTPS is true if it passes its probes only when they claim to have used HTTPS.
	RedirectsToHTTPS bool `json:"redirectsToHTTPS,omitempty"`
	// Restarts counts the process restarts since the slot was assigned to the host.
	Restarts          int   `json:"restarts"`
	RestartGeneration int32 `json:"restartGeneration"` // increases with each requested service restart
	// Sleep is the slot's current sleep generation.
	Sleep SleepGeneration `json:"sleep,omitempty"`
	// LiveFor is how long the instance had been continuously live when reported, by the host's
	// monotonic clock. It is zero if the instance is not live.
	LiveFor time.Duration `json:"liveFor"`
	// ReportedAt, if set, is when LiveFor applied, by the leader's clock. See [HostState.LiveFor].
	ReportedAt time.Time `json:"-"`
	// Detail explains the state for display, for example that the process listens on the wrong port.
	Detail string `json:"detail,omitempty"`
	// LastLines is the end of the instance's log. It is empty while the instance is live.
	LastLines []string `json:"lastLines,omitempty"`
	// ExitStatus is shown as text: "exit status 3", "signal: killed", "out of memory".
	ExitStatus string `json:"exitStatus,omitempty"`
	Adopted    bool   `json:"adopted,omitempty"` // taken over from an earlier host process
	// ExitReason describes this process if it has exited, and otherwise the slot's previous one.
	ExitReason ExitReason `json:"exitReason,omitempty"`
	// EarlyExits counts the slot's consecutive processes that failed before [StableAfter].
	EarlyExits int `json:"earlyExits,omitempty"`
	// HostError is set if the launch failed because of the host rather than the deployed program.
	HostError bool `json:"hostError,omitempty"`
	// FailedLaunches is how many of the Restarts followed a launch that failed because of the host.
	FailedLaunches int `json:"failedLaunches,omitempty"`
	// PreviousExit has the exit status and last log line of the slot's previous process, if that
	// process failed.
	PreviousExit string     `json:"previousExit,omitempty"`
	SelfReport   SelfReport `json:"selfReport,omitzero"`
	// UnavailableCredits counts the credits held by gateways that are disconnected or return none, by gateway name.
	UnavailableCredits map[string]int `json:"unavailableCredits,omitempty"`
}

// Attachment is what an instance's shim tells the host's agent about the instance.
type Attachment struct {
	Instance string `json:"instance"`
	// Workload is the name of the service, pool or job, and Revision that of its revision or run.
	Workload string `json:"workload"`
	Revision string `json:"revision"`
	// Identity is the directory in which the host keeps the revision's certificate.
	Identity  string `json:"identity"`
	Container bool   `json:"container,omitempty"`
	// NetworkSocket is the path through which the agent connects to the instance's ports. It is empty for an instance
	// that has no network of its own.
	NetworkSocket string `json:"networkSocket,omitempty"`
	// User is the ID of such an instance's user, if it is a process that has its own. Other users can reach its name server.
	User uint32 `json:"user,omitempty"`
	// Backend is the address to which the agent forwards mutual TLS connections, if the revision has them.
	Backend string `json:"backend,omitempty"`
	// InboundPort is the port on which those connections arrive.
	InboundPort int `json:"inboundPort,omitempty"`
	// HTTP1 is set if the backend's protocol is HTTP/1.1.
	HTTP1 bool `json:"http1,omitempty"`
	// Application and Aliases give the instance's lookups other names for services.
	Application string            `json:"application,omitempty"`
	Aliases     map[string]string `json:"aliases,omitempty"`
	// BlockOutbound means that only the names of the application's services resolve.
	BlockOutbound bool `json:"blockOutbound,omitempty"`
	// Preview hides the services of other applications too, but leaves other names alone.
	Preview bool `json:"preview,omitempty"`
	// Tunnel says where else than to Backend the mutual TLS connections may lead.
	Tunnel Tunnel `json:"tunnel,omitzero"`
}

// Tunnel describes the ports of an instance that a client can name in its TLS handshake.
type Tunnel struct {
	// Ports are open to every allowed caller, unless All is set.
	Ports []uint32 `json:"ports,omitempty"`
	// All opens every port, but only to the workloads of the instance's application, and to the callers that the
	// service's policy lists. Callers, if set, names the only such workloads of the application.
	All     bool     `json:"all,omitempty"`
	Callers []string `json:"callers,omitempty"`
}

// A pod has its [Attachment] in an annotation, and its certificate in a volume, for its node's proxy.
const AttachmentAnnotation, IdentityVolume = "fairlead.dev/attachment", "fairlead-identity"

// MaxAttachmentBytes exceeds the size of any [Attachment] in JSON.
const MaxAttachmentBytes = 64 << 10
