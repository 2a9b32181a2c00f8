// Package service defines the records of a deployed service and the rules that read and change them.
// [Desired] is the requested state, [Revision] a release and its placement, [Routes] the published
// routing, and [Catalog] the last successfully applied state. Package planner compares them to choose the next
// work. The package uses no clock, I/O or goroutines.
package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Kinds of stored records.
var (
	KindDesired  = kind.New[Desired]("desired")        // by service
	KindRevision = kind.New[Revision]("revision")      // by revision
	KindSaga     = kind.New[saga.Record]("saga")       // by ID
	KindRoutes   = kind.New[Routes]("routes")          // by service
	KindCatalog  = kind.New[Catalog]("catalog")        // by service
	KindHostName = kind.New[HostNameClaim]("hostname") // by DNS name
	KindGateway  = kind.New[Gateway]("gateway")        // by name
	KindHost     = kind.New[fleet.Host]("host")        // by name
	KindVolume   = kind.New[Volume]("volume")          // by name

	// KindVolumeLimit has the size limits of managed volumes in bytes, by name.
	KindVolumeLimit = kind.New[int64]("volume-limit")
)

// Desired is the requested state of a service. Every [Change] increments Generation.
type Desired struct {
	Service    string `json:"service"`
	Generation int32  `json:"generation"`
	// Deleted requests the service's deletion. The controller tears the service down, then removes this
	// record unless it has changed meanwhile.
	Deleted  bool              `json:"deleted,omitempty"`
	Template workload.Template `json:"template"`
	// UserNumber selects the same IDs until the service is deleted.
	UserNumber workload.UserNumber `json:"userNumber,omitzero"`
	// Attachments are the secrets, volumes and queue that anyone who may deploy the service may keep using. A deploy sets
	// them. A rollback or abort never adds any, even if the template that it restores has more.
	Attachments []workload.Attachment `json:"attachments,omitempty"`
	// Tenant names the last scoped user who changed the service. A scoped user may deploy only some services.
	Tenant string `json:"tenant,omitempty"`
	// Instances is the fixed instance count; zero stops the workload. With Autoscaling, it is the minimum, but at least 1.
	Instances   int         `json:"instances"`
	Autoscaling Autoscaling `json:"autoscaling,omitzero"`
	// PreviousAutoscaling has the settings that a fixed count last replaced. They are the defaults of the CLI's flags.
	PreviousAutoscaling Autoscaling `json:"previousAutoscaling,omitzero"`
	// BeforeStop is the workload's size before it was last stopped. It is used only to suggest how to restart it.
	BeforeStop Size `json:"beforeStop,omitzero"`
	// HostNames lists the service's DNS names in addition to NAME.localhost. A path may follow each.
	HostNames []string `json:"hostNames,omitempty"`
	// Labels are published in the service's view. Annotations are only stored. The maps are shared
	// between generations, and must only be replaced.
	Labels      map[string]string `json:"labels,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
	// ClusterLocal hides the service from the gateways' public listeners. Setting it takes effect at
	// once. Only a deploy clears it, with effect from when that deploy succeeds.
	ClusterLocal bool `json:"clusterLocal,omitempty"`
	// Traffic is the requested split. If empty, the latest revision gets all traffic.
	Traffic []Target `json:"traffic,omitempty"`
	// DeployTag is a tag that a deploy gave to its revision, which had no name yet. The tag follows the latest
	// revision until a later change would move it. See [Desired.withPinnedTag].
	DeployTag string `json:"deployTag,omitempty"`
	// RunRelease makes the requested deploy run its release command although the revision gets no traffic.
	RunRelease bool `json:"runRelease,omitempty"`
	// Strategy is how new revisions take over the traffic. The fields that are set in StrategyOverride
	// replace its fields for the last deploy only.
	Strategy         Strategy `json:"strategy,omitzero"`
	StrategyOverride Strategy `json:"strategyOverride,omitzero"`
	// DependsOn lists the workloads of the application whose pending releases must succeed before a deploy starts.
	DependsOn []string `json:"dependsOn,omitempty"`
	// Release is the part of the requested template in a release of the application. KeptRelease is the last release
	// in which a rollback of the application left the service as it was.
	Release     Release `json:"release,omitzero"`
	KeptRelease int32   `json:"keptRelease,omitempty"`
	// Promotion is the last approval of a canary step. AbortedRollout is the revision whose canary or
	// gradual rollout an operator aborted.
	Promotion      Promotion `json:"promotion,omitzero"`
	AbortedRollout string    `json:"abortedRollout,omitempty"`
	// RestartGeneration identifies the last restart. Raising it restarts every instance.
	RestartGeneration int32 `json:"restartGeneration,omitempty"`
	// CopyOf is the number of the revision to which a rollback has returned, if Template is a copy with newer secrets.
	CopyOf int32 `json:"copyOf,omitempty"`
	// LastSmokeTest is the one that a deploy has last stated. Unlike Template, it outlasts a failure, abort or rollback.
	LastSmokeTest SmokeTest `json:"lastSmokeTest,omitzero"`
	// Force is changed to create a new revision from an unchanged template.
	Force string `json:"force,omitempty"`
	// Paused suspends the rollout before its next step.
	Paused bool `json:"paused,omitempty"`
	// PreviousSettings holds the [Settings] as they were before the requested deploy.
	// The old values apply until the deploy finishes, and an abort restores them. Nil means unchanged.
	PreviousSettings *Settings `json:"previousSettings,omitempty"`
	// Changes lists the last commands, oldest first. The slice is shared between copies.
	Changes []Change `json:"changes,omitempty"`
	ChangeIndex
	// By and At are the author and time of this generation, for display only.
	By string    `json:"by,omitempty"`
	At time.Time `json:"at"`
}

// Target is a requested traffic share for a named revision or the latest one.
type Target struct {
	Revision string `json:"revision,omitempty"` // empty means the latest
	Percent  int    `json:"percent"`
	Tag      string `json:"tag,omitempty"`
	// Alias is set, in place of Revision, if a deploy named its own revision as the target. The target
	// follows the latest revision until the next change, which pins it.
	Alias string `json:"alias,omitempty"`
	// UntilNextRelease marks a temporary pin, whose share the next release takes.
	UntilNextRelease bool `json:"untilNextRelease,omitempty"`
}

// RevisionState is a revision's lifecycle state.
type RevisionState string

const (
	RevisionPending RevisionState = "pending" // being deployed
	RevisionServing RevisionState = "serving" // deployed and not yet retired
	RevisionRetired RevisionState = "retired" // stopped because it is no longer used
	RevisionFailed  RevisionState = "failed"  // its last attempt failed
)

// Revision is one release of a service, named like web-00001. Its identity and template are
// immutable; its state and placement change.
type Revision struct {
	Name    string        `json:"name"`
	Service string        `json:"service"`
	Number  int32         `json:"number"`
	Digest  string        `json:"digest"`          // keyed digest of Template
	Force   string        `json:"force,omitempty"` // nonce of the last forced redeploy, if any
	State   RevisionState `json:"state"`
	// UID is a ULID that distinguishes revisions that reuse a name.
	UID       string    `json:"uid"`
	CreatedAt time.Time `json:"createdAt"`
	// Generation is the generation of the desired state that created the revision.
	Generation int32             `json:"generation"`
	Template   workload.Template `json:"template"`
	// UserNumber is that of the workload.
	UserNumber workload.UserNumber `json:"userNumber,omitzero"`
	// Strategy is how the revision takes over the traffic. It is fixed when the revision is created.
	Strategy Strategy `json:"strategy,omitzero"`
	// PartOf identifies the release of the application that deployed it. It is set when the deploy finishes.
	PartOf Release `json:"partOf,omitzero"`
	// Slots assigns the revision's instances to hosts.
	Slots []Slot `json:"slots,omitempty"`
	// AutoscaledCount is the instance count that the autoscaler chose. Zero means the number of slots.
	AutoscaledCount int `json:"autoscaledCount,omitempty"`
	// Leaving lists the slots to stop. A slot is added before the stop command is sent and removed once
	// its host has persisted the command or, in an exclusive service, has reported the exit.
	Leaving []Slot `json:"leaving,omitempty"`
	// AwaitingReplacement lists the IDs of leaving slots that may still receive requests. See [placement.SlotOutgoing].
	AwaitingReplacement []string `json:"awaitingReplacement,omitempty"`
	// FailedHosts holds when instances were moved off each host because they failed there, so that a new
	// leader also avoids it.
	FailedHosts map[string]time.Time `json:"failedHosts,omitempty"`
	// DrainedFrom lists the hosts that an unfinished drain has moved exclusive instances off, and that they may return to.
	DrainedFrom []string `json:"drainedFrom,omitempty"`
	// CopyOf is as in [Desired].
	CopyOf int32 `json:"copyOf,omitempty"`
	// NextIndex is the index of the next slot. Indexes are never reused.
	NextIndex int `json:"nextIndex,omitempty"`
	// RestartGeneration is the last Desired.RestartGeneration applied to the instances.
	RestartGeneration int32 `json:"restartGeneration,omitempty"`
	// Release is the run of Template.ReleaseCommand.
	Release ReleaseRun `json:"release,omitzero"`
	// ReleaseDeferred is set if the revision was deployed without traffic, so that the command runs before it first gets any.
	ReleaseDeferred bool `json:"releaseDeferred,omitempty"`
	// Reason is a human-readable explanation of State.
	Reason string `json:"reason,omitempty"`
	// Code is the reason code of its failed deploy, if any.
	Code string `json:"code,omitempty"`
}

// AssignedTo reports whether one of the revision's slots, including those that are leaving, or its release
// command is on host.
func (r Revision) AssignedTo(host string) bool {
	return r.Release.Holds(host) || slices.ContainsFunc(slices.Concat(r.Slots, r.Leaving), func(s Slot) bool { return s.Host == host })
}

// Slot is the placement of one instance on a host. Its ID is "REVISION.INDEX". A restarted process
// keeps its slot but gets a new instance ID.
type Slot struct {
	ID   string `json:"id"`
	Host string `json:"host"`
	Zone string `json:"zone"`
	// Replaces is the ID of the slot that was left serving until this one became ready.
	Replaces string `json:"replaces,omitempty"`
}

// Routes is the published routing of a service.
type Routes struct {
	Service string `json:"service"`
	// Current is the published route. Its Sequence is not stored; it is the record's version.
	Current routing.Route `json:"plan"`
	// Earlier lists the previous routes that a gateway may still use, newest first. A route is pruned
	// once every known gateway serves and has persisted a later one.
	Earlier []PublishedRoute `json:"earlier,omitempty"`
	// Withheld hides Current from gateways and clients after the store was restored from a backup. They
	// use their cached routes until its revisions are ready.
	Withheld bool `json:"withheld,omitempty"`
	// Saga is the ID of the saga that published Current, if any.
	Saga   string `json:"saga,omitempty"`
	Reason string `json:"reason,omitempty"`
	// At is the publication time, for display only.
	At time.Time `json:"at,omitzero"`
	// QueuedAt is when gateways began to queue requests, which may be several publications ago. It is zero
	// unless they do. It identifies the handover, but is not used to measure it, because clocks can be wrong.
	QueuedAt time.Time `json:"queuedAt,omitzero"`
}

// Queueing reports whether the route makes gateways queue requests instead of forwarding them.
func (r Routes) Queueing() bool { return r.Current.Held() }

// PublishedRoute is a route and the sequence number of the store commit that published it.
type PublishedRoute struct {
	Sequence uint64        `json:"sequence"`
	Route    routing.Route `json:"plan"`
}

// Catalog is the authoritative record of a service's last successfully applied state.
type Catalog struct {
	Service string `json:"service"`
	// ObservedGeneration is the last generation of the desired state that was applied.
	ObservedGeneration int32 `json:"observedGeneration"`
	// LastRevision is the highest revision number allocated since the service was created.
	LastRevision int32 `json:"lastRevision"`
	// Latest is the newest revision that finished its deploy.
	Latest            string         `json:"latest,omitempty"`
	Traffic           []TrafficShare `json:"traffic,omitempty"`
	HostNames         []string       `json:"hosts,omitempty"` // DNS names routed to the service
	ClusterLocal      bool           `json:"clusterLocal,omitempty"`
	RestartGeneration int32          `json:"restartGeneration,omitempty"`
	// FinishedRestart is the last RestartGeneration whose saga ran to its end, instead of being overtaken by a deploy.
	FinishedRestart int32 `json:"finishedRestart,omitempty"`
	// Instances is the instance count per serving revision after the last successful deploy or scale.
	Instances int `json:"instances,omitempty"`
	// Autoscaling holds the settings that were applied together with Instances.
	Autoscaling Autoscaling `json:"autoscaling,omitzero"`
	// Sleep records whether the service is scaled to zero. Hosts may have woken it since.
	Sleep fleet.SleepGeneration `json:"sleep,omitempty"`
	// NeedsOperator describes a problem that requires manual action, if any.
	NeedsOperator string `json:"needsOperator,omitempty"`
	// VolumeMove is set if the service switched volumes after the backup from which the store was restored. It is
	// stored because the only other evidence is a running instance, which may stop.
	VolumeMove VolumeMove `json:"volumeMove,omitzero"`
	// PastPrimaries lists the revisions that used to have the most traffic, newest first.
	PastPrimaries []PastPrimary `json:"earlier,omitempty"`
	// Warm is the previous primary revision while it is kept running for a fast rollback. WarmUntil is
	// for display only; the leader's own clock determines the expiry.
	Warm      string    `json:"warm,omitempty"`
	WarmUntil time.Time `json:"warmUntil,omitzero"`
	// WarmSuperseded is set if Warm lost its traffic to a new release, and not because it was rejected.
	WarmSuperseded bool `json:"warmSuperseded,omitempty"`
	// Former lists, newest first, the revisions that have lost their traffic and still supply their hashed assets. It
	// keeps none of them running.
	Former []string `json:"former,omitempty"`
	// Verified is the last verified revision. It stays the fallback, whatever is deployed, until another is
	// verified. It may be retired. See [Releases.Fallback].
	Verified string `json:"verified,omitempty"`
	// Working lists, oldest first, the last revisions since Verified that have had the traffic without trouble.
	// A rollback tries them first. See [Releases.WorkingPredecessor].
	Working []string `json:"working,omitempty"`
	// Rollout is the progress of the last revision that replaced another, if any.
	Rollout Rollout `json:"rollout,omitzero"`
}

// PastPrimary is a revision that used to have the largest traffic share. Ended is for display only.
type PastPrimary struct {
	Revision string    `json:"revision"`
	Ended    time.Time `json:"ended"`
}

// TrafficShare is one revision's share of the traffic. Group is the revision's request group.
type TrafficShare struct {
	Revision string `json:"revision"`
	Percent  int    `json:"percent"`
	Tag      string `json:"tag,omitempty"`
	Group    string `json:"group"`
}

// HostNameClaim reserves a DNS name for a service. It is written with the desired state that declares the
// name, and deleted once no route uses it.
type HostNameClaim struct {
	Service string `json:"service"`
	// Exposed marks a claim that is written and deleted with the exposure of an external service.
	Exposed bool `json:"exposed,omitempty"`
	// Tenant is the user who added the name, if that user may deploy only some services.
	Tenant string `json:"tenant,omitempty"`
}

// Gateway is a gateway's membership record. It is written before the gateway gets its first route
// table. It is deleted when the gateway shuts down cleanly, is retired, or has been unreachable for
// an hour while most other gateways were reachable.
type Gateway struct {
	Name    string `json:"name"`
	Session string `json:"session"` // identifies the gateway process
	// HostAddress is the address that hosts dial.
	HostAddress string `json:"hostAddress"`
	// Public is the address that accepts requests. It is used in service URLs.
	Public string `json:"public"`
	// Internal is the address that accepts requests for cluster-local services. It may be empty.
	Internal string `json:"internal,omitempty"`
	// LoopbackNames is set if the public listeners serve built-in names only to clients on loopback.
	LoopbackNames bool `json:"loopbackNames,omitempty"`
	// PeerListener is the address that accepts requests from other regions. It may be empty.
	PeerListener string `json:"peerListener,omitempty"`
	// PeerIP is the address from which the gateway last connected to the leader.
	PeerIP string `json:"peerIP,omitempty"`
	// Serving and Persisted are the last route table versions that the gateway acknowledged as active
	// and as saved to disk. They may lag, which only delays stopping instances.
	Serving   view.Version `json:"serving"`
	Persisted view.Version `json:"persisted"`
	Joined    time.Time    `json:"joined"`
}

// AllHostNames returns the service's default host name followed by the declared ones. A pool has none.
func (d Desired) AllHostNames() []string {
	if d.IsPool() {
		return nil
	}
	return append([]string{naming.LocalHost(d.Service)}, d.HostNames...)
}
