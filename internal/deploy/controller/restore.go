package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/view"
)

// recovery detects that the store was restored from a backup. It then holds the restored routes back
// from gateways until the revisions that they point to are running again.
type recovery struct {
	leadership   *leader.Term
	mirror       *mirror
	writer       *writer
	cluster      *cluster
	feed         *routeFeed
	gateways     Gateways
	verdicts     Verdicts
	minReady     time.Duration
	alerts       *alertSet
	restoreAlert *alertSet
	metrics      *metrics
	log          *slog.Logger
}

// withholdRestoredRoutes is called on evidence that the store was restored from a backup. It suspends
// publication of routes that were written before this leader took over and may lead to revisions that
// no longer run. See docs/adr/0033.
func (r *recovery) withholdRestoredRoutes(ctx context.Context, services ...*service.Snapshot) error {
	w := r.cluster.world()
	progress := r.restoreProgress(w)
	for batch := range slices.Chunk(services, maxBatchSize) {
		err := saga.ErrStale
		for errors.Is(err, saga.ErrStale) {
			err = r.withholdBatch(ctx, batch, w, progress)
		}
		if err != nil {
			return fmt.Errorf("cannot withhold restored routes: %w", err)
		}
	}
	r.feed.offer()
	return nil
}

// withholdBatch suspends publication of restored routes whose revisions are not ready yet.
func (r *recovery) withholdBatch(ctx context.Context, batch []*service.Snapshot, w *service.World, p service.RestoreProgress) error {
	var writes []any
	for _, s := range batch {
		s = r.mirror.snapshot(s.Service)
		routes := s.Routes.Value
		if routes.Withheld || s.Routes.Version > r.leadership.FirstCommit || !s.RestorePending(w, p) {
			continue
		}
		routes.Withheld = true
		writes = append(writes, put(key(service.KindRoutes, s.Service), s.Routes.Version, routes))
	}
	if len(writes) == 0 {
		return nil
	}
	_, err := r.writer.apply(ctx, append(writes, essential{})...)
	return err
}

// releaseRestoredRoutes publishes routes from a restored backup once their revisions are ready. It
// does not use the service's worker goroutine, which may be busy with an operation from the backup.
func (r *recovery) releaseRestoredRoutes(ctx context.Context) {
	withheld := slices.DeleteFunc(r.mirror.all(), func(s *service.Snapshot) bool { return !s.Routes.Value.Withheld })
	r.metrics.restoringServices.Set(float64(len(withheld)))
	if len(withheld) == 0 {
		r.alerts.replace()
		return
	}
	w := r.cluster.world()
	progress := r.restoreProgress(w)
	r.recordHosts(ctx, progress.Unreported)
	var pending []string
	blocked, d := "", details{}
	for _, s := range withheld {
		if s.RestorePending(w, progress) {
			pending = append(pending, s.Service)
			if s.Revision(service.Primary(s.Catalog.Value.Traffic)).Value.Exclusive() && len(progress.Unreported) > 0 {
				d["host"] = progress.Unreported[0]
				blocked = " Exclusive services cannot start: " + unreportedText(progress.Unreported[0]) + "."
			}
			continue
		}
		routes := s.Publish(s.Routes.Value.Plan, s.Routes.Value.Saga, "restored from a backup", w)
		routes.Withheld, routes.At = false, time.Now()
		_, err := r.writer.apply(ctx,
			put(key(service.KindRoutes, s.Service), s.Routes.Version, routes),
			r.writer.serviceEventWrite(s.Service, "repair", alert.New("RoutesRestored", "published the restored routes: {routes}", service.PlanText(routes.Plan))),
		)
		if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot publish restored routes", "service", s.Service, "error", err)
		}
	}
	if slices.Sort(pending); len(pending) > 0 {
		d["services"], d["service"] = fmt.Sprint(len(pending)), pending[0]
		r.alerts.replace(newAlert(ReasonRestorePending, d,
			"Waiting for the restored revisions of "+plural(len(pending), "service")+". Clients use cached "+
				"routes and views meanwhile. Run `fairlead explain $service`."+blocked))
	}
}

// unreportedText returns advice about a host that has not reported since the store was restored.
func unreportedText(host string) string {
	return fmt.Sprintf("host %s has not reported since the store was restored and may run an instance; "+
		"reconnect it, or shut it down and run `fairlead hosts retire %[1]s`", host)
}

// recordHosts stores the hosts that joined after the backup. They then remain known if gateways
// lose contact with them or the leader changes, and an operator can retire them.
func (r *recovery) recordHosts(ctx context.Context, names []string) {
	for _, name := range names {
		if r.mirror.hostRecord(name).Version != 0 {
			continue
		}
		host := fleet.Host{Name: name, Joined: time.Now()}
		_, err := r.writer.apply(ctx, put(key(service.KindHost, name), 0, host), essential{})
		if err != nil && !errors.Is(err, saga.ErrStale) && ctx.Err() == nil {
			r.log.Warn("cannot record a host that joined after the backup", "host", name, "error", err)
		}
	}
}

// restoreProgress summarizes which hosts and instances are back after a restore from backup.
func (r *recovery) restoreProgress(w *service.World) service.RestoreProgress {
	elapsed := time.Since(r.cluster.termStart)
	awaited := func(host string) bool { return !w.Hosts[host].Reported && !w.Expired[host] && !w.IsRetired(host) }
	return service.RestoreProgress{
		Elapsed:    elapsed,
		Unreported: r.cluster.unreportedHosts(w),
		// Hosts that joined after the backup are not in the store, so allow them time to connect.
		HostsReported: elapsed >= reportTimeout && !slices.ContainsFunc(r.mirror.hostNames(), awaited),
		Ready: func(i fleet.Instance) bool {
			return i.State == fleet.InstanceLive && i.LiveFor >= r.minReady &&
				r.verdicts.Lookup(i.Service, i.ID).Ready
		},
	}
}

// observeEpoch checks the epoch (election number) that a peer last saw. If it is newer than or
// conflicts with the leader's, the store was restored from a backup. The leader then alerts, holds
// back the restored routes and raises its own epoch above the peer's, so that none is reused.
func (r *recovery) observeEpoch(ctx context.Context, peer string, peerEpoch view.Epoch) error {
	order := peerEpoch.Compare(r.leadership.Epoch())
	if peerEpoch.IsZero() || order != view.Newer && order != view.Conflicting {
		return nil
	}
	if peerEpoch.Number > r.leadership.FirstEpoch+maxEpochGap {
		return errcode.New(errcode.Invalid, "move its data directory away and join again, or revoke it",
			"%s reports epoch %d, more than %d above this leader's initial epoch %d",
			peer, peerEpoch.Number, maxEpochGap, r.leadership.FirstEpoch)
	}
	r.restoreAlert.replace(newAlert(ReasonStoreRestored,
		details{"peer": peer, "peer_epoch": fmt.Sprint(peerEpoch.Number), "epoch": fmt.Sprint(r.leadership.Epoch().Number)},
		"The store appears to be restored from a backup: $peer has seen epoch $peer_epoch, but the store "+
			"was at epoch $epoch. Recent changes may be lost. Run `fairlead get`."))
	if err := r.withholdRestoredRoutes(ctx, r.mirror.all()...); err != nil {
		return err
	}
	if err := r.leadership.RaiseEpoch(ctx, peerEpoch.Number); err != nil {
		return fmt.Errorf("cannot raise the epoch above %d: %w", peerEpoch.Number, err)
	}
	r.feed.offer()
	r.feed.notifyHosts()
	return nil
}

// observeTable raises an alert if a gateway's route table is ahead of the store, which means that the
// store was restored and later changes are lost.
func (r *recovery) observeTable(g routing.GatewayState) {
	at := r.mirror.lastSequence()
	if g.Serving.Incarnation != r.leadership.Epoch().Incarnation || g.Serving.Counter <= at {
		return
	}
	r.restoreAlert.replace(newAlert(ReasonStoreRestored,
		details{"peer": "gateway " + g.Name, "peer_commit": fmt.Sprint(g.Serving.Counter), "commit": fmt.Sprint(at)},
		"The store appears to be restored from a backup: $peer has routes from commit $peer_commit, but the "+
			"store is at commit $commit. Later changes are lost. Run `fairlead get`."))
}

// observeGatewayEpochs detects a restored store from gateways that have seen a later election.
func (r *recovery) observeGatewayEpochs(ctx context.Context) {
	for _, g := range r.gateways.States() {
		if err := r.observeEpoch(ctx, "gateway "+g.Name, g.Epoch); err != nil && ctx.Err() == nil {
			r.log.Warn("cannot take over a gateway that has seen a later leader election", "gateway", g.Name, "error", err)
		}
	}
}

// resolveRestoreAlert clears the StoreRestored alert once every gateway is reachable, serves this
// leader's route table and no longer holds a table that the restored store does not know. It first
// notes the restore in each service's event history.
func (r *recovery) resolveRestoreAlert(ctx context.Context) {
	active := r.restoreAlert.list()
	if len(active) == 0 || time.Since(r.cluster.termStart) < reportTimeout {
		return
	}
	w, e := r.cluster.world(), r.leadership.Epoch()
	if slices.ContainsFunc(w.Gateways, func(g service.KnownGateway) bool {
		return !g.Reachable() || g.State.Serving.Epoch != e.Number || g.HasUnknownTable(w)
	}) {
		return
	}
	var staged []any
	for _, s := range r.mirror.all() {
		if s.Desired.Exists() {
			staged = append(staged, r.writer.serviceEventWrite(s.Service, "store", alert.New(ReasonStoreRestored, "All gateways are in sync again. {cause}", active[0].Message)))
		}
	}
	for part := range slices.Chunk(staged, maxBatchSize) {
		if _, err := r.writer.apply(ctx, part...); err != nil {
			if ctx.Err() == nil {
				r.log.Warn("cannot record store restore events", "error", err)
			}
			return
		}
	}
	if ctx.Err() == nil {
		r.restoreAlert.replace()
	}
}

// maxEpochGap limits how far a peer may raise the leader's epoch (election number) after a store
// restore. Peers' claims cannot be verified, so the limit covers all raises in one term together.
const maxEpochGap = 10_000
