package agent

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// Resolve returns the agent's cached view of a service.
func (a *Agent) Resolve(ctx context.Context, req *fairleadv1.ResolveRequest) (*fairleadv1.ResolveResponse, error) {
	v, err := a.resolve(ctx, workloadFromContext(ctx), req.GetService(), req.GetWait().AsDuration())
	if err != nil {
		return nil, err
	}
	m := wire.ResolvedProto(v)
	s, age, connected := a.views.ServiceStatus(v.Name)
	m.Source, m.Connected, m.Age = s.Source, connected, durationpb.New(age)
	m.NackReason, m.Rejection, m.OverCapacity = s.NackReason, s.RejectReason, s.LimitExceeded
	if s.NackReason == "" {
		return m, nil
	}
	kept := a.views.KeptEndpoints(v.Name)
	for _, e := range m.GetEndpoints() {
		if slices.Contains(kept, e.GetInstance()) {
			e.Kept, e.Verdict = true, string(view.Unknown)
		}
	}
	return m, nil
}

// GetAgent returns the agent's status. It omits the services that default deny conceals from the workload
// and, so that those cannot be told from unknown names, all subscriptions that have had no response.
func (a *Agent) GetAgent(ctx context.Context, _ *fairleadv1.GetAgentRequest) (*fairleadv1.GetAgentResponse, error) {
	s := a.views.Status()
	m := &fairleadv1.GetAgentResponse{
		Identity: a.cfg.Identity(), Connected: s.Connected, Server: s.Server, Age: durationpb.New(s.Age), Workload: workloadFromContext(ctx),
		Denied: a.denied.Load(), Notes: s.Warnings,
	}
	m.Reported, m.Dropped = a.outcomes.Counts()
	for _, status := range s.Views {
		v := a.views.View(status.Service)
		if status.Service == view.DirectoryName || v == nil && status.RejectReason == "" || a.conceals(m.GetWorkload(), v, status) {
			m.Notes = slices.DeleteFunc(m.Notes, func(note string) bool { return strings.Contains(note, status.Service) })
			continue
		}
		cached := &fairleadv1.CachedView{
			Service: status.Service, Version: wire.VersionText(status.Version), Source: status.Source,
			NackReason: status.NackReason, Rejection: status.RejectReason, OverCapacity: status.LimitExceeded,
		}
		if v != nil {
			cached.Endpoints = uint32(v.InRotation())
		}
		m.Views = append(m.Views, cached)
	}
	m.Notes = append(m.Notes, a.registrationNotes(m.GetWorkload())...)
	return m, nil
}
