package service

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// A worker pool has the records of a service, except for Routes. Its catalog gives all "traffic" to
// one revision, which thereby has the right to lease tasks. See docs/adr/0050.

// IsPool reports whether d describes a worker pool.
func (d Desired) IsPool() bool { return d.Template.Kind == workload.PoolWorkload }

// IsPool reports whether the records belong to a worker pool.
func (s *Snapshot) IsPool() bool { return s.Desired.Value.IsPool() }

// checkPool rejects the settings that make no sense for a pool.
func (d Desired) checkPool() error {
	split := len(d.Traffic) > 1 || slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Tag != "" })
	switch {
	case d.Template.Kind == workload.JobWorkload:
		return naming.Invalidf("run: fairlead job deploy "+d.Service, "a job cannot be deployed as a service or pool")
	case !d.IsPool():
	case len(d.HostNames) > 0 || d.ClusterLocal:
		return naming.Invalidf("remove the setting", "a pool has no port, so it cannot have host names or a visibility")
	case split:
		return naming.Invalidf("to return to an earlier revision, run: fairlead rollback "+d.Service,
			"a pool runs one revision at a time, so it cannot have a traffic split or tags")
	}
	return nil
}

// CheckKind returns an error unless d is of the wanted kind. verb is the command that was run, such
// as "deploy", and must exist for both services and pools.
func (d Desired) CheckKind(want workload.WorkloadKind, verb string) error {
	kind := d.Template.Kind
	if kind == want {
		return nil
	}
	hint := fmt.Sprintf("run: %s %s", kind.Command(verb), d.Service)
	if verb == "deploy" {
		hint = fmt.Sprintf("choose another name or, to update the %s, %s", kind.Noun(), hint)
	}
	if d.Deleted {
		hint = "it is being deleted; retry when that has finished"
	}
	return naming.Invalidf(hint, "%s is a %s, not a %s", d.Service, kind.Noun(), want.Noun())
}

// RequirePort returns an error if d is a pool. missing names what the request needs, such as "traffic".
func (d Desired) RequirePort(missing string) error {
	if !d.IsPool() {
		return nil
	}
	return naming.Invalidf(fmt.Sprintf("run `fairlead status %s`", d.Service),
		"%s is a pool, so it has no %s", d.Service, missing)
}

// ErrNotPoolWorker means that an assignment belongs to no stored revision of a pool.
var ErrNotPoolWorker = errors.New("the instance does not belong to a worker pool")

// PoolWorker returns the queue of the worker's revision, which may be "", and whether the worker may
// lease new tasks. It may only while its revision is the serving one and its slot is not leaving.
func (s *Snapshot) PoolWorker(p fleet.Placement) (queue string, mayLease bool, err error) {
	r := s.Revision(p.Revision).Value
	if r.Template.Kind != workload.PoolWorkload || r.UID != p.RevisionUID {
		return "", false, ErrNotPoolWorker
	}
	placed := slices.ContainsFunc(slices.Concat(r.Slots, r.ReplacedSlots()), func(slot Slot) bool { return slot.ID == p.Slot && slot.Host == p.Host })
	serving := s.Catalog.Value.Serves(r.Name) && !s.Desired.Value.Deleted
	return r.Template.Queue, placed && serving, nil
}

// UsesQueue reports whether the pool's desired, active or running revisions lease from the queue.
func (s *Snapshot) UsesQueue(queue string) bool {
	return s.IsPool() && (s.Desired.Value.Template.Queue == queue || slices.ContainsFunc(s.Revisions, func(r Doc[Revision]) bool {
		return r.Value.Template.Queue == queue && (s.Catalog.Value.Referenced(r.Value.Name) || len(r.Value.Slots) > 0)
	}))
}

// CollectDelay returns how long a revision must be unused before it is stopped. A pool's is stopped at
// once, because its workers may do work for as long as they run. So is that of a stopped service, and
// that of one without a main port, which may be a worker.
func (s *Snapshot) CollectDelay() time.Duration {
	if s.IsPool() || s.Stopped() || s.Desired.Value.Template.OnlyTunnel() {
		return 0
	}
	return CollectAfter
}

// Summary describes which revisions are in use, as in "web-00002 serves all traffic".
func (c Catalog) Summary(kind workload.WorkloadKind) string {
	switch active := Primary(c.Traffic); {
	case kind != workload.PoolWorkload:
		return c.TrafficSummary()
	case active == "":
		return c.Service + " has no active revision"
	default:
		return active + " is the active revision"
	}
}
