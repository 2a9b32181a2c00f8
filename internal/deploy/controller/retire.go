package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// RetireHost records an operator's confirmation that a host will not return. Its instances are
// replaced, and operations stop waiting for it. The given writes are committed atomically with the
// retirement.
//
// It fails with errcode.NotFound for an unknown host, errcode.Conflict for a connected one, and
// errcode.Unavailable while its instances may still be serving. A revoked host gets no traffic, so it
// can be retired immediately.
func (c *Controller) RetireHost(ctx context.Context, name string, extraWrites ...store.Write) error {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return err
	}
	// Read the store, because the mirror may not have a revocation that was just acknowledged.
	_, err = c.cfg.Store.Get(ctx, key(service.KindRevoked, revokedHostPrefix+name))
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return fmt.Errorf("cannot retire host %s: %w", name, err)
	}
	revoked := err == nil
	for {
		old := t.mirror.hostRecord(name)
		if old.Version == 0 || old.Value.Retired {
			return errcode.New(errcode.NotFound, "to list hosts, run: fairlead hosts", "host %q not found", name)
		}
		if err := t.members.checkRetirable(name); err != nil && !revoked {
			return err
		}
		next := old.Value
		next.Retired, next.Draining = true, false
		_, err := t.writer.apply(ctx, put(key(service.KindHost, name), old.Version, next), extraWrites)
		if err == nil {
			c.cfg.Logger.Info("host retired", "host", name)
			return nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return fmt.Errorf("cannot retire host %s: %w", name, err)
		}
	}
}

// DrainHost starts or cancels a drain. A draining host gets no new instances, and its existing ones
// move to other hosts. DrainHost is idempotent and fails with errcode.NotFound for an unknown host.
func (c *Controller) DrainHost(ctx context.Context, name string, drain bool) error {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return err
	}
	for {
		old := t.mirror.hostRecord(name)
		if old.Version == 0 || old.Value.Retired {
			return errcode.New(errcode.NotFound, "to list hosts, run: fairlead hosts", "host %q not found", name)
		}
		if old.Value.Draining == drain {
			return nil
		}
		next := old.Value
		next.Draining = drain
		_, err := t.writer.apply(ctx, put(key(service.KindHost, name), old.Version, next))
		if err == nil {
			c.cfg.Logger.Info("host drain state changed", "host", name, "drain", drain)
			return nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return fmt.Errorf("cannot change the drain state of host %s: %w", name, err)
		}
	}
}

// checkRetirable returns an error if the host is connected or its instances may still be serving.
// Gateways keep using instances until their connections fail.
func (m *membership) checkRetirable(name string) error {
	absent := time.Since(m.cluster.termStart)
	for _, h := range m.hosts.States() {
		if h.Name != name {
			continue
		}
		if h.Connected {
			return errcode.New(errcode.Conflict, "stop its `fairlead host` process first; its instances then move to other hosts",
				"cannot retire host %s: it is connected and runs %s", name, plural(len(slices.DeleteFunc(slices.Clone(h.Instances), hasExited)), "instance"))
		}
		if h.Left {
			return nil
		}
		absent = min(h.SinceLastSeen, absent)
	}
	if left := hostLeaseTTL - absent; left > 0 {
		return errcode.New(errcode.Unavailable, fmt.Sprintf("try again in %s", left.Round(time.Second)),
			"cannot retire host %s yet: it has been unreachable for less than %s, so its instances may still be serving", name, hostLeaseTTL)
	}
	if g := m.clocks.gatewaysByHost(m.cluster.knownGateways())[name]; g != "" {
		return errcode.New(errcode.Unavailable, "stop its `fairlead host` process first", "cannot retire host %s: it is still serving requests through gateway %s", name, g)
	}
	return nil
}

func hasExited(i fleet.Instance) bool { return i.State == fleet.InstanceExited }
