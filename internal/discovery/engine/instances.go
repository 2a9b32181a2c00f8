package engine

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// newInventory returns an inventory of the instances that the sources report. numericIDs holds the
// numbers that earlier leaders assigned, by instance ID.
func (ls *leaderState) newInventory(sources []source.Source, numericIDs map[string]uint32) *inventory.Inventory {
	return inventory.New(inventory.Config{
		Lock: &ls.mu, Sources: sources, Registry: ls.reg, Eval: ls.eval, Ingest: ls.ingest,
		Deployments: ls.leader, Log: ls.log, Contract: ls.settings.effectiveContract, Wake: ls.reportExits,
		Declarations: ls.settings.declared.Load,
		Route:        func(name string) routing.Route { return ls.services.get(name).route },
		Persist:      ls.records.CreateInstance,
		OnChange:     ls.updateInstance, OnRemove: ls.removeInstance, OnUnready: ls.latency.recordFailure,
	}, numericIDs)
}

// updateInstance passes a new or changed instance on to health evaluation, probing and storage.
func (ls *leaderState) updateInstance(x registry.Instance) {
	if ls.services[x.Service] == nil {
		ls.applySettings(x.Service)
	}
	ls.services[x.Service].hadInstance = true
	ls.eval.SetInstance(x, nil)
	ls.overrides.applyTo(x, ls.eval)
	ls.signals.track(x)
	ls.stageInstance(x)
}

func (ls *leaderState) removeInstance(x registry.Instance) {
	ls.records.StageDelete(x.ID)
	ls.eval.RemoveInstance(x.NumericID)
	ls.ingest.RemoveInstance(x.NumericID)
	ls.probes.Remove(x.ID)
}

// DiffSources compares the registered instances with those that hosts and other sources report. It
// returns false if this replica is not the leader.
func (e *Engine) DiffSources() (scopes []inventory.ScopeStatus, differences []inventory.Difference, leading bool) {
	t := e.currentLeaderState()
	if t != nil {
		scopes, differences = t.inventory.Compare(false)
	}
	return scopes, differences, t != nil
}

// signalRouter connects instances to the health signals that their contracts enable, and describes the
// signals that arrive. The leader's lock guards it.
type signalRouter struct {
	settings *settings
	eval     *evaluate.Evaluator
	ingest   *evidence.Collector
	probes   *scheduler.Scheduler
}

// track schedules probes for an instance and starts to accept health reports about it.
func (sr signalRouter) track(x registry.Instance) {
	x.MTLS = x.ServesMTLS(sr.settings.policy(x.Service).MTLS)
	if x.Source != registry.Host { // probes use the same protocol as requests
		x.Protocol = sr.settings.protocol(x.Service)
	}
	sr.probes.Track(x, sr.settings.contractFor(x.Service, x.Source))
	sr.acceptEvidenceFor(x)
}

// acceptEvidenceFor lets clients and the assigned probers report on the instance's health.
func (sr signalRouter) acceptEvidenceFor(x registry.Instance) {
	c := sr.settings.contractFor(x.Service, x.Source)
	in := evidence.Instance{
		NumericID: x.NumericID, ID: x.ID, Service: x.Service, Profile: c.Profile,
		Latency: c.Latency, Revision: x.Revision, Zone: x.Zone, Gone: x.Gone,
	}
	if s := sr.eval.State(x.NumericID); s != nil {
		in.RegisteredAt = s.RegisteredAt
	}
	target := sr.probes.Target(x.ID)
	in.Probers, in.PreviousProbers = target.Probers, target.PreviousProbers
	sr.ingest.SetInstance(in)
}

// appendProberInfo adds the names of an instance's probers to the lines that explain its health.
func (sr signalRouter) appendProberInfo(x registry.Instance, lines []string) []string {
	if !sr.settings.baseContract(x.Service).Profile.Probe || len(lines) == 0 {
		return lines
	}
	if !sr.settings.contractFor(x.Service, x.Source).Profile.Probe {
		lines[0] = "probes: no prober is running"
		return lines
	}
	return append(lines, sr.probes.Describe(x.ID))
}

// newScheduler returns a probe scheduler that resumes from the stored prober records.
func (ls *leaderState) newScheduler(stored []store.Document) *scheduler.Scheduler {
	return scheduler.New(scheduler.Config{
		Lock: &ls.mu, Eval: ls.eval, Ingest: ls.ingest, Log: ls.log, Now: ls.engine.cfg.Now,
		Epoch: ls.leader.Epoch, Commit: ls.leader.Commit, ReadinessCheck: ls.leader.ReadinessCheck,
		OnAvailability: func() {
			for name := range ls.services {
				ls.reconfigure(name)
			}
		},
		OnFailure: ls.latency.recordFailure, OnRefused: ls.requestFlush,
		OnAssigned: func(id string) {
			if x, known := ls.reg.Get(id); known {
				ls.signals.acceptEvidenceFor(x)
			}
		},
	}, stored)
}

// ConnectProber connects the named prober, and returns the stream for its assignments and results.
func (e *Engine) ConnectProber(name, zone string) (s *scheduler.ProberStream, err error) {
	e.withLeaderState(func(t *leaderState) { s = t.probes.Connect(name, zone) })
	if s == nil {
		return nil, ErrNotLeader
	}
	return s, nil
}

// Probers returns the probers, sorted by name, and the number of instances left without one.
func (e *Engine) Probers() (probers []scheduler.ProberState, unassigned int, leading bool) {
	leading = e.withLeaderState(func(t *leaderState) { probers, unassigned = t.probes.Probers() })
	return probers, unassigned, leading
}

// ErrNotLeader is returned while this replica is not the leader, or is still loading its state.
var ErrNotLeader = errors.New("this replica is not the leader or is still starting")
