package engine

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// newScheduler connects the probe scheduler to the term.
func (t *term) newScheduler(stored []store.Document) *scheduler.Scheduler {
	return scheduler.New(scheduler.Config{
		Lock: &t.mu, Eval: t.eval, Ingest: t.ingest, Log: t.log, Now: t.p.cfg.Now,
		Epoch: t.lead.Epoch, Commit: t.lead.Commit, ReadyPath: t.lead.ReadyPath,
		OnAvailability: t.lookersChanged, OnFailure: t.detection.sample, OnRefused: t.hurry,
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

// lookersChanged has contracts read anew: whether anybody looks at all changed.
func (t *term) lookersChanged() {
	for name := range t.known {
		t.contract(name)
		t.knowAll(name)
	}
}

// lookable takes probes out of a contract where nobody could look: there is no
// prober, and the instance has a word of its own.
func (t *term) lookable(c eligibility.Contract) eligibility.Contract {
	if c.Profile.Self && !t.probes.Available() {
		c.Profile.Probe, c.Look = false, nil
	}
	return c
}

// tellProbes adds to what is said of an instance who looks at it.
func (t *term) tellProbes(id, service string, classes []string) []string {
	declared, is := t.contracts[service]
	if !is {
		declared = DefaultContract()
	}
	if !declared.Profile.Probe || len(classes) == 0 {
		return classes
	}
	if !t.inForce(service).Profile.Probe {
		classes[0] = "probes: there is no prober"
		return classes
	}
	return append(classes, t.probes.Describe(id))
}
