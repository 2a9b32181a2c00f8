package engine

import (
	"cmp"
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// instanceOwner implements [inventory.Owner].
type instanceOwner struct{ sh *shard }

func (o instanceOwner) Declarations() *source.Declarations { return o.sh.inputs.declared }

func (o instanceOwner) Route(service string) routing.Route { return o.sh.services.get(service).route }

func (o instanceOwner) Contract(service string) eligibility.Contract {
	return o.sh.services[service].contract
}

func (o instanceOwner) Unready(numericID uint32) { o.sh.latency.recordFailure(numericID, time.Now()) }

func (o instanceOwner) PublishNow() { o.sh.requestFlush() }

// Put passes a new or changed instance on to health evaluation, probing and storage. An exit is published at once,
// and so is a termination that does not wait for clients: by an orchestrator, or in an exclusive handover.
func (o instanceOwner) Put(x registry.Instance) {
	sh := o.sh
	sh.keepRunning()
	old := *cmp.Or(sh.eval.Instance(x.NumericID), &registry.Instance{})
	sh.ensureService(x.Service)
	sh.services[x.Service].hadInstance = true
	if sh.setInstance(x); !history.SameWhenStored(old, x) {
		sh.stageInstance(x)
	}
	if t, ejected := sh.eval.ApplyExit(x.NumericID); ejected {
		sh.addTransition(t)
	}
	terminated := x.Terminating && !old.Terminating
	if x.Gone && !old.Gone || terminated && (x.Source == registry.Orchestrator || o.Route(x.Service).Held()) {
		sh.requestFlush()
	}
}

func (o instanceOwner) Remove(x registry.Instance) {
	o.sh.keepRunning()
	o.sh.records.StageDelete(x.ID)
	o.sh.eval.RemoveInstance(x.NumericID)
	o.sh.ingest.RemoveInstance(x.NumericID)
	o.sh.probes.Remove(x.NumericID)
	o.sh.index.Remove(x.ID)
}

// setInstance adds an instance of a known service to the shard's components, or updates it there.
func (sh *shard) setInstance(x registry.Instance) {
	sh.eval.SetInstance(x, nil)
	record := sh.eval.Instance(x.NumericID)
	sh.overrides.applyTo(record)
	signalRouter{sh}.track(record)
}

// publishCondition passes an instance's condition to those who follow it.
func (sh *shard) publishCondition(x *registry.Instance, c evaluate.Condition) {
	sh.index.Set(x.ID, indexEntry(x, c))
	sh.probes.SetCondition(x.NumericID, c)
}

func indexEntry(x *registry.Instance, c evaluate.Condition) registry.Entry {
	return registry.Entry{
		Service: x.Service, Revision: x.Revision, NumericID: x.NumericID, InRotation: c.InRotation, HealthUnknown: c.HealthUnknown,
		HalfOpen: c.HalfOpen,
	}
}

// DiffSources compares the registered instances with those that hosts and other sources report. It
// returns false if this replica is not the leader.
func (e *Engine) DiffSources() (scopes []inventory.ScopeStatus, differences []inventory.Difference, leading bool) {
	t := e.currentLeaderState()
	if t != nil {
		scopes, differences = t.feed.Compare(true)
	}
	return scopes, differences, t != nil
}

// signalRouter connects a shard's instances to the health signals that their contracts enable, and describes the
// signals that arrive.
type signalRouter struct{ *shard }

// track schedules probes for an instance and starts to accept health reports about it.
func (sr signalRouter) track(record *registry.Instance) {
	x, c, condition := *record, sr.contractFor(record.Service, record.Source), sr.eval.Condition(record.NumericID)
	sr.index.Set(x.ID, indexEntry(record, condition))
	sr.ingest.SetInstance(evidence.Instance{
		NumericID: x.NumericID, ID: x.ID, Service: x.Service, Profile: c.Profile, Latency: c.Latency,
		Revision: x.Revision, Zone: x.Zone, Gone: x.Gone, RegisteredAt: sr.eval.State(x.NumericID).RegisteredAt,
	})
	x.MTLS = x.ServesMTLS(sr.inputs.policy(x.Service).MTLS)
	if x.Source != registry.Host { // probes use the same protocol as requests
		x.Protocol = sr.protocol(x.Service)
	}
	sr.probes.Track(x, c, condition, sr.shard)
}

// appendProberInfo adds the names of an instance's probers to the lines that explain its health.
func (sr signalRouter) appendProberInfo(x registry.Instance, lines []string) []string {
	if !sr.inputs.baseContract(x.Service).Profile.Probe || len(lines) == 0 {
		return lines
	}
	if !sr.contractFor(x.Service, x.Source).Profile.Probe {
		lines[0] = "probes: no prober is running"
		return lines
	}
	return append(lines, sr.probes.Describe(x.NumericID))
}

// ConnectProber connects the named prober, and returns the stream for its assignments and results.
func (e *Engine) ConnectProber(name, zone string) (s *scheduler.ProberStream, err error) {
	if t := e.currentLeaderState(); t != nil {
		s = t.probes.Connect(name, zone)
	}
	if s == nil {
		return nil, ErrNotLeader
	}
	return s, nil
}

// Probers returns the probers, sorted by name, and the number of instances left without one.
func (e *Engine) Probers() (probers []scheduler.ProberState, unassigned int, leading bool) {
	t := e.currentLeaderState()
	if t != nil {
		probers, unassigned = t.probes.Probers()
	}
	return probers, unassigned, t != nil
}

// ErrNotLeader is returned while this replica is not the leader, or is still loading its state.
var ErrNotLeader = errors.New("this replica is not the leader or is still starting")
