package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// withholdRestoredRoutes is called on evidence that the store was restored from a backup. It
// withholds the routes that predate this term and may lead to revisions that no longer run.
// See docs/adr/0033.
func (t *term) withholdRestoredRoutes(ctx context.Context, services ...*service.Snapshot) error {
	w := t.world()
	progress := t.restoreProgress(w)
	for batch := range slices.Chunk(services, eraseAtOnce) {
		err := saga.ErrStale
		for errors.Is(err, saga.ErrStale) {
			err = t.withholdBatch(ctx, batch, w, progress)
		}
		if err != nil {
			return fmt.Errorf("cannot withhold restored routes: %w", err)
		}
	}
	t.offer()
	return nil
}

func (t *term) withholdBatch(ctx context.Context, batch []*service.Snapshot, w *service.World, p service.RestoreProgress) error {
	var writes []any
	for _, s := range batch {
		s = t.mirror.snapshot(s.Service)
		routes := s.Routes.Value
		if routes.Withheld || s.Routes.Version > t.firstCommit || !s.RestorePending(w, p) {
			continue
		}
		routes.Withheld = true
		writes = append(writes, put(key(service.KindRoutes, s.Service), s.Routes.Version, routes))
	}
	if len(writes) == 0 {
		return nil
	}
	_, err := t.led.apply(ctx, append(writes, essential{})...)
	return err
}

// releaseRestoredRoutes publishes withheld routes whose revisions have become ready. It runs
// outside the service's worker, which may be busy with a saga from the backup.
func (t *term) releaseRestoredRoutes(ctx context.Context) {
	withheld := slices.DeleteFunc(t.mirror.all(), func(s *service.Snapshot) bool { return !s.Routes.Value.Withheld })
	t.c.metrics.withheld.Set(float64(len(withheld)))
	if len(withheld) == 0 {
		t.alarm(alarmRestore, "")
		return
	}
	w := t.world()
	progress := t.restoreProgress(w)
	t.recordHosts(ctx, progress.Unreported)
	var pending []string
	blocked := ""
	for _, s := range withheld {
		if s.RestorePending(w, progress) {
			pending = append(pending, s.Service)
			if s.Revision(service.Lead(s.Catalog.Value.Traffic)).Value.Exclusive() && len(progress.Unreported) > 0 {
				blocked = " Exclusive services cannot start: " + unreportedText(progress.Unreported[0]) + "."
			}
			continue
		}
		routes := s.Publish(s.Routes.Value.Plan, s.Routes.Value.Saga, "restored from a backup", w)
		routes.Withheld, routes.At = false, time.Now()
		j := &job{term: t, service: s.Service}
		_, err := j.apply(ctx,
			put(key(service.KindRoutes, s.Service), s.Routes.Version, routes),
			j.note("repair", "published the restored routes: "+service.PlanText(routes.Plan)),
		)
		if err != nil && ctx.Err() == nil {
			t.c.log.Warn("cannot publish restored routes", "service", s.Service, "error", err)
		}
	}
	if slices.Sort(pending); len(pending) > 0 {
		t.alarm(alarmRestore, fmt.Sprintf("Waiting for the restored revisions of %s. Clients use cached "+
			"routes and views meanwhile. Run `fairlead explain %s`.", plural(len(pending), "service"), pending[0])+blocked)
	}
}

const alarmRestore = "restore"

// unreportedHosts returns the hosts, known to the store or to a gateway, whose instances are unknown.
func (t *term) unreportedHosts(w *service.World) []string {
	names := slices.AppendSeq(t.mirror.hostNames(), maps.Keys(w.Polls))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return w.Hosts[name].Reported || w.Hosts[name].Left || w.IsRetired(name)
	})
}

func unreportedText(host string) string {
	return fmt.Sprintf("host %s has not reported since the store was restored and may run an instance; "+
		"reconnect it, or shut it down and run `fairlead hosts retire %[1]s`", host)
}

// recordHosts stores the hosts that joined after the backup. They then remain known if gateways
// lose contact with them or the leader changes, and an operator can retire them.
func (t *term) recordHosts(ctx context.Context, names []string) {
	for _, name := range names {
		if t.mirror.host(name).Version != 0 {
			continue
		}
		host := workload.Host{Name: name, Entered: time.Now()}
		_, err := t.led.apply(ctx, put(key(service.KindHost, name), 0, host), essential{})
		if err != nil && !errors.Is(err, saga.ErrStale) && ctx.Err() == nil {
			t.c.log.Warn("cannot record a host that joined after the backup", "host", name, "error", err)
		}
	}
}

func (t *term) restoreProgress(w *service.World) service.RestoreProgress {
	elapsed := time.Since(t.began)
	awaited := func(host string) bool { return !w.Hosts[host].Reported && !w.Gone[host] && !w.IsRetired(host) }
	return service.RestoreProgress{
		Elapsed:    elapsed,
		Unreported: t.unreportedHosts(w),
		// Hosts that joined after the backup are not in the store, so allow them time to connect.
		HostsReported: elapsed >= reportWait && !slices.ContainsFunc(t.mirror.hostNames(), awaited),
		Ready: func(i workload.Instance) bool {
			return i.State == workload.InstanceLive && i.LiveFor >= t.c.cfg.Dwell &&
				t.c.cfg.Verdicts.Of(i.Service, i.ID).Ready
		},
	}
}
