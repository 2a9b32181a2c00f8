package engine

import (
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// newInventory returns an inventory of the instances that the sources report. numericIDs holds the
// numbers that earlier leaders assigned, by instance ID.
func (ls *leaderState) newInventory(sources []source.Source, numericIDs map[string]uint32) *inventory.Inventory {
	return inventory.New(inventory.Config{
		Lock: &ls.mu, Sources: sources, Registry: ls.reg, Eval: ls.eval, Ingest: ls.ingest,
		Deployments: ls.leader, Log: ls.log, Contract: ls.settings.effectiveContract, Wake: ls.reportExits,
		Route:    func(name string) routetable.Route { return ls.services.get(name).route },
		Persist:  ls.records.CreateInstance,
		OnChange: ls.updateInstance, OnRemove: ls.removeInstance, OnUnready: ls.latency.recordFailure,
	}, numericIDs)
}

// updateInstance passes a new or changed instance on to health evaluation, probing and storage.
func (ls *leaderState) updateInstance(x registry.Instance) {
	// The usable health signals depend on the source, which changes if the name is reused.
	if s := ls.services[x.Service]; s == nil || s.source != x.Source && !x.Gone {
		ls.applySettings(x.Service)
		ls.services[x.Service].source = x.Source
	}
	ls.eval.SetInstance(x, nil)
	ls.applyOverride(x)
	ls.trackInstance(x)
	ls.records.StageInstance(x)
}

func (ls *leaderState) removeInstance(x registry.Instance) {
	ls.records.StageDelete(x.ID)
	ls.eval.RemoveInstance(x.NumericID)
	ls.ingest.RemoveInstance(x.NumericID)
	ls.probes.Remove(x.ID)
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
func (ls *leaderState) trackInstance(x registry.Instance) {
	x.MTLS = x.ServesMTLS(ls.settings.policy(x.Service).MTLS)
	if x.Source != registry.Host { // probes use the same protocol as requests
		x.Protocol = ls.protocol(x.Service)
	}
	ls.probes.Track(x, ls.settings.effectiveContract(x.Service))
	ls.acceptEvidenceFor(x)
}

// acceptEvidenceFor lets clients and the assigned probers report on the instance's health.
func (ls *leaderState) acceptEvidenceFor(x registry.Instance) {
	c := ls.settings.effectiveContract(x.Service)
	in := evidence.Instance{
		NumericID: x.NumericID, ID: x.ID, Service: x.Service, Profile: c.Profile,
		Latency: c.Latency, Revision: x.Revision, Zone: x.Zone, Gone: x.Gone,
	}
	if s := ls.eval.State(x.NumericID); s != nil {
		in.RegisteredAt = s.RegisteredAt
	}
	target := ls.probes.Target(x.ID)
	in.Probers, in.PreviousProbers = target.Probers, target.PreviousProbers
	ls.ingest.SetInstance(in)
}
