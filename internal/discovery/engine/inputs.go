package engine

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// inputs is what all shards need to know about the rest of the control plane. It is immutable, and a field that has
// not changed keeps its pointer.
type inputs struct {
	*settings
	overrides  *overrideRecords
	revoked    *[]string // identities, as sorted ROLE/NAME
	federation *federation.State
	gateways   *routing.GatewayListeners
	epoch      view.Epoch
}

// Minimum intervals between publications that cannot wait for the next tick. The first change is published at once.
const (
	routePublishInterval  = 2 * time.Millisecond  // for route changes, on which rollouts wait
	urgentPublishInterval = 10 * time.Millisecond // for exits, refused connections and the like
	// Each publication costs a message to every client of its services, however many changes it has. In a burst, a
	// pause for each published view puts more changes in each message instead of overloading the relays.
	pausePerView   = 5 * time.Millisecond
	maxUrgentPause = 400 * time.Millisecond
	// settlingInterval is how often a new leader checks whether sources have confirmed the services' instances.
	settlingInterval = 100 * time.Millisecond
)

// runFlushes makes shards publish their urgent changes when they ask for it, until ctx is done. A busy one does not
// delay the others.
func (ls *leaderState) runFlushes(ctx context.Context) {
	var views atomic.Int64 // published since the last pause
	for _, regionsChanged := ls.engine.cfg.Federation.Get(); ; {
		select {
		case <-ctx.Done():
			return
		case <-regionsChanged: // it makes all shards publish, so it too waits for the pause
			_, regionsChanged = ls.engine.cfg.Federation.Get()
			notify.Signal(ls.syncWanted)
		case <-ls.flushWanted:
		}
		for _, sh := range ls.shards {
			if !sh.needsFlush.Load() || sh.flushPosted.Swap(true) {
				continue
			}
			go sh.post(sh.urgent, func() {
				sh.flushPosted.Store(false)
				sh.needsFlush.Store(false)
				views.Add(int64(sh.flush()))
				notify.Signal(ls.syncWanted)
			})
		}
		retry.Sleep(ctx, urgentPublishInterval)
		retry.Sleep(ctx, min(time.Duration(max(views.Swap(0)-1, 0))*pausePerView, maxUrgentPause))
	}
}

// runSyncs passes on changes in inputs and routes that cannot wait for the next tick, until ctx is done.
func (ls *leaderState) runSyncs(ctx context.Context) {
	rerouted := ls.leader.RoutesChanged()
	for ; ; retry.Sleep(ctx, routePublishInterval) {
		select {
		case <-ctx.Done():
			return
		case <-rerouted:
			rerouted = ls.leader.RoutesChanged()
		case <-ls.syncWanted:
		case <-ls.retrySync.C:
		}
		ls.sync(false)
	}
}

func (ls *leaderState) awaitsViews() bool {
	return slices.ContainsFunc(ls.shards[:], func(sh *shard) bool { return sh.awaitsViews.Load() })
}

// sync passes the changes in inputs and routes to the shards. The result is closed once they have published their urgent
// changes, so a busy shard does not delay the others' next routes. Settings and the epoch change only beforeTick.
func (ls *leaderState) sync(beforeTick bool) <-chan struct{} {
	ls.syncing <- struct{}{}
	defer func() { <-ls.syncing }()
	old, previous := cmp.Or(ls.inputsRead, ls.inputs.Load()), ls.lastSync
	next := ls.readInputs(old, beforeTick)
	changes := ls.leader.TakeRouteChanges(ls.routesRead == 0 || next.gateways != old.gateways)
	var routes [numShards]routing.Changes
	for _, r := range changes.Routes {
		own := &routes[registry.ShardOf(r.Service, numShards)]
		own.Routes = append(own.Routes, r)
	}
	for _, name := range changes.Unrouted {
		own := &routes[registry.ShardOf(name, numShards)]
		own.Unrouted = append(own.Unrouted, name)
	}
	var waits []func() bool
	for i, sh := range ls.shards {
		own := routes[i]
		own.Full = changes.Full
		if next != old || own.Full || len(own.Routes)+len(own.Unrouted) > 0 || ls.isSettling() && sh.awaitsViews.Load() {
			waits = append(waits, sh.post(sh.urgent, func() {
				sh.applyInputs(next)
				sh.applyRoutes(own)
				sh.flush()
			}))
		}
	}
	done := make(chan struct{})
	ls.inputsRead, ls.routesRead, ls.lastSync = next, changes.Sequence, done
	ls.tasks.Go(func() {
		defer close(done)
		for _, wait := range waits {
			wait()
		}
		if previous != nil {
			<-previous
		}
		if ls.inputs.Store(next); ls.routesSequence.Swap(changes.Sequence) != changes.Sequence {
			ls.hasChanges.Store(true)
		}
		if ls.announce(false); ls.isSettling() && ls.awaitsViews() {
			ls.retrySync.Reset(settlingInterval)
		}
	})
	return done
}

// readInputs returns the current inputs, or old if they have not changed. Only sync may call it.
func (ls *leaderState) readInputs(old *inputs, beforeTick bool) *inputs {
	cfg, next, snapshot := &ls.engine.cfg, *old, ls.leader.Snapshot()
	if beforeTick {
		next.settings = next.settings.reload(snapshot, ls.settingsRead, ls.log)
		if ls.settingsRead, next.epoch = snapshot.Position(), ls.leader.Epoch(); next.epoch != old.epoch {
			cfg.Publisher.BeginTerm(next.epoch)
		}
	}
	if noProbers := !ls.probes.HasProbers(); noProbers != next.noProbers {
		next.settings = new(*next.settings)
		next.noProbers = noProbers
	}
	ls.engine.settings.Store(next.settings)
	next.overrides, ls.overridesRead = next.overrides.reload(snapshot, ls.overridesRead, ls.log), snapshot.Position()
	if next.federation, _ = cfg.Federation.Get(); cfg.Revocations != nil && (ls.revocationsChanged == nil || notify.IsClosed(ls.revocationsChanged)) {
		var revoked []string
		revoked, ls.revocationsChanged = cfg.Revocations()
		next.revoked = &revoked
	}
	if gateways := ls.leader.GatewayListeners(); !gateways.Equal(*old.gateways) {
		next.gateways = &gateways
	}
	if next == *old {
		return old
	}
	return &next
}

// announce publishes the list of services if it has changed, because a new name must resolve as soon as its deploy
// has ended. A new leader first publishes the services, so that the list omits none. It also wakes those who wait for
// [Engine.Changed].
func (ls *leaderState) announce(onTick bool) {
	if (onTick || ls.hasDirectory.Load() && !ls.pace.Load().shedding) && (ls.waitEnded.Load() || !ls.awaitsViews()) {
		epoch := ls.inputs.Load().epoch
		ls.directory.Publish(ls.engine.versionIn(epoch), epoch, func(v *view.Service) { ls.engine.cfg.Publisher.Publish(v, viewdiff.Adds) })
		ls.hasDirectory.Store(true)
	}
	if ls.hasChanges.Swap(false) {
		ls.engine.changed.Notify()
	}
}

// versionIn returns what the versions of all views in an epoch have in common.
func (e *Engine) versionIn(epoch view.Epoch) view.Version {
	return view.Version{Region: e.cfg.Region, Incarnation: epoch.Incarnation, Epoch: epoch.Number}
}

// applyInputs applies the differences from the shard's previous inputs.
func (sh *shard) applyInputs(next *inputs) {
	old := sh.inputs
	if sh.inputs = next; next == old {
		return
	}
	for _, v := range sh.eval.SetEpoch(next.epoch) {
		sh.engine.cfg.Publisher.Publish(v, viewdiff.Adds)
		sh.summarize(v.Name)
	}
	if next.settings != old.settings {
		sh.applyChangedSettings(old.settings)
	}
	if next.revoked != old.revoked {
		sh.eval.SetRevoked(*next.revoked)
	}
	sh.eval.SetZoneLimits(next.federation.ZoneLimits())
	sh.failover.sync(next.federation != old.federation)
	sh.overrides.apply()
}

func (sh *shard) applyChangedSettings(old *settings) {
	next := sh.inputs.settings
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(old.declared.Sources)), maps.Keys(next.declared.Sources)) {
		if sh.owns(name) && !reflect.DeepEqual(old.declared.Sources[name], next.declared.Sources[name]) {
			sh.redeclared[name] = true
		}
	}
	sh.failover.setPolicies(next.policies)
	for name := range sh.services {
		if !slices.Equal(old.routeNames[name], next.routeNames[name]) {
			sh.eval.SetRouteNames(name, next.routeNames[name])
		}
		if old.noProbers != next.noProbers || !reflect.DeepEqual(old.contracts[name], next.contracts[name]) ||
			!reflect.DeepEqual(old.policies[name], next.policies[name]) {
			sh.reconfigure(name)
		} else if old.mode != next.mode {
			sh.applyAttributes(name)
		}
	}
}
