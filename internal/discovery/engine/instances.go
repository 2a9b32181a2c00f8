package engine

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// newInventory connects the sources to the term.
func (t *term) newInventory(sources []source.Source, handles map[string]uint32) *inventory.Inventory {
	return inventory.New(inventory.Config{
		Lock: &t.mu, Sources: sources, Registry: t.reg, Eval: t.eval, Ingest: t.ingest,
		Deployments: t.lead, Log: t.log, Contract: t.settings.effective, Wake: t.hurry,
		Route:    func(name string) routetable.Route { return t.services.get(name).route },
		Persist:  t.records.Persist,
		OnChange: t.enter, OnRemove: t.remove, OnUnready: t.detection.sample,
	}, handles)
}

// enter passes a new or changed instance to the other components.
func (t *term) enter(x registry.Instance) {
	if t.services[x.Service] == nil {
		t.contract(x.Service)
	}
	t.eval.Enter(x, nil)
	t.know(x)
	t.records.Stage(x)
}

func (t *term) remove(x registry.Instance) {
	t.records.Unstage(x.ID)
	t.eval.Leave(x.Handle)
	t.ingest.Forget(x.Handle)
	t.probes.Remove(x.ID)
}

// takeEnded evaluates the instances that have exited since the last tick.
func (t *term) takeEnded() (out []history.Record) {
	at := t.p.cfg.Now().UTC()
	for _, row := range t.inventory.Exited() {
		if x, evaluated := t.eval.End(row); evaluated {
			row, _ = t.reg.Put(row)
			t.know(row)
			t.records.Stage(row)
			out = append(out, t.record(x, at)...)
		}
	}
	return out
}

// Runtime compares the sources with the registry. It returns false if this server is not the leader.
func (p *Plane) Runtime() ([]inventory.SourceState, []inventory.Difference, bool) {
	return p.compareSources(false)
}

func (p *Plane) compareSources(useCache bool) ([]inventory.SourceState, []inventory.Difference, bool) {
	t := p.current()
	if t == nil {
		return nil, nil, false
	}
	t.inventory.Refresh(false)
	t.mu.Lock()
	defer t.mu.Unlock()
	states, differences := t.inventory.Compare(useCache)
	return states, differences, true
}

// know has a row known by those who look, and by those who take looks in.
func (t *term) know(x registry.Instance) {
	t.probes.Track(x, t.settings.effective(x.Service))
	t.meet(x)
}

func (t *term) meet(x registry.Instance) {
	c := t.settings.effective(x.Service)
	in := evidence.Instance{Handle: x.Handle, ID: x.ID, Service: x.Service, Profile: c.Profile}
	target := t.probes.Target(x.ID)
	in.Probers, in.Before = target.Probers, target.Previous
	t.ingest.Know(in)
}
