package orchestrator

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// Provider reads the instances of one Kubernetes cluster, ECS cluster or set of Auto Scaling groups.
type Provider interface {
	// Run reports to r until ctx ends. It retries failures itself.
	Run(ctx context.Context, r Reporter)
	// MaxLag is the longest time between calls to Replace or Heartbeat while the provider works.
	MaxLag() time.Duration
}

// Selector is a Provider that itself evaluates the Services, ports and labels that services select. Its
// methods work from memory, and may be called concurrently with Run.
type Selector interface {
	// Select replaces the selections. After the first Replace, it reports the affected services before it returns.
	Select(Selections)
	// Preview returns the instances that a source would give a service, in all namespaces, or why it has none.
	Preview(service string, x policy.Source) ([]Instance, error)
}

// Located is a Provider that can tell whether other settings differ only in their credentials.
type Located interface {
	// Location is equal for providers that list the same objects under the same names.
	Location() string
}

// Reporter receives one provider's reports. It is safe for concurrent use, keeps the slices and maps
// that it is given, and blocks only in AwaitWithdrawal.
type Reporter interface {
	// Replace sets all instances, by service, from a complete listing that was just fetched. It ends
	// a failure. Never call it with a partial listing: omitted instances are removed.
	Replace(services map[string]Service)
	// Update sets the instances of one service after an event. It is ignored before the first Replace.
	Update(name string, service Service)
	// Delete removes a service that the orchestrator no longer declares.
	Delete(name string)
	// Heartbeat records that the reported instances are still current. It ends a failure.
	Heartbeat()
	// Fail records that the orchestrator cannot be read. No instance is removed. err should come from
	// package remote, so that it has a reason and a remedy.
	Fail(err error)
	// SetProblem records a fault that affects only subject, such as a Service with an invalid
	// annotation. A nil err clears it.
	SetProblem(subject string, err error)
	// Registered returns the source's registered instances by service, without Key, Workload, Namespace,
	// Revision and state. Before the first Replace, they are those that an earlier leader or provider reported.
	Registered() map[string][]Instance
	// RelistRequested receives a value when a mass removal needs confirmation. The provider should
	// then fetch a new listing from the orchestrator, not from a cache, and call Replace.
	RelistRequested() <-chan struct{}
	// AwaitWithdrawal blocks until no client routes to the workload's instances, or ctx ends. Report
	// them as Terminating first. Clients that do not acknowledge delay it by a limited time.
	AwaitWithdrawal(ctx context.Context, workload string) error
}

// Service holds the instances that one provider has for a service. It may be empty.
type Service struct {
	Instances []Instance
	// Namespaces lists those that declare the service, in the order of their right to a free name. It is
	// empty if the orchestrator has no namespaces. Only the instances of those that are bound to the name,
	// or that the service's sources name, are used.
	Namespaces []string
	// Selected lists those of Namespaces whose declarations do not collide, because some service's source
	// names each declaring object.
	Selected []string
	// Selection is the one that a [Selector] has evaluated. It is nil for other providers.
	Selection *Selection
	// Problems holds the reasons why sources cannot be evaluated in full.
	Problems []SelectionProblem
	// Unmatched holds the ready workloads that a [Selector] has left out of Instances only because of their labels.
	Unmatched []Unmatched
	// Stopped lists workloads that the orchestrator has confirmed to be stopped or deleted, for example
	// by an event. Their omission from Instances needs no confirmation. So does that of an instance
	// that was Terminating, or whose workload has a new instance.
	Stopped []string
	// ScaledToZero is set if the orchestrator is known to have been asked to run no instances.
	ScaledToZero bool
	// Templates has the pod templates of each [Instance.Deployment], oldest first, with their hashes as revisions.
	Templates map[string][]podtemplate.Template
}

// SelectionProblem is a fault in what one of a service's sources selects in one namespace.
type SelectionProblem struct {
	Group, Namespace string
	Err              error // from package remote
}

// Instance is one port of a pod, task or virtual machine.
type Instance struct {
	// Key identifies the process within the source and service, and is never reused. An example is a
	// pod's UID, restart count and port. The instance's ID is derived from it.
	Key string
	// Workload is what the instance's credentials attest to: a pod's UID, an ECS task's ID or an EC2
	// instance's ID.
	Workload string
	// Namespace is empty if the orchestrator has none.
	Namespace string
	// Group is the name of the source for which a [Selector] reports the instance, and Ports has its further
	// ports and its Kubernetes Service. Other providers set neither.
	Group string
	Ports view.EncodedMetadata
	// HostPorts is set if the instance's ports are mapped to others of its host. It has those as Ports, by the
	// numbers of the former.
	HostPorts view.EncodedMetadata
	// Name is shown to operators, such as "NAMESPACE/POD".
	Name     string
	Address  string // IP:PORT
	Zone     string
	Revision string        // such as a pod template hash or a task definition; may be empty
	Protocol view.Protocol // empty if the orchestrator declares none; see ProtocolOf
	// Deployment is the NAMESPACE/NAME of a pod's Deployment, if its rollouts can be judged.
	Deployment string
	// FollowReadiness is set if the service is declared to have standbys, which are not ready.
	FollowReadiness bool
	// Ephemeral is set if Address passes to other workloads when the instance stops, as that of a pod does.
	Ephemeral bool
	// Ready is the orchestrator's opinion. It is health evidence, and never deregisters the instance.
	Ready bool
	// Terminating withdraws the instance at once.
	Terminating bool
}

// serves reports whether the orchestrator would send the instance requests.
func (i Instance) serves() bool { return i.Ready && !i.Terminating }
