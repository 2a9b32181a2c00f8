package engine

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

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
				ls.acceptEvidenceFor(x)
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

// appendProberInfo adds the names of an instance's probers to the lines that explain its health.
func (ls *leaderState) appendProberInfo(id, service string, lines []string) []string {
	if !ls.settings.baseContract(service).Profile.Probe || len(lines) == 0 {
		return lines
	}
	if !ls.settings.effectiveContract(service).Profile.Probe {
		lines[0] = "probes: no prober is running"
		return lines
	}
	return append(lines, ls.probes.Describe(id))
}
