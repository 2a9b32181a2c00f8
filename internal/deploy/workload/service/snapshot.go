package service

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// Doc is a record and its version in the store. Version is zero if the record does not exist.
type Doc[T any] struct {
	Value   T
	Version uint64
}

// Exists reports whether the record is in the store.
func (d Doc[T]) Exists() bool { return d.Version != 0 }

// CorruptRecord describes a store record that cannot be decoded.
type CorruptRecord struct {
	Kind, Name string
	Version    uint64
	Problem    string
}

// Snapshot holds all records of one service as of a single store commit. Its slices are shared, so it
// must not be modified.
type Snapshot struct {
	Service   string
	Desired   Doc[Desired]
	Catalog   Doc[Catalog] // the last successfully applied state
	Routes    Doc[Routes]
	Revisions []Doc[Revision]    // sorted by number
	Sagas     []Doc[saga.Record] // sorted by ID
	Events    []Doc[string]      // names of event records, oldest first
	Claims    []Doc[string]      // claimed host names, sorted
	Corrupt   []CorruptRecord
	// LastRoutes is the last readable route, if known. It is set only while Routes is corrupt.
	LastRoutes *routetable.Route
	// DesiredDigest is the digest of Desired.Template.
	DesiredDigest string
}

// ClusterState is the runtime state of the cluster as observed by the leader. Its maps are shared, so
// they must not be modified.
type ClusterState struct {
	// Now is when the state was observed.
	Now time.Time
	// Hosts is keyed by host name. A host's list of instances and time since it was last seen may be a
	// fraction of a second old.
	Hosts map[string]fleet.HostState
	// Reports returns the processes of a service, which are no older than Hosts. Repeated calls return
	// the same result. It may be nil.
	Reports func(service string) *Reports
	// LatestReport returns a host's state with its current instances. It may be nil.
	LatestReport func(host string) fleet.HostState
	// Expired is the set of hosts that count as lost because they are revoked or have long been
	// unreachable. A host that a gateway can still reach does not time out.
	Expired map[string]bool
	// MassOutage is set while so few hosts are reachable that none may receive new instances.
	MassOutage bool
	// GatewayByHost maps a host to a reachable gateway that it is connected to.
	GatewayByHost map[string]string
	// Retired reports whether an operator retired the host. It may be nil.
	Retired func(host string) bool
	// Revoked is the set of hosts whose identity is revoked. Their processes may still run.
	Revoked map[string]bool
	// Draining is the set of hosts that an operator is draining.
	Draining map[string]bool
	// ZoneLimits holds the zones that are evacuated or in a shift-back.
	ZoneLimits ZoneLimits
	// AssignedSlots returns the number of slots on each host, which may not have started yet. It may be nil.
	AssignedSlots func() map[string]int
	// Reservations returns the memory reserved on hosts. It may be nil.
	Reservations func() *Reservations
	// VolumeHost returns the [Volume.Host] of the named volume, or else a host that reports having its
	// data. It may be nil.
	VolumeHost func(name string) string
	// CheckReconciled returns an error while a host's use of volumes is unknown, because it has not
	// reported since the store was restored. It may be nil.
	CheckReconciled func() error
	// DoubtfulVolumes maps each volume to a host that declared it, and was retired before it could tell a
	// restored store whether it had the data. It may be nil.
	DoubtfulVolumes func() map[string]string
	// Shortage returns the [Snapshot.Shortage] of the named service. It may be nil.
	Shortage func(service string) error
	// Demand returns the service's current demand. It may be nil.
	Demand func(*Snapshot) Demand
	// Busy returns IDs that include those of the revision's instances that have a request or a task. It may
	// be nil.
	Busy func(Revision) []string
	// RecentlyScaled reports whether hosts may not have received the revision's newest slots from the
	// autoscaler yet. It may be nil.
	RecentlyScaled func(revision string) bool
	// Gateways lists the registered gateways, sorted by name.
	Gateways []KnownGateway
	// StaleCallers returns the clients whose cached endpoint lists may still include any of the instances.
	// It may be nil.
	StaleCallers func(service string, instances []string) routing.StaleCallers
	// Incarnation and Sequence identify the store and its last commit.
	Incarnation string
	Sequence    uint64
	// LostPeriod is that of the latest restore from a backup.
	LostPeriod LostPeriod
	// RetryDue reports whether a saga's retry delay has elapsed on the leader's clock.
	RetryDue func(rec saga.Record) bool
	// CannotResumeReason returns why this build cannot resume an unfinished saga, or "" if it can.
	CannotResumeReason func(rec saga.Record) string
	// UnusedDuration returns how long the leader has observed the revision to be unused.
	UnusedDuration func(revision string) time.Duration
	// WarmExpired reports whether the revision has been kept for a fast rollback for long enough.
	WarmExpired func(revision string) bool
	// ExitsToRecord returns how many of a slot's unexpected exits to add to the event history now.
	ExitsToRecord func(slotKey string, totalExits int) int
	// RecentExitEvents reports whether exits of the service were recorded within the period. It may be nil.
	RecentExitEvents func(service string, period time.Duration) bool
	// StrayDuration returns how long the process with this [SlotKey] has been seen running unassigned.
	StrayDuration func(slotKey string) time.Duration
	// Ejected reports whether a once-ready instance now fails its health checks, or an instance is
	// overridden. It may be nil.
	Ejected func(service, instance string) bool
	// Overridden reports whether an operator keeps an instance out of rotation. It may be nil.
	Overridden func(service, instance string) bool
	// Unverified reports whether an instance is not ready, or nothing is reporting on its health. It
	// may be nil.
	Unverified func(service, instance string) bool
	// UnhealthyReason returns why placement avoids the host, or "". It may be nil.
	UnhealthyReason func(host string) string
	// Failures records where programs have failed, so that placement avoids those hosts. It may be nil.
	Failures *FailureLog
	avoided  map[string]bool // see Avoiding
	// IdleFor returns how long the service is known to have had no requests. If it is nil, services do
	// not go to sleep.
	IdleFor func(service string) time.Duration
	// ActivatorProblem returns why no gateway can wake the service, if none can. It may be nil.
	ActivatorProblem func(service string) (alert.Alert, bool)
}

// KnownGateway is a registered gateway and its current state.
type KnownGateway struct {
	Gateway
	// State is nil if the gateway has not reported to this leader.
	State *routing.GatewayState
	// SinceLastSeen is the time since the last contact, on the leader's clock.
	SinceLastSeen time.Duration
}

// KnownGateways joins membership records with reported states, which may be in any order. termAge is
// the time since the leader was elected and caps SinceLastSeen.
func KnownGateways(members []Gateway, states []routing.GatewayState, termAge time.Duration) []KnownGateway {
	byName := make(map[string]*routing.GatewayState, len(states))
	for i := range states {
		byName[states[i].Name] = &states[i]
	}
	out := make([]KnownGateway, 0, len(members))
	for _, m := range members {
		k := KnownGateway{Gateway: m, State: byName[m.Name], SinceLastSeen: termAge}
		if k.State != nil {
			k.SinceLastSeen = min(k.State.SinceLastSeen, termAge)
		}
		out = append(out, k)
	}
	return out
}

// Revision returns the named revision, or the zero Doc.
func (s *Snapshot) Revision(name string) Doc[Revision] {
	for i := len(s.Revisions) - 1; i >= 0; i-- { // those in use are usually the newest
		if s.Revisions[i].Value.Name == name {
			return s.Revisions[i]
		}
	}
	return Doc[Revision]{}
}

// Saga returns the saga with the given ID, or the zero Doc.
func (s *Snapshot) Saga(id string) Doc[saga.Record] {
	for _, r := range s.Sagas {
		if r.Value.ID == id {
			return r
		}
	}
	return Doc[saga.Record]{}
}

// NextRevisionNumber returns the number for a new revision. It skips numbers that running processes
// use, so that leftovers of a deleted service or replaced store are not mistaken for that revision.
func (s *Snapshot) NextRevisionNumber(cs *ClusterState) int32 {
	n := s.Catalog.Value.LastRevision
	for _, r := range s.Revisions {
		n = max(n, r.Value.Number)
	}
	for _, i := range cs.InstancesOf(s.Service) {
		n = max(n, revisionNumber(s.Service, i.Revision))
	}
	// Rejected reports are untrusted, so they cannot raise the number; only their names are skipped.
	taken := map[int32]bool{}
	for _, h := range cs.Hosts {
		for _, i := range h.Rejected {
			taken[revisionNumber(s.Service, i.Revision)] = true
		}
	}
	for taken[n+1] {
		n++
	}
	return n + 1
}

// revisionNumber parses the number from a revision name. It returns zero if the name does not belong
// to the service.
func revisionNumber(service, revision string) int32 {
	digits, ok := strings.CutPrefix(revision, service+"-")
	n, err := strconv.ParseInt(digits, 10, 31) // 31 bits, so that n+1 cannot overflow
	if !ok || err != nil || n < 0 || RevisionName(service, int32(n)) != revision {
		return 0
	}
	return int32(n)
}

// Empty reports whether the service has no records.
func (s *Snapshot) Empty() bool {
	return !s.Desired.Exists() && !s.Catalog.Exists() && !s.Routes.Exists() &&
		len(s.Revisions)+len(s.Sagas)+len(s.Events)+len(s.Claims)+len(s.Corrupt) == 0
}

// Referenced reports whether the revision is the latest one or a traffic target.
func (c Catalog) Referenced(revision string) bool {
	return c.Latest == revision ||
		slices.ContainsFunc(c.Traffic, func(p TrafficShare) bool { return p.Revision == revision })
}

// KeepsRunning reports whether the revision is the latest, a traffic target or kept for rollback.
func (c Catalog) KeepsRunning(revision string) bool {
	return c.Referenced(revision) || revision != "" && c.Warm == revision
}

// RevisionName returns a name such as web-00001.
func RevisionName(service string, number int32) string {
	return fmt.Sprintf("%s-%05d", service, number)
}

// RequestGroup returns the name of the revision's request group: "SERVICE.GROUP" if the template sets
// a group, or else the revision name. Two services therefore never share a request group.
func (r Revision) RequestGroup() string {
	if r.Template.Group != "" {
		return r.Service + "." + r.Template.Group
	}
	return r.Name
}

// Assignment returns the command that makes a host run an instance of r in the given slot. minReady
// is how long a new process must be live before it replaces an old one.
func (r Revision) Assignment(slot string, minReady time.Duration) Assignment {
	return Assignment{
		Slot: slot, Service: r.Service, Revision: r.Name, RevisionUID: r.UID, Group: r.RequestGroup(),
		Template: r.Template, UserNumber: r.UserNumber, RestartGeneration: r.RestartGeneration, MinReady: minReady,
	}
}

// Owns reports whether the process has this revision's name and UID.
func (r Revision) Owns(i fleet.Instance) bool {
	return i.Revision == r.Name && i.RevisionUID == r.UID
}

// Processes returns this revision's processes in the given slot, as last reported by the hosts.
func (r Revision) Processes(slot string, cs *ClusterState) []fleet.Instance {
	if cs.Reports == nil {
		return nil
	}
	list := cs.Reports(r.Service).BySlot[slot]
	for i := range list {
		if list[i].RevisionUID != r.UID {
			return filter(list, func(i fleet.Instance) bool { return i.RevisionUID == r.UID })
		}
	}
	return list
}

// EffectiveReadyTimeout returns how long instances may take to become ready. Unless ReadyTimeout is
// set, that is a minute, or longer if the probes allow a slower start.
func (t Template) EffectiveReadyTimeout() time.Duration {
	const margin = 30 * time.Second // to launch the instance, and for it to stay live
	return cmp.Or(max(t.ReadyTimeout, 0), max(time.Minute, t.Probes.timeToReady()+margin))
}

// MaxConcurrency returns Concurrency or its default.
func (t Template) MaxConcurrency() int {
	return cmp.Or(max(t.Concurrency, 0), DefaultConcurrency)
}

// DrainTime returns how long a stopping instance may take to finish its in-flight requests.
func (t Template) DrainTime() time.Duration {
	return cmp.Or(max(t.Drain, 0), routetable.DefaultDrainTimeout)
}

// filter returns a new slice with the elements that match, or nil if none does.
func filter[T any](list []T, match func(T) bool) (out []T) {
	for _, v := range list {
		if match(v) {
			out = append(out, v)
		}
	}
	return out
}
