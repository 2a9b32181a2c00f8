// Package desired writes the desired state of services. Every write is conditional on the records
// that it was derived from. The controller acts on the result.
package desired

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Writer changes the desired state of services.
type Writer struct {
	Store     store.Store
	State     *state.Reader
	Artifacts *artifact.Store
	Registry  image.Client
	// MinReady is how long the controller requires an instance to stay live.
	MinReady time.Duration
	Secrets  *secret.Store
	// EnsureQueue creates a pool's queue unless it exists.
	EnsureQueue func(ctx context.Context, name string) error
	// IsShared reports whether a team has an attachment only through the named workload. tenant is as in [service.Desired].
	// It may be nil.
	IsShared func(ctx context.Context, workload, tenant string, a workload.Attachment) (bool, error)

	// Diff returns the settings that differ, without credentials. It may be nil.
	Diff func(before, after service.Desired) []service.FieldChange
	// BeforeCommit is told of each desired state that is about to be committed. It may be nil.
	BeforeCommit func(ctx context.Context, d service.Desired)

	queueUse sync.RWMutex // orders the deletion of queues and the changes that make pools use them
}

// Request identifies the service to change and the author of the change.
type Request struct {
	Service string
	Author  service.Author
	// ExpectedGeneration makes the request fail if the service is at another generation. Zero disables
	// the check, except in Deploy, where it requires a new or deleted service.
	ExpectedGeneration int32
	// Batch means that the caller commits the change, and checks just before that its artifacts are stored.
	Batch bool
	// DryRun means that the change will not be committed, so its image need not be resolved.
	DryRun bool

	comparing bool // for a diff, whose manifests may also declare the runtime that they use
}

const maxAttempts = 5 // for a write that conflicts with concurrent writes

// change is an uncommitted update of a service's desired state.
type change struct {
	records.Tx
	oldState *service.Desired // nil for a new service
	version  uint64           // store version of oldState
	newState service.Desired
	action   string // names the change in the event log, such as "scale"
	tenant   string // see [service.Author]

	// Only [Writer.update] sets these. rolloutErr says why rollout could not be read.
	rollout    rolloutState
	rolloutErr error

	needsIsolation bool // see [workload.UserNumber]
}

// checkVolumeMove refuses a change that would reverse a [service.VolumeMove].
func (w *Writer) checkVolumeMove(ctx context.Context, c *change) error {
	d := c.newState
	if d.Deleted || c.action == "abort" || len(d.Template.AllVolumes()) == 0 {
		return nil
	}
	catalog, _, _, err := records.Get(ctx, w.Store, service.KindCatalog, d.Service)
	if err != nil || catalog.VolumeMove.From == "" {
		return err
	}
	revisions, err := w.State.Revisions(ctx, d.Service)
	if catalog.VolumeMove.Forbids(d) || slices.ContainsFunc(revisions, func(r service.Revision) bool {
		added := d.TargetsRevision(r.Name) && (c.oldState == nil || !c.oldState.TargetsRevision(r.Name))
		return added && catalog.VolumeMove.Forbids(service.Desired{Template: r.Template, Force: r.Force})
	}) {
		return errcode.New(errcode.Invalid, "nothing was changed", "%s", catalog.VolumeMove.Advice(d.Service))
	}
	return err
}

// commit atomically stores the new desired state and an event, and reserves the service's name and
// host names so that no other service can take them.
func (w *Writer) commit(ctx context.Context, c *change) error {
	name := c.newState.Service
	if err := cmp.Or(w.checkPreviewsOf(ctx, c), w.checkVolumeMove(ctx, c)); err != nil {
		return err
	}
	c.Essential = c.newState.Deleted || c.oldState != nil && !c.oldState.Deleted // any change may be a recovery
	created := !c.newState.Deleted && (c.oldState == nil || c.oldState.Deleted)
	var allocation records.Tx
	var err error
	if created {
		if c.newState.UserNumber, err = w.allocateUserNumber(ctx, &allocation, name, c.newState.By); err != nil {
			return err
		}
	} else if c.oldState != nil {
		c.newState.UserNumber, c.newState.Tenant = c.oldState.UserNumber, c.oldState.Tenant
	}
	c.newState.UserNumber = withWorkloadUID(c.newState.UserNumber)
	c.newState.Tenant = cmp.Or(c.tenant, c.newState.Tenant)
	if c.needsIsolation {
		c.newState.UserNumber.NeedsIsolation = true
	}
	w.describe(c)
	if w.BeforeCommit != nil {
		w.BeforeCommit(ctx, c.newState)
	}
	records.Put(&c.Tx, service.KindDesired, name, c.version, c.newState) // first, so that its conflict is the one reported
	c.Add(allocation.Writes...)
	if created && c.oldState == nil {
		err = ownership.Claim(ctx, w.Store, &c.Tx, name, ownership.Host)
	} else if created {
		err = ownership.Reclaim(ctx, w.Store, &c.Tx, name)
	}
	if err != nil {
		return err
	}
	reason, hostNames := alert.Reason("ChangeRequested"), c.newState.HostNames
	if c.newState.Deleted {
		reason, hostNames = "DeleteRequested", nil
	}
	if c.newState.Deleted && !ownership.Outlives(ctx, w.Store, name) {
		c.Add(ownership.DeleteExport(name))
	}
	for _, host := range hostNames {
		if err := w.claimHostName(ctx, c, host); err != nil {
			return err
		}
	}
	addEvent(&c.Tx, alert.Event{
		Service: name, At: c.newState.At, Generation: c.newState.Generation,
	}.WithAlert(alert.New(reason, "{change} requested by {by}", c.action, cmp.Or(c.newState.By, "unknown"))))
	err = c.Commit(ctx, w.Store)
	if conflict := store.AsConflict(err); conflict != nil && conflict.Key == (store.Key{Kind: service.KindDesired.Name, Name: name}) {
		if conflict.Current.Version == 0 && c.oldState.Deleted {
			return err // the deletion has just finished, so the caller can try again
		}
		return conflictError(name, conflict.Current)
	}
	return err
}

func addEvent(tx *records.Tx, e alert.Event) {
	e.Kind = "desired"
	records.Put(tx, alert.KindEvent, e.Service+"."+ulid.Make().String(), 0, e)
}

// claimHostName reserves a host name for c's service, unless another existing service owns it. The
// controller releases the name once no route uses it.
func (w *Writer) claimHostName(ctx context.Context, c *change, host string) error {
	tenant := c.tenant
	claim, version, found, err := records.Get(ctx, w.Store, service.KindHostName, host)
	switch {
	case err != nil:
		return err
	case !found:
	case claim.Service != c.newState.Service:
		if err := w.checkOwnerDeleted(ctx, claim, host, &c.Tx); err != nil {
			return err
		}
	case c.oldState != nil && !c.oldState.Deleted && slices.Contains(c.oldState.HostNames, host):
		c.RequireVersion(service.KindHostName, host, version)
		return nil
	default:
		tenant = cmp.Or(tenant, claim.Tenant)
	}
	records.Put(&c.Tx, service.KindHostName, host, version, service.HostNameClaim{Service: c.newState.Service, Tenant: tenant})
	return nil
}

// conflictError describes the concurrent change that made a write fail.
func conflictError(name string, current store.Document) error {
	hint := fmt.Sprintf("check `fairlead get %s`, then retry", name)
	var d service.Desired
	if current.Version == 0 {
		return errcode.New(errcode.Conflict, hint, "service %s was deleted by another request; nothing was changed", name)
	}
	if err := json.Unmarshal(current.Body, &d); err != nil {
		return errcode.New(errcode.Conflict, hint, "service %s was modified by another request; this change was not applied", name)
	}
	return generationConflictError(d, hint)
}

func generationConflictError(d service.Desired, hint string) error {
	return errcode.New(errcode.Conflict, hint, "service %[2]s is now at generation %[1]d, "+
		"written by %[3]s; this change was not applied", d.Generation, d.Service, cmp.Or(d.By, "unknown"))
}

// checkOwnerDeleted returns an error if the service that claimed a host name still exists. Otherwise
// it makes tx conditional on that service's absence.
func (w *Writer) checkOwnerDeleted(ctx context.Context, claim service.HostNameClaim, host string, tx *records.Tx) error {
	owner := claim.Service
	d, _, exists, err := records.Get(ctx, w.Store, service.KindDesired, owner)
	switch {
	case err != nil:
		return err
	case claim.Exposed: // released in the same commit as its exposure, so still in use
	case !exists:
		tx.RequireVersion(service.KindDesired, owner, 0)
		return nil
	case d.Deleted || !slices.Contains(d.HostNames, host):
		return errcode.New(errcode.Unavailable, "retry in a few seconds", "host name %s is still being released by service %s", host, owner)
	}
	return errcode.New(errcode.Invalid, "choose another host name, or remove it from service "+owner+" first",
		"host name %s is already used by service %s", host, owner)
}

// retryOnConflict calls attempt, up to maxAttempts times, while it returns a store conflict.
func retryOnConflict(attempt func() error) error {
	var err error
	for range maxAttempts {
		if err = attempt(); store.AsConflict(err) == nil {
			return err
		}
	}
	return err
}

// commitWithQueue is like commit, but first claims the volumes and creates the queue that the workload
// begins to use.
func (w *Writer) commitWithQueue(ctx context.Context, c *change) error {
	var before workload.Template
	if c.oldState != nil && !c.oldState.Deleted {
		before = c.oldState.Template
	}
	if err := w.claimVolumes(ctx, &c.Tx, c.newState.Service, before, c.newState.Template); err != nil {
		return err
	}
	if queue := c.newState.Template.Queue; queue != "" && queue != before.Queue {
		w.queueUse.RLock()
		defer w.queueUse.RUnlock()
		if err := w.EnsureQueue(ctx, queue); err != nil {
			return err
		}
	}
	return w.commit(ctx, c)
}

// IfQueueUnused calls remove unless a pool uses the queue. No pool can begin to use it meanwhile.
func (w *Writer) IfQueueUnused(ctx context.Context, queue string, remove func() error) error {
	w.queueUse.Lock()
	defer w.queueUse.Unlock()
	all, err := w.State.Services(ctx)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].UsesQueue(queue) {
			refusal := errcode.New(errcode.Conflict, "first run `fairlead delete "+name+"`, or deploy it with another --queue",
				"cannot delete queue %s: pool %s uses it", queue, name)
			return &state.InUseError{Refusal: refusal, Object: "queue " + queue, Workloads: []string{name}}
		}
	}
	return remove()
}
