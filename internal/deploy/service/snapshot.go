package service

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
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
	LastRoutes *routing.Route
	// DesiredDigest is the digest of Desired.Template.
	DesiredDigest string
	// Hold and Dependencies are derived from the other workloads of the application. Only the controller sets them.
	Hold         Hold
	Dependencies []string // see [Application.Dependencies]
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
	doc, _ := list.Find(s.Sagas, func(d Doc[saga.Record]) bool { return d.Value.ID == id })
	return doc
}

// HighestRevisionNumber returns the highest number that the records or a running process have used.
func (s *Snapshot) HighestRevisionNumber(cs *ClusterState) int32 {
	n := s.Catalog.Value.LastRevision
	for _, r := range s.Revisions {
		n = max(n, r.Value.Number)
	}
	for _, i := range cs.InstancesOf(s.Service) {
		n = max(n, revisionNumber(s.Service, i.Revision))
	}
	return n
}

// NextRevisionNumber returns the number for a new revision. It skips numbers that running processes
// use, so that leftovers of a deleted service or replaced store are not mistaken for that revision.
func (s *Snapshot) NextRevisionNumber(cs *ClusterState) int32 {
	n := s.HighestRevisionNumber(cs)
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
	if !ok || err != nil || n < 0 || workload.RevisionName(service, int32(n)) != revision {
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
func (r Revision) Assignment(slot string, minReady time.Duration) workload.Assignment {
	return workload.Assignment{
		Slot: slot, Service: r.Service, Revision: r.Name, RevisionUID: r.UID, Group: r.RequestGroup(),
		Template: r.Template, UserNumber: r.UserNumber, RestartGeneration: r.RestartGeneration, MinReady: minReady,
	}
}

// Owns reports whether the process has this revision's name and UID.
func (r Revision) Owns(i fleet.Instance) bool {
	return i.Revision == r.Name && i.RevisionUID == r.UID
}

// Processes returns this revision's processes in the given slot, as last reported by its host. After a restore,
// another host can have a process with the same slot ID.
func (r Revision) Processes(slot Slot, cs *ClusterState) []fleet.Instance {
	instances := cs.Reports(r.Service).BySlot[slot.ID]
	for i := range instances {
		if instances[i].RevisionUID != r.UID || instances[i].Host != slot.Host {
			return list.Filter(instances, func(i fleet.Instance) bool { return i.RevisionUID == r.UID && i.Host == slot.Host })
		}
	}
	return instances
}

// CorruptRecordMessage describes a corrupt record that prevents planning, or returns "". Corrupt
// routes are ignored, because they can be republished.
func (s *Snapshot) CorruptRecordMessage() string {
	for _, b := range s.Corrupt {
		switch b.Kind {
		case KindDesired.Name, KindCatalog.Name, KindRevision.Name, KindSaga.Name:
			return fmt.Sprintf("cannot read %s record %s (version %d): %s; repair it or remove it from the store", b.Kind, b.Name, b.Version, b.Problem)
		}
	}
	return ""
}

// MatchesDesired reports whether r has the desired template, with no forced redeploy since.
func (s *Snapshot) MatchesDesired(r Revision) bool {
	return r.Digest == s.DesiredDigest && r.Force == s.Desired.Value.Force
}

// ActiveRevisions returns the latest revision and those in the traffic split. If a revision is
// configured to run alone ([workload.HandoverExclusive]), the one with the most traffic wins any conflict.
func (s *Snapshot) ActiveRevisions() (active []Doc[Revision]) {
	for i := range s.Revisions {
		r := &s.Revisions[i].Value
		switch {
		case !s.Catalog.Value.Referenced(r.Name) || s.MustStayStopped(*r):
		case active == nil:
			active = s.Revisions[i : i+1 : i+1] // usually there is no other, and a revision is slow to copy
		default:
			active = append(active, s.Revisions[i])
		}
	}
	return active
}

// MainRevision returns the revision with the most traffic or, for a pool, the one in use. It returns false if the
// workload has never been deployed successfully.
func (s *Snapshot) MainRevision() (Revision, bool) {
	name, highest := s.EffectiveLatestRevision(), 0
	for _, share := range s.Catalog.Value.Traffic {
		if share.Percent > highest {
			name, highest = share.Revision, share.Percent
		}
	}
	r := s.Revision(name)
	return r.Value, r.Exists()
}
