package engine

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// tombstoneRetention is how long a client can be disconnected, and still learn that a service has ended.
	tombstoneRetention = 7 * 24 * time.Hour
	// tombstoneDelay is the number of ticks for which a new leader waits for sources to report instances that
	// its predecessor could not store.
	tombstoneDelay = 30
)

// tombstone records that a service's latest view was intentionally empty. That view stays available, under
// later leaders too, to the clients that still have the earlier endpoints. The absence of instances proves
// nothing by itself, because the store may have been restored.
type tombstone struct {
	Since       time.Time `json:"since"`
	Incarnation string    `json:"incarnation"`
	Deleted     bool      `json:"deleted,omitempty"`
	publishedIn view.Epoch
}

type tombstones map[string]tombstone // by service

func (sh *shard) stageTombstone(name string, deleted bool) tombstone {
	t := tombstone{Since: sh.engine.cfg.Now(), Incarnation: sh.eval.Epoch.Incarnation, Deleted: deleted}
	sh.tombstones[name] = t
	sh.records.StageWrite(records.Replacement(KindTombstone, name, t))
	return t
}

// removedBySource reports whether an instance that Fairlead does not deploy was removed on purpose.
func removedBySource(x registry.Instance) bool {
	return x.Source != registry.Host && (x.Gone && !x.Expired || x.Group == registry.Unlisted)
}

// allRemoved reports whether a service has instances, all of which were removed on purpose.
func allRemoved(h evaluate.ServiceHealth) bool {
	for x := range h.Records {
		if !removedBySource(*x) {
			return false
		}
	}
	return h.Len() > 0
}

// stageInstance stages an instance for storage. The removal of a service's last instance is
// stored no earlier than its tombstone, because the next leader could not tell that the service had ended.
func (sh *shard) stageInstance(x registry.Instance) {
	if removedBySource(x) && sh.tombstones[x.Service].Incarnation != sh.eval.Epoch.Incarnation && allRemoved(sh.eval.Health(x.Service)) {
		sh.stageTombstone(x.Service, false)
	}
	sh.records.StageInstance(x)
}

// trackTombstone creates or removes a service's tombstone after its view has been published.
func (sh *shard) trackTombstone(name string, v *view.Service) {
	t, exists := sh.tombstones[name]
	switch {
	case (v.Empty || v.Deleted) && len(v.Endpoints) == 0:
		if t.Incarnation != v.Epoch.Incarnation || t.Deleted != v.Deleted {
			t = sh.stageTombstone(name, v.Deleted)
			sh.records.Queue(nil) // a deployment's records are about to be deleted
		}
		t.publishedIn = v.Epoch
		sh.tombstones[name] = t
	case exists && !allRemoved(sh.eval.Health(name)):
		delete(sh.tombstones, name)
		sh.records.StageWrite(records.Removal(KindTombstone, name))
	}
}

// sweepTombstones removes the tombstones that have expired or predate a restore, which can be discovered in
// the middle of a term. It publishes the others, unless they have a view in this epoch.
func (sh *shard) sweepTombstones() {
	for name, t := range sh.tombstones {
		switch {
		case sh.eval.View(name) != nil:
		case sh.engine.cfg.Now().Sub(t.Since) > tombstoneRetention, t.Incarnation != sh.eval.Epoch.Incarnation:
			delete(sh.tombstones, name)
			sh.records.StageWrite(records.Removal(KindTombstone, name))
			sh.engine.cfg.Publisher.Forget(name)
		case t.publishedIn != sh.eval.Epoch && sh.tickCount >= tombstoneDelay:
			sh.publishTombstone(name, t)
		}
	}
}

// publishTombstone publishes a service's first view of this epoch, although it has no endpoints.
func (sh *shard) publishTombstone(name string, t tombstone) {
	sh.ensureService(name)
	if _, ok := sh.services[name].viewRoute(name); ok {
		sh.services.updateViewRoute(sh.eval, name)
	} else if !sh.leader.HasService(name) {
		sh.eval.SetRoute(routing.Route{Service: name, Deleted: t.Deleted})
	}
	// The sources' instances have been reported by now.
	sh.services[name].awaitsSources = false
	sh.eval.ConfirmRemoval(name)
	sh.publisher.publishService(name, true)
}
