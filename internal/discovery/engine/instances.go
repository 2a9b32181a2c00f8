package engine

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// newInventory returns an inventory of the instances that the sources report. numericIDs holds the
// numbers that earlier leaders assigned, by instance ID.
func (t *leaderState) newInventory(sources []source.Source, numericIDs map[string]uint32) *inventory.Inventory {
	return inventory.New(inventory.Config{
		Lock: &t.mu, Sources: sources, Registry: t.reg, Eval: t.eval, Ingest: t.ingest,
		Deployments: t.leader, Log: t.log, Contract: t.settings.effectiveContract, Wake: t.requestFlush,
		Route:    func(name string) routetable.Route { return t.services.get(name).route },
		Persist:  t.records.CreateInstance,
		OnChange: t.updateInstance, OnRemove: t.removeInstance, OnUnready: t.latency.recordFailure,
	}, numericIDs)
}

// updateInstance passes a new or changed instance on to health evaluation, probing and storage.
func (t *leaderState) updateInstance(x registry.Instance) {
	if t.services[x.Service] == nil {
		t.applySettings(x.Service)
	}
	t.eval.SetInstance(x, nil)
	t.trackInstance(x)
	t.records.StageInstance(x)
}

func (t *leaderState) removeInstance(x registry.Instance) {
	t.records.StageDelete(x.ID)
	t.eval.RemoveInstance(x.NumericID)
	t.ingest.RemoveInstance(x.NumericID)
	t.probes.Remove(x.ID)
}

// evaluateExited ejects instances that exited since the last tick and returns the records to store.
func (t *leaderState) evaluateExited() (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	for _, row := range t.inventory.NewlyExited() {
		if x, evaluated := t.eval.ApplyExit(row); evaluated {
			row, _ = t.reg.Put(row)
			t.trackInstance(row)
			t.records.StageInstance(row)
			out = append(out, t.applyTransition(x, at)...)
		}
	}
	return out
}

// DiffSources compares the registered instances with those that hosts and other sources report. It
// returns false if this replica is not the leader.
func (e *Engine) DiffSources() ([]inventory.ScopeStatus, []inventory.Difference, bool) {
	return e.diffSources(false)
}

// diffSources compares the registry with the instances that hosts and other sources report. It
// returns each instance list's status, and the differences. useCache skips lists known to match.
func (e *Engine) diffSources(useCache bool) (_ []inventory.ScopeStatus, _ []inventory.Difference, leading bool) {
	t := e.currentLeaderState()
	if t == nil {
		return nil, nil, false
	}
	t.inventory.Refresh(false)
	t.mu.Lock()
	defer t.mu.Unlock()
	states, differences := t.inventory.Compare(useCache)
	return states, differences, true
}

// trackInstance schedules probes for an instance and starts to accept health reports about it.
func (t *leaderState) trackInstance(x registry.Instance) {
	t.probes.Track(x, t.settings.effectiveContract(x.Service))
	t.acceptEvidenceFor(x)
}

// acceptEvidenceFor lets clients and the assigned probers report on the instance's health.
func (t *leaderState) acceptEvidenceFor(x registry.Instance) {
	c := t.settings.effectiveContract(x.Service)
	in := evidence.Instance{NumericID: x.NumericID, ID: x.ID, Service: x.Service, Profile: c.Profile}
	target := t.probes.Target(x.ID)
	in.Probers, in.PreviousProbers = target.Probers, target.PreviousProbers
	t.ingest.SetInstance(in)
}
