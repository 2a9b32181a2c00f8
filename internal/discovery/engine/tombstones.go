package engine

import (
	"time"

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

// tombstone records that a service that Fairlead does not deploy has lost its last instance. Its empty view
// stays available, under later leaders too, to the clients that still have the earlier endpoints. The absence
// of a service proves nothing by itself, because the store may have been restored.
type tombstone struct {
	Since       time.Time `json:"since"`
	Incarnation string    `json:"incarnation"`
	publishedIn view.Epoch
}

type tombstones map[string]tombstone // by service

// decodeTombstones makes the records that are corrupt or from before a restore expire.
func decodeTombstones(docs []store.Document, incarnation string) tombstones {
	all := tombstones{}
	for _, d := range docs {
		t, err := kindTombstone.Decode(d.Body)
		if err != nil || t.Incarnation != incarnation {
			t = tombstone{}
		}
		all[d.Name] = t
	}
	return all
}

// trackTombstone creates or removes a service's tombstone after its view has been published.
func (ls *leaderState) trackTombstone(name string, v *view.Service) {
	t, exists := ls.tombstones[name]
	switch {
	case v.Empty && len(v.Endpoints) == 0 && !ls.services.get(name).routed:
		if t.Since.IsZero() {
			t = tombstone{Since: ls.engine.cfg.Now(), Incarnation: v.Epoch.Incarnation}
			ls.records.StageWrite(records.Replacement(kindTombstone, name, t))
		}
		t.publishedIn = v.Epoch
		ls.tombstones[name] = t
	case exists:
		delete(ls.tombstones, name)
		ls.records.StageWrite(records.Removal(kindTombstone, name))
	}
}

// sweepTombstones removes the expired tombstones, and publishes those that have no view in this epoch.
func (ls *leaderState) sweepTombstones() {
	for name, t := range ls.tombstones {
		switch {
		case ls.eval.View(name) != nil:
		case ls.engine.cfg.Now().Sub(t.Since) > tombstoneRetention:
			delete(ls.tombstones, name)
			ls.records.StageWrite(records.Removal(kindTombstone, name))
			ls.engine.cfg.Publisher.Forget(name)
		case t.publishedIn != ls.eval.Epoch && ls.tickCount >= tombstoneDelay && ls.reg.CountInService(name) == 0 && !ls.leader.HasService(name):
			ls.applySettings(name)
			ls.eval.SetRoute(routing.Route{Service: name})
			ls.eval.ConfirmRemoval(name)
			if p := ls.eval.Publish(name, true); p.Changed {
				ls.engine.cfg.Publisher.Publish(p.View, p.Kind)
				ls.trackTombstone(name, p.View)
			}
		}
	}
}
