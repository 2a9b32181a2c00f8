package resolver

import (
	"math/rand/v2"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// This file keeps the trial of a service's unverified revision, in which package httpresolver rescues requests.

// followTrial begins, continues or ends the trial as v says.
func (sb *serviceBalancer) followTrial(v *view.Service) {
	revision, baseline := v.Trial()
	if revision == "" {
		sb.trial.Store(nil)
		return
	}
	if t := sb.trial.Load(); t != nil {
		if oldRevision, oldBaseline := t.Sides(); oldRevision == revision && oldBaseline == baseline {
			return
		}
	}
	sb.trial.Store(rescue.NewTrial(rescue.Config{
		Revision: revision, Baseline: baseline, FalseConvictions: routing.FalseCallerConvictions, Now: time.Now, Random: rand.Float64,
	}))
}

// convictions returns the findings against the revisions whose breaker is open.
func (r *Resolver) convictions() (all []*pb.Conviction) {
	for _, sb := range *r.balancers.Load() {
		if t := sb.trial.Load(); t != nil {
			if c, open := t.Conviction(); open {
				all = append(all, wire.ConvictionProto(sb.service, c))
			}
		}
	}
	return all
}

// Trial returns the trial that applies to a pick with the given options, and the service's settings, or nil. While
// gateways stand in for the instances, they hold the trial.
func (r router) Trial(service string, options []Option) (*rescue.Trial, *view.Attributes) {
	sb := (*r.balancers.Load())[service]
	if sb == nil || sb.trial.Load() == nil {
		return nil, nil
	}
	table := sb.loadTable()
	if table == nil || table.view == nil {
		return nil, nil
	}
	v := table.view
	viaGateways := v.ScaledToZero || v.Standby != nil
	followsSplit := !slices.ContainsFunc(options, isTargeted) && sb.portBalancer(v, options) == sb
	if viaGateways || !followsSplit {
		return nil, nil
	}
	return sb.trial.Load(), &v.Attributes
}

// Usable returns the healthy instances of a revision that this client has not ejected.
func (r router) Usable(service, revision string) (usable []*view.Endpoint) {
	table := r.tableOf(service)
	if table == nil {
		return nil
	}
	for _, m := range table.endpoints {
		healthy := m.Verdict.InRotation() && !m.ejected.Load()
		if m.Revision == revision && healthy && !m.isActivator() {
			usable = append(usable, m.Endpoint)
		}
	}
	return usable
}
