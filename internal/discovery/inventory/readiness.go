package inventory

import (
	"fmt"
	"reflect"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Readiness returns the latest readiness evidence of a registered instance.
func (in *Inventory) Readiness(id string) source.Readiness { return in.state(id).readiness }

// reportAll submits the readiness of each running instance as health evidence.
func (in *Inventory) reportAll(sc *scope, instances []source.Instance) {
	for _, i := range instances {
		if !i.Gone {
			in.report(sc.scopeID, i.ID, i.Readiness)
		}
	}
}

// report submits an instance's readiness as health evidence. It is discarded unless the sender, from,
// is the host or other reporter that registered the instance.
func (in *Inventory) report(from scopeID, id string, r source.Readiness) {
	x, known := in.reg.Get(id)
	if !known || x.Gone {
		return
	}
	if !from.owns(x) {
		in.cfg.Ingest.Discard(evidence.IdentityMismatch, 1)
		return
	}
	self := in.evidence(x.Service, r)
	if x.EverReady && (!self.Ready || self.Draining) {
		in.cfg.OnUnready(x.Handle, time.Now())
	}
	in.cfg.Ingest.AddSelfReport(x.Handle, x.Handle, self)
	state := in.state(id)
	state.readiness, state.renewedAt = r, in.cfg.Eval.Now()
}

// evidence converts a source's readiness report to a self-report, omitting undeclared dependencies.
func (in *Inventory) evidence(service string, r source.Readiness) eligibility.SelfReport {
	s := eligibility.SelfReport{
		Ready:    r.State != fleet.InstanceStarting && !r.SelfReport.Unready,
		Draining: r.State == fleet.InstanceDraining || r.SelfReport.Draining,
	}
	if len(r.SelfReport.Dependencies) == 0 {
		return s
	}
	declared := in.cfg.Contract(service).Dependencies
	s.Dependencies = make([]eligibility.Permille, len(declared))
	for k, d := range declared {
		for _, x := range r.SelfReport.Dependencies {
			if x.Name == d.Name {
				s.Dependencies[k] = eligibility.Permille(min(max(x.Degraded, 0), 1000))
			}
		}
	}
	return s
}

// summarize counts the running instances listed by sc, such as a host, and groups them by readiness.
func (in *Inventory) summarize(sc *scope) *listingSummary {
	out := &listingSummary{}
	for _, i := range sc.instances() {
		if i.Gone {
			continue
		}
		out.running++
		switch s := in.evidence(i.Service, i.Readiness); {
		case !sc.listing.ReadinessCurrent:
		case s.Ready && !s.Draining:
			handle, _ := in.reg.Handle(i.ID)
			out.ready = append(out.ready, evidence.SelfReport{Instance: handle, Self: s})
		default:
			out.unready = append(out.unready, i)
		}
	}
	return out
}

// Verify returns an error if the cached summary of any source's instance list is out of date.
func (in *Inventory) Verify() error {
	for _, s := range in.sinks {
		for _, sc := range s.scopes {
			d, want := in.differences(sc), in.summarize(sc)
			if sc.synced != nil && (len(d) > 0 || !reflect.DeepEqual(sc.synced, want)) {
				return fmt.Errorf("scope %s: cached %v, want %v; differences: %v", sc.name, sc.synced, want, d)
			}
		}
	}
	return nil
}
