package engine

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// newScheduler connects the probe scheduler to the term.
func (t *term) newScheduler(stored []store.Document) *scheduler.Scheduler {
	return scheduler.New(scheduler.Config{
		Lock: &t.mu, Eval: t.eval, Ingest: t.ingest, Log: t.log, Now: t.p.cfg.Now,
		Epoch: t.lead.Epoch, Commit: t.lead.Commit, ReadyPath: t.lead.ReadyPath,
		OnAvailability: func() {
			for name := range t.services {
				t.reconfigure(name)
			}
		},
		OnFailure: t.detection.sample, OnRefused: t.hurry,
		OnAssigned: func(id string) {
			if x, known := t.reg.Get(id); known {
				t.meet(x)
			}
		},
	}, stored)
}

// Prober opens the stream of a prober, given the name in its identity.
func (p *Plane) Prober(name, zone string) (s *scheduler.ProberStream, err error) {
	p.locked(func(t *term) { s = t.probes.Connect(name, zone) })
	if s == nil {
		return nil, ErrNotObserving
	}
	return s, nil
}

// Probers returns the probers, sorted by name, and the number of instances left without one.
func (p *Plane) Probers() (all []scheduler.ProberState, unassigned int, leading bool) {
	leading = p.locked(func(t *term) { all, unassigned = t.probes.Probers() })
	return all, unassigned, leading
}

// ErrNotObserving says that this control does not observe now: another leads.
var ErrNotObserving = errors.New("this control does not lead, or has only just begun to")

// tellProbes adds to what is said of an instance who looks at it.
func (t *term) tellProbes(id, service string, classes []string) []string {
	if !t.settings.declared(service).Profile.Probe || len(classes) == 0 {
		return classes
	}
	if !t.settings.effective(service).Profile.Probe {
		classes[0] = "probes: there is no prober"
		return classes
	}
	return append(classes, t.probes.Describe(id))
}
