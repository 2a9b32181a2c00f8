package desired

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Delete writes a tombstone, unless there is one. A service that only a gateway still routes gets
// one too, so that its removal is published.
func (w *Writer) Delete(ctx context.Context, r Request) (int32, error) {
	d, _, err := w.State.Desired(ctx, r.Service)
	if gateway := w.State.OrphanGateway(r.Service); errors.Is(err, errcode.NotFound) && gateway != "" {
		d = service.Desired{Service: r.Service, Generation: 1, Deleted: true, By: r.Author.By, At: r.Author.At}
		if err := d.Check(); err != nil {
			return 0, err
		}
		verb := fmt.Sprintf("delete of what only gateway %s remembers", gateway)
		return d.Generation, w.commit(ctx, &change{next: d, verb: verb})
	}
	if err != nil || d.Deleted {
		return d.Generation, err
	}
	return w.edit(ctx, r, "delete", func(c *change) (service.Desired, error) {
		return c.old.Delete(r.Author), nil
	})
}

// DeleteRevision deletes the record of a revision that is neither running nor referenced.
func (w *Writer) DeleteRevision(ctx context.Context, r Request, revision string) error {
	return retry(func() error {
		if _, _, err := w.State.Desired(ctx, r.Service); err != nil {
			return err
		}
		s, world, err := w.State.Snapshot(ctx, r.Service)
		if err != nil {
			return err
		}
		rev := s.Revision(revision)
		if !rev.Exists() {
			return errcode.New(errcode.NotFound, "list them by: fairlead rollout history "+r.Service, "there is no revision %q of service %s", revision, r.Service)
		}
		if why, hint := keptFor(s, world, rev.Value); why != "" {
			return errcode.New(errcode.Conflict, hint, "revision %s is not deleted: %s", rev.Value.Name, why)
		}
		var tx records.Tx
		tx.Check(service.KindDesired, s.Service, s.Desired.Version)
		tx.Check(service.KindCatalog, s.Service, s.Catalog.Version)
		tx.Check(service.KindRoutes, s.Service, s.Routes.Version)
		tx.Delete(service.KindRevision, revision, rev.Version)
		addEvent(&tx, event.Event{
			Service: s.Service, At: r.Author.At, Generation: s.Desired.Value.Generation, Revision: revision,
		}.With(alert.New("RevisionDeleted", "the record of {revision} deleted by {by}", revision, cmp.Or(r.Author.By, "somebody"))))
		return tx.Commit(ctx, w.Store)
	})
}

// keptFor says why the revision's record is needed, and what to do; an empty
// why says that it is not.
func keptFor(s *service.Snapshot, w *service.World, r service.Revision) (why, hint string) {
	traffic := fmt.Sprintf("move it first: fairlead traffic %s REVISION=PERCENT", s.Service)
	for _, p := range s.Catalog.Value.Traffic {
		if p.Revision == r.Name && p.Percent > 0 {
			return fmt.Sprintf("%d%% of the traffic goes to it", p.Percent), traffic
		}
		if p.Revision == r.Name && p.Tag != "" {
			return "tag " + p.Tag + " leads to it", fmt.Sprintf("remove the tag first: fairlead traffic %s --tag %s-", s.Service, p.Tag)
		}
	}
	if s.Catalog.Value.Latest == r.Name {
		return "it is the latest revision", "deploy another first"
	}
	if s.Desired.Value.Names(r.Name) {
		return "traffic is asked to go to it", traffic
	}
	wait := fmt.Sprintf("`fairlead explain %s` says until when", s.Service)
	if kept := s.KeptBy(r); kept != "" {
		return kept, wait
	}
	if reached, ok := s.MayRoute(w).Revision(r.Name); ok {
		return reached, wait
	}
	switch {
	case len(r.Slots)+len(r.Leaving) > 0:
		return "its instances have not been stopped yet", wait
	case s.Desired.Value.Force == r.Force && s.Intent == r.Digest:
		return "it is what is asked for today, and its record keeps it from being tried again", "deploy something else first"
	case r.Number > s.Catalog.Value.LastRevision:
		return "its number would be given to another", wait
	}
	return "", ""
}
