package controller

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
)

// teardownSaga deletes a service, even one that only a gateway still has. It removes the tombstone
// last and conditionally, so a newer desired document survives.
type teardownSaga struct {
	op        *operation
	publisher *publisher
	stopper   *stopper
	hosts     Hosts
}

func (t *teardownSaga) definition() saga.Definition {
	const forward = "a deletion is only taken forward"
	return saga.Definition{
		Kind: service.WorkDelete, Version: 1,
		Steps: []saga.StepDefinition{
			{Name: "withdraw", Do: t.withdraw, Stands: t.withdrawn, NoUndo: forward},
			{Name: "stop", Do: t.stopAll, Stands: t.allStopped, NoUndo: forward},
			{Name: "erase", Do: t.erase, NoUndo: forward},
			{Name: "forget", Do: t.forgetService, NoUndo: forward},
		},
	}
}

func (t *teardownSaga) withdraw(ctx context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	orphaned := slices.ContainsFunc(t.op.cluster.knownGateways(), func(g service.KnownGateway) bool { return g.Orphans(t.op.service) })
	if !s.Routes.Exists() && brokenRoutes(s) == 0 && !orphaned {
		r.Text("nothing was published")
		return nil
	}
	if err := t.publisher.publish(ctx, r, routetable.Route{Service: t.op.service, Deleted: true}); err != nil {
		return err
	}
	if err := t.publisher.confirm(ctx); err != nil {
		return err
	}
	r.Text("routes withdrawn; %s", service.Settled(t.op.cluster.knownGateways(), t.publisher.inForce(), t.op.service).Text())
	return nil
}

func (t *teardownSaga) withdrawn(context.Context, *saga.Run) (bool, error) {
	s := t.op.snapshot()
	return brokenRoutes(s) == 0 && (!s.Routes.Exists() || s.Routes.Value.Plan.Deleted), nil
}

// stopAll stops every slot of every revision, and waits for the processes' end.
func (t *teardownSaga) stopAll(ctx context.Context, r *saga.Run) error {
	drain, n := time.Duration(0), 0
	for _, doc := range t.op.snapshot().Revisions {
		rev := doc.Value
		if len(rev.Slots)+len(rev.Leaving) == 0 {
			continue
		}
		drain = max(drain, rev.Template.DrainTime())
		n += len(rev.Slots)
		if err := t.stopper.stopForGood(ctx, r, rev.Name, "the service is deleted"); err != nil {
			return err
		}
	}
	err := t.op.await(ctx, r, drain+commandWait, func() (bool, time.Duration, error) { return !t.anyProcess(), 0, nil })
	r.Text("%s stopped", plural(n, "instance"))
	return other(err, errDeadline) // its host has the stop on disk
}

func (t *teardownSaga) anyProcess() bool {
	for _, h := range t.hosts.States() {
		for _, i := range h.Instances {
			if i.Service == t.op.service && i.State != workload.InstanceExited && h.Connected {
				return true
			}
		}
	}
	return false
}

func (t *teardownSaga) allStopped(context.Context, *saga.Run) (bool, error) {
	return !slices.ContainsFunc(t.op.snapshot().Revisions, func(d service.Doc[service.Revision]) bool {
		return len(d.Value.Slots)+len(d.Value.Leaving) > 0
	}), nil
}

// erase removes history, sagas, revisions and at last the catalog, in parts.
func (t *teardownSaga) erase(ctx context.Context, r *saga.Run) error {
	n := 0
	for {
		gone := t.remains(r.Record.ID)
		if len(gone) == 0 {
			break
		}
		n += min(len(gone), eraseAtOnce)
		if _, err := t.op.apply(ctx, gone[:min(len(gone), eraseAtOnce)]...); err != nil {
			return err
		}
	}
	r.Text("%s erased", plural(n, "record"))
	return nil
}

// remains are the deletions of what is left of the service, but for the
// desired document, the claims of its host names, and the saga in hand.
func (t *teardownSaga) remains(self string) []any {
	s := t.op.snapshot()
	var out []any
	for _, e := range s.Events {
		out = append(out, drop(key(event.KindEvent, e.Value), e.Version))
	}
	for _, d := range s.Sagas {
		if d.Value.ID != self {
			out = append(out, drop(key(service.KindSaga, d.Value.ID), d.Version))
		}
	}
	for _, d := range s.Revisions {
		out = append(out, drop(key(service.KindRevision, d.Value.Name), d.Version))
	}
	if s.Catalog.Exists() {
		out = append(out, drop(key(service.KindCatalog, t.op.service), s.Catalog.Version))
	}
	return out
}

// forgetService removes the tombstone that it reads, at that version, with the
// claims of host names. A newer document stays, with its claims.
func (t *teardownSaga) forgetService(_ context.Context, r *saga.Run) error {
	s := t.op.snapshot()
	if s.Desired.Exists() && !s.Desired.Value.Deleted {
		r.Text("generation %d came meanwhile and stays", s.Desired.Value.Generation)
		return nil
	}
	if s.Desired.Exists() {
		r.Stage(drop(key(service.KindDesired, t.op.service), s.Desired.Version), ownership.Release(t.op.service))
	}
	for _, c := range s.Claims {
		r.Stage(drop(key(service.KindHostName, c.Value), c.Version))
	}
	return nil
}
