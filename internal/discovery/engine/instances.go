package engine

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// newInventory returns an inventory of the instances that the sources report. handles maps instance
// IDs to the numeric IDs that earlier leaders assigned.
func (t *term) newInventory(sources []source.Source, handles map[string]uint32) *inventory.Inventory {
	return inventory.New(inventory.Config{
		Lock: &t.mu, Sources: sources, Registry: t.reg, Eval: t.eval, Ingest: t.ingest,
		Deployments: t.leader, Log: t.log, Contract: t.settings.effective, Wake: t.requestFlush,
		Route:    func(name string) routetable.Route { return t.services.get(name).route },
		Persist:  t.records.Persist,
		OnChange: t.updateInstance, OnRemove: t.removeInstance, OnUnready: t.detection.recordFailure,
	}, handles)
}

// updateInstance passes a new or changed instance on to health evaluation, probing and storage.
func (t *term) updateInstance(x registry.Instance) {
	if t.services[x.Service] == nil {
		t.applySettings(x.Service)
	}
	t.eval.SetInstance(x, nil)
	t.trackInstance(x)
	t.records.Stage(x)
}

func (t *term) removeInstance(x registry.Instance) {
	t.records.StageDelete(x.ID)
	t.eval.RemoveInstance(x.Handle)
	t.ingest.RemoveInstance(x.Handle)
	t.probes.Remove(x.ID)
}

// evaluateExited ejects instances that exited since the last tick and returns the records to store.
func (t *term) evaluateExited() (out []history.Record) {
	at := t.engine.cfg.Now().UTC()
	for _, row := range t.inventory.Exited() {
		if x, evaluated := t.eval.ApplyExit(row); evaluated {
			row, _ = t.reg.Put(row)
			t.trackInstance(row)
			t.records.Stage(row)
			out = append(out, t.record(x, at)...)
		}
	}
	return out
}

// DiffSources compares the registered instances with those that hosts and other sources report. It
// returns false if this replica is not the leader.
func (e *Engine) DiffSources() ([]inventory.SourceState, []inventory.Difference, bool) {
	return e.compareSources(false)
}

func (e *Engine) compareSources(useCache bool) ([]inventory.SourceState, []inventory.Difference, bool) {
	t := e.currentTerm()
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
func (t *term) trackInstance(x registry.Instance) {
	t.probes.Track(x, t.settings.effective(x.Service))
	t.registerWithIngest(x)
}

func (t *term) registerWithIngest(x registry.Instance) {
	c := t.settings.effective(x.Service)
	in := evidence.Instance{Handle: x.Handle, ID: x.ID, Service: x.Service, Profile: c.Profile}
	target := t.probes.Target(x.ID)
	in.Probers, in.PreviousProbers = target.Probers, target.Previous
	t.ingest.SetInstance(in)
}
