package peering

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// DefaultMaxRequests is the default limit of an export.
const DefaultMaxRequests = 512

const maxMaxRequests = 1_000_000

// Export allows other regions to resolve and call a service.
type Export struct {
	Service string
	To      []string
	// MaxRequests limits the concurrent requests from other regions at each gateway.
	MaxRequests int
	UpdatedBy   string
}

// SetExport creates or replaces an export. A dry run stores nothing, and allows a service that does not
// exist yet.
func (m *Manager) SetExport(ctx context.Context, e Export, dryRun bool) (_ Export, result Result, _ error) {
	t, err := m.leading()
	if err = cmp.Or(err, naming.CheckServiceName(e.Service)); err != nil {
		return e, "", err
	}
	if e.To = slices.Compact(slices.Sorted(slices.Values(e.To))); len(e.To) == 0 {
		return e, "", errcode.New(errcode.Invalid, "add --to REGION; to end an export, run: fairlead unexport "+e.Service, "an export needs at least one region")
	}
	if e.MaxRequests < 1 || e.MaxRequests > maxMaxRequests {
		return e, "", errcode.New(errcode.Invalid, "", "the request limit must be from 1 to %d, not %d", maxMaxRequests, e.MaxRequests)
	}
	err = t.change(ctx, func(c *config, tx *records.Tx) error {
		for _, region := range e.To {
			if c.peers[region] == nil {
				return errNoPeer(region)
			}
		}
		old, exists := c.exports[e.Service]
		if err := t.checkExportable(ctx, tx, e.Service, dryRun || exists); err != nil {
			return err
		}
		switch {
		case !exists && len(c.exports) >= maxServices:
			return errcode.New(errcode.Exhausted, "", "a region can export at most %d services", maxServices)
		case !exists:
			result = Created
		case slices.Equal(old.Value.To, e.To) && old.Value.MaxRequests == e.MaxRequests:
			result = Unchanged
		default:
			result = Updated
		}
		if !dryRun && result != Unchanged {
			records.Put(tx, kindExport, e.Service, old.Version, exportRecord{e.To, e.MaxRequests, e.UpdatedBy})
		}
		return nil
	})
	return e, result, err
}

// checkExportable returns an error unless gateways can carry the service's requests. It makes tx fail if
// the service is deleted meanwhile.
func (t *term) checkExportable(ctx context.Context, tx *records.Tx, name string, mayBeAbsent bool) error {
	owner, version, found, err := records.Get(ctx, t.cfg.Store, ownership.Kind, name)
	if err != nil {
		return err
	}
	s, ix, err := (&state.Reader{Store: t.cfg.Store}).AccessRecords(ctx, name)
	if err != nil {
		return err
	}
	tx.RequireVersion(ownership.Kind, name, version)
	tx.RequireVersion(service.KindDesired, name, s.Desired.Version)
	switch reason, v := ix.Access(s).Reason, t.views.get(name); {
	case !found && !mayBeAbsent:
		return errcode.New(errcode.NotFound, "to list services, run: fairlead get", "service %q not found", name)
	case s.Desired.Value.Deleted:
		return errcode.New(errcode.Conflict, "", "service %s is being deleted", name)
	case owner.Source == ownership.Job, reason == exposure.ReasonPool:
		return errcode.New(errcode.Invalid, "", "cannot export %s: jobs and worker pools have no port", name)
	case reason == exposure.ReasonTCP, v != nil && !v.Deleted && v.Protocol == view.TCP:
		return errcode.New(errcode.Invalid, "only http, http2 and grpc services can be exported",
			"cannot export %s: requests between regions pass through gateways, which do not carry tcp", name)
	}
	return nil
}

// DeleteExport withdraws a service from all peers.
func (m *Manager) DeleteExport(ctx context.Context, name string) error {
	t, err := m.leading()
	if err != nil {
		return err
	}
	return t.change(ctx, func(c *config, tx *records.Tx) error {
		e, ok := c.exports[name]
		if !ok {
			return errcode.New(errcode.NotFound, "to list exports, run: fairlead export", "service %q is not exported", name)
		}
		tx.Delete(kindExport, name, e.Version)
		return nil
	})
}

// Exports returns all exports, sorted by service.
func (m *Manager) Exports() (out []Export, _ error) {
	if m.cfg.Region == "" {
		return nil, nil
	}
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	exports := t.config.Load().exports
	for _, name := range slices.Sorted(maps.Keys(exports)) {
		e := exports[name].Value
		out = append(out, Export{name, e.To, e.MaxRequests, e.By})
	}
	return out, nil
}
