package peering

import (
	"cmp"
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// DefaultMaxRequests is the default limit of an export.
const DefaultMaxRequests = 512

const maxMaxRequests = 1_000_000

// KindExport holds the exports, by service. A corrupt one has no regions.
var KindExport = resource.NewKind[*pb.ExportSpec]()

// Apply implements [resource.Handler] for exports.
func (m *Manager) Apply(ctx context.Context, c *resource.Change[*pb.ExportSpec]) error {
	t, err := m.leading()
	if err = cmp.Or(err, naming.CheckServiceName(c.Name)); err != nil {
		return err
	}
	e := c.New
	e.To, e.MaxRequests = slices.Compact(slices.Sorted(slices.Values(e.GetTo()))), cmp.Or(e.MaxRequests, new(int32(DefaultMaxRequests)))
	switch n := e.GetMaxRequests(); {
	case len(e.To) == 0:
		return errcode.New(errcode.Invalid, "to end an export, run: fairlead delete export/"+c.Name, "an export needs at least one region in to")
	case n < 1 || n > maxMaxRequests:
		return errcode.New(errcode.Invalid, "", "the request limit must be from 1 to %d, not %d", maxMaxRequests, n)
	case !c.Exists:
		all, _, err := m.cfg.Store.List(ctx, store.Query{Kind: KindExport.Name}) // with those of this transaction
		if err != nil || len(all) >= maxServices {
			return cmp.Or[error](err, errcode.New(errcode.Exhausted, "", "a region can export at most %d services", maxServices))
		}
	}
	var tx records.Tx
	for _, region := range e.To {
		if t.config.Load().peers[region] == nil {
			return errNoPeer(region)
		}
		if slices.Contains(c.Old.GetTo(), region) {
			continue
		}
		// The write makes a concurrent removal of the peer start again, so that it ends this export too.
		p, version, found, err := records.Get(ctx, m.cfg.Store, KindPeer, region)
		if err != nil || !found {
			return cmp.Or(err, errNoPeer(region))
		}
		records.Put(&tx, KindPeer, region, version, p)
	}
	t.leader.Tables().OnCommit(ctx, t.reload)
	return cmp.Or(t.checkExportable(ctx, &tx, c.Name, c.Exists), tx.Commit(ctx, m.cfg.Store))
}

// Delete implements [resource.Deleter]. It makes the export end before the request does.
func (m *Manager) Delete(ctx context.Context, _ *resource.Change[*pb.ExportSpec]) error {
	if t := m.term.Load(); t != nil {
		t.leader.Tables().OnCommit(ctx, t.reload)
	}
	return nil
}

// checkExportable returns an error unless gateways can carry the service's requests. It makes tx fail if
// the service is deleted meanwhile.
func (t *term) checkExportable(ctx context.Context, tx *records.Tx, name string, mayBeAbsent bool) error {
	owner, version, found, err := records.Get(ctx, t.cfg.Store, ownership.Kind, name)
	if err != nil {
		return err
	}
	s, _, err := (&state.Reader{Store: t.cfg.Store}).AccessRecords(ctx, name)
	if err != nil {
		return err
	}
	tx.RequireVersion(ownership.Kind, name, version)
	tx.RequireVersion(service.KindDesired, name, s.Desired.Version)
	switch {
	case !found && !mayBeAbsent:
		return errcode.New(errcode.NotFound, "to list services, run: fairlead get", "service %q not found", name)
	case s.Desired.Value.Deleted:
		return errcode.New(errcode.Conflict, "", "service %s is being deleted", name)
	case owner.Source == ownership.Job, s.IsPool():
		return errcode.New(errcode.Invalid, "", "cannot export %s: jobs and worker pools have no port", name)
	}
	return nil
}
