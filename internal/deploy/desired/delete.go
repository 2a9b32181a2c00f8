package desired

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Delete marks a service as deleted and returns its generation. It also accepts a service that exists
// only in a gateway's cached routes, so that the gateway learns of the removal.
func (w *Writer) Delete(ctx context.Context, r Request) (int32, error) {
	d, _, err := w.State.Desired(ctx, r.Service)
	if action := w.orphanDeletion(ctx, r.Service, err); action != "" {
		d = service.Desired{Service: r.Service, Generation: 1, Deleted: true, By: r.Author.By, At: r.Author.At}
		if err := d.Validate(); err != nil {
			return 0, err
		}
		return d.Generation, retryOnConflict(func() error { return w.deleteOrphan(ctx, &change{newState: d, action: action}) })
	}
	if err != nil || d.Deleted {
		return d.Generation, err
	}
	return w.update(ctx, r, "delete", func(c *change) (service.Desired, error) {
		return c.oldState.Delete(r.Author), nil
	})
}

// deleteOrphan commits the tombstone in c for a name without desired state, and ends its exposure.
func (w *Writer) deleteOrphan(ctx context.Context, c *change) error {
	name := c.newState.Service
	if claimed, err := ownership.ClaimForDeletion(ctx, w.Store, &c.Tx, name); err != nil {
		return err
	} else if !claimed {
		return w.State.NotFound(ctx, name)
	}
	_, ix, err := w.State.AccessRecords(ctx, name)
	if err != nil {
		return err
	}
	if e := ix.Exposure(name); e.Exists() {
		c.Delete(policy.KindExposure, name, e.Version)
		if err := w.setExposedHostNames(ctx, &c.Tx, Request{Service: name}, e, nil); err != nil {
			return err
		}
	}
	return w.commit(ctx, c)
}

// orphanDeletion describes the deletion of a workload that is not in the store, but that a gateway or
// host still has, or of what another kind of service has left. Otherwise it returns "". readErr is the result
// of reading its desired state.
func (w *Writer) orphanDeletion(ctx context.Context, name string, readErr error) string {
	if !errors.Is(readErr, errcode.NotFound) {
		return ""
	}
	if gateway := w.State.GatewayWithOrphanedRoute(name); gateway != "" {
		return "deletion of the orphaned route on gateway " + gateway
	}
	if host := w.State.HostRunning(name); host != "" {
		return "deletion of the orphaned instances on host " + host
	}
	if _, err := w.Store.Get(ctx, ownership.RegisteredSettingsKey(name)); err == nil {
		return "deletion of the registered service's settings"
	}
	if former, _ := ownership.FormerOwner(ctx, w.Store, name); former != "" {
		return "deletion of the " + ownership.DescribeSource(former) + " service's settings"
	}
	return ""
}

// DeleteRevision deletes the record of a revision that is neither running nor referenced.
func (w *Writer) DeleteRevision(ctx context.Context, r Request, revision string) error {
	return w.deleteRevision(ctx, r, revision, retentionReason)
}

// ReleaseUploads deletes a revision to make room for other uploads, unless a rollback could choose it.
func (w *Writer) ReleaseUploads(ctx context.Context, name, revision string) error {
	r := Request{Service: name, Author: service.Author{By: "--max-artifacts", At: time.Now()}}
	return w.deleteRevision(ctx, r, revision, func(s *service.Snapshot, cs *service.ClusterState, rev service.Revision) (reason, hint string) {
		c := s.Catalog.Value
		revisions := wire.MapSlice(s.Revisions, func(doc service.Doc[service.Revision]) service.Revision { return doc.Value })
		choice, _ := service.ChooseRollback(s.Desired.Value, c, revisions, "") // there may be none
		if slices.Contains([]string{choice.Revision, c.Verified, c.Rollout.Baseline}, rev.Name) {
			return "a rollback would return to it", ""
		}
		return retentionReason(s, cs, rev)
	})
}

// retention returns why a revision must be kept, with a hint, or "".
type retention func(*service.Snapshot, *service.ClusterState, service.Revision) (reason, hint string)

func (w *Writer) deleteRevision(ctx context.Context, r Request, revision string, mustKeep retention) error {
	if err := naming.CheckServiceName(r.Service); err != nil {
		return err
	}
	revisions, err := w.State.Revisions(ctx, r.Service)
	if err != nil {
		return err
	}
	revision = service.ResolveAlias(revisions, revision)
	return retryOnConflict(func() error {
		if _, _, err := w.State.Desired(ctx, r.Service); err != nil {
			return err
		}
		s, cs, err := w.State.Snapshot(ctx, r.Service)
		if err != nil {
			return err
		}
		rev := s.Revision(revision)
		if !rev.Exists() {
			return errcode.New(errcode.NotFound, "to list revisions: fairlead rollout history "+r.Service,
				"service %[2]s has no revision %[1]q", revision, r.Service)
		}
		if reason, hint := mustKeep(s, cs, rev.Value); reason != "" {
			return errcode.New(errcode.Conflict, hint, "cannot delete revision %s: %s", rev.Value.Name, reason)
		}
		var tx records.Tx
		tx.RequireVersion(service.KindDesired, s.Service, s.Desired.Version)
		tx.RequireVersion(service.KindCatalog, s.Service, s.Catalog.Version)
		tx.RequireVersion(service.KindRoutes, s.Service, s.Routes.Version)
		tx.Delete(service.KindRevision, revision, rev.Version)
		addEvent(&tx, alert.Event{
			Service: s.Service, At: r.Author.At, Generation: s.Desired.Value.Generation, Revision: revision,
		}.WithAlert(alert.New("RevisionDeleted", "revision {revision} deleted by {by}", revision, cmp.Or(r.Author.By, "unknown"))))
		return tx.Commit(ctx, w.Store)
	})
}

// retentionReason returns why a revision cannot be deleted, with a hint, or "" if it can be.
func retentionReason(s *service.Snapshot, w *service.ClusterState, r service.Revision) (reason, hint string) {
	traffic := fmt.Sprintf("move its traffic first: fairlead traffic %s REVISION=PERCENT", s.Service)
	for _, p := range s.Catalog.Value.Traffic {
		if p.Revision == r.Name && p.Percent > 0 {
			return fmt.Sprintf("it receives %d%% of the traffic", p.Percent), traffic
		}
		if p.Revision == r.Name && p.Tag != "" {
			return "tag " + p.Tag + " points to it", fmt.Sprintf("remove the tag first: fairlead traffic %s --tag %s-", s.Service, p.Tag)
		}
	}
	if s.Catalog.Value.Latest == r.Name {
		return "it is the latest revision", "deploy a new revision first"
	}
	if s.Desired.Value.TargetsRevision(r.Name) {
		return "the desired traffic split includes it", traffic
	}
	wait := fmt.Sprintf("run `fairlead explain %s` to see how long it is retained", s.Service)
	if inUse := s.RetentionReason(r); inUse != "" {
		return inUse, wait
	}
	if reached, ok := s.Routing().Reachability(w).MayRouteToRevision(r.Name); ok {
		return reached, wait
	}
	switch {
	case len(r.Slots)+len(r.Leaving) > 0:
		return "its instances have not been stopped yet", wait
	case s.Desired.Value.Force == r.Force && s.DesiredDigest == r.Digest:
		return "it matches the desired state and would be deployed again", "deploy a different revision first"
	case r.Number > s.Catalog.Value.LastRevision:
		return "its revision number would be reused", wait
	}
	return "", ""
}
