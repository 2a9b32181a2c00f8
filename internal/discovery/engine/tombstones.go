package engine

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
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

func decodeTombstones(docs []store.Document) tombstones {
	all := tombstones{}
	for _, d := range docs {
		all[d.Name], _ = KindTombstone.Decode(d.Body) // a corrupt one has no incarnation, and so is removed
	}
	return all
}

func (ls *leaderState) stageTombstone(name string, deleted bool) tombstone {
	t := tombstone{Since: ls.engine.cfg.Now(), Incarnation: ls.eval.Epoch.Incarnation, Deleted: deleted}
	ls.tombstones[name] = t
	ls.records.StageWrite(records.Replacement(KindTombstone, name, t))
	return t
}

// removedBySource reports whether an instance that Fairlead does not deploy was removed on purpose.
func removedBySource(x registry.Instance) bool {
	return x.Source != registry.Host && (x.Gone && !x.Expired || x.Group == registry.Unlisted)
}

// allRemoved reports whether a service has instances, all of which were removed on purpose.
func allRemoved(reg *registry.Registry, name string) bool {
	for x := range reg.InService(name) {
		if !removedBySource(*x) {
			return false
		}
	}
	return reg.CountInService(name) > 0
}

// stageInstance stages an instance of the registry for storage. The removal of a service's last instance is
// stored no earlier than its tombstone, because the next leader could not tell that the service had ended.
func (ls *leaderState) stageInstance(x registry.Instance) {
	if removedBySource(x) && ls.tombstones[x.Service].Incarnation != ls.eval.Epoch.Incarnation && allRemoved(ls.reg, x.Service) {
		ls.stageTombstone(x.Service, false)
	}
	ls.records.StageInstance(x)
}

// trackTombstone creates or removes a service's tombstone after its view has been published.
func (ls *leaderState) trackTombstone(name string, v *view.Service) {
	t, exists := ls.tombstones[name]
	switch {
	case (v.Empty || v.Deleted) && len(v.Endpoints) == 0:
		if t.Incarnation != v.Epoch.Incarnation || t.Deleted != v.Deleted {
			t = ls.stageTombstone(name, v.Deleted)
			ls.records.Queue(nil) // a deployment's records are about to be deleted
		}
		t.publishedIn = v.Epoch
		ls.tombstones[name] = t
	case exists && !allRemoved(ls.reg, name):
		delete(ls.tombstones, name)
		ls.records.StageWrite(records.Removal(KindTombstone, name))
	}
}

// sweepTombstones removes the tombstones that have expired or predate a restore, which can be discovered in
// the middle of a term. It publishes the others, unless they have a view in this epoch.
func (ls *leaderState) sweepTombstones() {
	for name, t := range ls.tombstones {
		switch {
		case ls.eval.View(name) != nil:
		case ls.engine.cfg.Now().Sub(t.Since) > tombstoneRetention, t.Incarnation != ls.eval.Epoch.Incarnation:
			delete(ls.tombstones, name)
			ls.records.StageWrite(records.Removal(KindTombstone, name))
			ls.engine.cfg.Publisher.Forget(name)
		case t.publishedIn != ls.eval.Epoch && ls.tickCount >= tombstoneDelay:
			ls.publishTombstone(name, t)
		}
	}
}

// publishTombstone publishes a service's first view of this epoch, although it has no endpoints.
func (ls *leaderState) publishTombstone(name string, t tombstone) {
	if ls.services[name] == nil {
		ls.applySettings(name)
	}
	if _, ok := ls.services[name].viewRoute(name); ok {
		ls.services.updateViewRoute(ls.eval, name)
	} else if !ls.leader.HasService(name) {
		ls.eval.SetRoute(routing.Route{Service: name, Deleted: t.Deleted})
	}
	// The sources' instances have been reported by now.
	ls.services[name].awaitsSources = false
	ls.eval.ConfirmRemoval(name)
	ls.publisher.publishService(name, true)
}
