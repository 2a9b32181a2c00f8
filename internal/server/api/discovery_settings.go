package api

import (
	"cmp"
	"context"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/settings"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/model/override"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// GetContract returns a service's health contract.
func (a *discoveryAPI) GetContract(ctx context.Context, req *fairleadv1.GetContractRequest) (*fairleadv1.GetContractResponse, error) {
	name := req.GetService()
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	c, declared, err := a.settings.Contract(ctx, name)
	if err != nil {
		return nil, err
	}
	out, err := contractProto(c)
	return &fairleadv1.GetContractResponse{Service: name, Contract: out, Declared: declared}, err
}

// SetContract replaces a service's health contract.
func (a *discoveryAPI) SetContract(ctx context.Context, req *fairleadv1.SetContractRequest) (*fairleadv1.SetContractResponse, error) {
	r, err := a.newChangeRequest(ctx, req.GetService())
	if err != nil {
		return nil, err
	}
	c, err := contractFromProto(req.GetContract())
	if err != nil {
		return nil, errcode.New(errcode.Invalid, settings.ContractHint, "invalid health contract: %w", err)
	}
	if c, err = a.settings.SetContract(ctx, r, c, req.GetContract().GetProfile() != nil); err != nil {
		return nil, err
	}
	out, err := contractProto(c)
	return &fairleadv1.SetContractResponse{Contract: out}, err
}

// contractProto encodes a health contract, with the default failure codes filled in.
func contractProto(c eligibility.Contract) (*fairleadv1.HealthContract, error) {
	out := &fairleadv1.HealthContract{}
	c.FailureCodes = c.FailureCodes.WithDefaults()
	return out, structToProto(c, out)
}

// contractFromProto returns the default health contract, overridden by the fields set in m.
func contractFromProto(m *fairleadv1.HealthContract) (eligibility.Contract, error) {
	c := eligibility.DefaultContract()
	if m.GetProfile() != nil {
		c.Profile = eligibility.SignalSet{} // replace the default instead of merging with it
	}
	err := protoToStruct(m, &c)
	return c, err
}

func (a *discoveryAPI) GetPolicy(ctx context.Context, req *fairleadv1.GetPolicyRequest) (*fairleadv1.GetPolicyResponse, error) {
	name := req.GetService()
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	p, declared, err := a.settings.Policy(ctx, name)
	if err != nil {
		return nil, err
	}
	if p, _, err = a.withDeployedFields(ctx, name, p); err != nil {
		return nil, err
	}
	mode, _, err := engine.LoadDefaultAccess(ctx, a.store)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ServicePolicy{}
	return &fairleadv1.GetPolicyResponse{Service: name, Policy: out, Declared: declared, DefaultAccess: string(mode)}, structToProto(p, out)
}

func (a *discoveryAPI) SetPolicy(ctx context.Context, req *fairleadv1.SetPolicyRequest) (*fairleadv1.SetPolicyResponse, error) {
	if req.GetOnlyReadiness() {
		return a.setReadiness(ctx, req.GetService(), policy.Readiness(req.GetPolicy().GetReadiness()))
	}
	p := policy.DefaultPolicy()
	if err := protoToStruct(req.GetPolicy(), &p); err != nil {
		return nil, errcode.New(errcode.Invalid, settings.PolicyHint, "invalid policy: %w", err)
	}
	r, err := a.newPolicyChange(ctx, req.GetService(), p)
	if err != nil {
		return nil, err
	}
	effective, deployed, err := a.withDeployedFields(ctx, r.Service, p)
	if err == nil {
		err = a.failover.check(p.Failover, effective.Protocol)
	}
	if err != nil {
		return nil, err
	}
	if deployed {
		if req.GetPolicy().GetProtocol() == "" {
			p.Protocol = effective.Protocol
		}
		if p, err = p.WithoutDeployedFields(r.Service, effective); err != nil {
			return nil, err
		}
	}
	if err := a.settings.SetPolicy(ctx, r, p, req.GetForce()); err != nil {
		return nil, err
	}
	out := &fairleadv1.ServicePolicy{}
	return &fairleadv1.SetPolicyResponse{Policy: out, Regions: a.failover.conditions(ctx, r.Service)}, structToProto(effective, out)
}

// setReadiness changes one field of a service's policy. The response has only that field.
func (a *discoveryAPI) setReadiness(ctx context.Context, name string, mode policy.Readiness) (*fairleadv1.SetPolicyResponse, error) {
	r, err := a.newChangeRequest(ctx, name)
	if err == nil {
		err = a.settings.EditPolicy(ctx, r, func(p *policy.Policy) error { p.Readiness = mode; return nil })
	}
	return &fairleadv1.SetPolicyResponse{Policy: &fairleadv1.ServicePolicy{Readiness: string(mode)}}, err
}

func (a *discoveryAPI) SetDisruptionBudget(ctx context.Context, req *fairleadv1.SetDisruptionBudgetRequest) (*fairleadv1.SetDisruptionBudgetResponse, error) {
	var budget override.Budget
	r, err := settings.ChangeRequest{Service: req.GetService()}, protoToStruct(req.GetBudget(), &budget)
	if err == nil && !req.GetDryRun() {
		r, err = a.newChangeRequest(ctx, req.GetService())
	}
	if err != nil {
		return nil, err
	}
	result, err := a.settings.SetDisruptionBudget(ctx, r, budget, req.GetDryRun())
	return &fairleadv1.SetDisruptionBudgetResponse{Result: result}, err
}

// withDeployedFields returns p with the protocol, labels and mTLS setting of the service, if it is deployed.
// Otherwise it fills in the settings that p leaves to the sources.
func (a *discoveryAPI) withDeployedFields(ctx context.Context, name string, p policy.Policy) (_ policy.Policy, deployed bool, err error) {
	s, ix, err := a.state.AccessRecords(ctx, name)
	if err != nil || !s.Deployed() {
		declared := a.discovery.SourceSettings(name)
		if p.Protocol == view.HTTP {
			p.Protocol = cmp.Or(declared.Protocol, p.Protocol)
		}
		if declared.FollowReadiness {
			p.Readiness = cmp.Or(p.Readiness, policy.FollowReadiness)
		}
		return p, false, err
	}
	p.Protocol, p.Labels, p.MTLS = s.Protocol(), ix.Labels(s), s.UsesMTLS()
	return p, true, nil
}

// newChangeRequest prepares a change to a service's health contract or policy. The change commits
// only if the service has not been modified or deleted in the meantime.
func (a *discoveryAPI) newChangeRequest(ctx context.Context, serviceName string) (settings.ChangeRequest, error) {
	desired, version, _, err := records.Get(ctx, a.store, service.KindDesired, serviceName)
	if err == nil && (version == 0 || desired.IsPool()) {
		err = a.health.checkServiceExists(ctx, serviceName)
	}
	if err == nil && desired.Deleted {
		err = errcode.New(errcode.Invalid, "", "service %s is being deleted", serviceName)
	}
	check := store.Check{Key: store.Key{Kind: service.KindDesired.Name, Name: serviceName}, Version: version}
	return settings.ChangeRequest{Service: serviceName, Author: authenticatedName(ctx), Precondition: check}, err
}

const (
	defaultReplayWindow = 6 * time.Hour
	maxReplayWindow     = 7 * 24 * time.Hour // how long health data is kept
)

// TestContract evaluates a proposed health contract against a service's recorded evidence. A contract
// that fails validation is still evaluated, so that the operator can see its effect.
func (a *discoveryAPI) TestContract(ctx context.Context, req *fairleadv1.TestContractRequest) (*fairleadv1.TestContractResponse, error) {
	name := req.GetService()
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	c, err := contractFromProto(req.GetContract())
	if err != nil {
		return nil, errcode.New(errcode.Invalid, settings.ContractHint, "invalid health contract: %w", err)
	}
	since := defaultReplayWindow
	if req.GetSince() != nil {
		since = req.GetSince().AsDuration()
	}
	if since < time.Second || since > maxReplayWindow {
		return nil, errcode.New(errcode.Invalid, "use a duration between 1s and 168h", "replay window %s is out of range", since)
	}
	replay, err := a.diagnostics.ReplayContract(ctx, name, c, since)
	if err != nil {
		return nil, err
	}
	out := contractReplayProto(replay)
	out.Service = name
	if err := c.Validate(); err != nil {
		out.UnsafeReason = err.Error()
	}
	return out, nil
}

func contractReplayProto(t engine.ReplayResult) *fairleadv1.TestContractResponse {
	out := &fairleadv1.TestContractResponse{
		HasRegressions: t.HasRegressions(), From: timestampProto(t.From), To: timestampProto(t.To), Seconds: int32(t.Seconds), LostSeconds: int32(t.MissingSeconds),
		FailureCodesChanged: t.FailureCodesChanged,
		Inconclusive:        t.Inconclusive(), Recorded: int32(t.RecordedChanges), Reproduced: int32(t.ReproducedChanges), Removals: convertAll(t.Ejections, replayedEjectionProto), AvoidedRemovals: convertAll(t.AvoidedEjections, replayedEjectionProto),
	}
	for _, x := range t.GuardActivations {
		out.Trips = append(out.Trips, &fairleadv1.GuardActivation{
			At: timestampProto(x.At), Group: x.Group, Zone: x.Zone, InRotation: int32(x.InRotation), Counted: int32(x.Counted), AlsoUnderCurrent: x.UnderBothContracts,
		})
	}
	return out
}

func replayedEjectionProto(r engine.ReplayedEjection) *fairleadv1.ReplayedEjection {
	return &fairleadv1.ReplayedEjection{Instance: r.Instance, At: timestampProto(r.At), Rule: r.Rule.String(), Explanation: r.Reason, AlsoUnderCurrent: r.UnderBothContracts}
}

// SetStaticService replaces the endpoints of a service whose addresses are listed by hand. An empty
// list deletes the service. Existing endpoints keep their IDs.
func (a *discoveryAPI) SetStaticService(ctx context.Context, req *fairleadv1.SetStaticServiceRequest) (*fairleadv1.SetStaticServiceResponse, error) {
	var endpoints []static.Endpoint
	for _, e := range req.GetEndpoints() {
		endpoints = append(endpoints, static.Endpoint{Address: e.GetAddress(), Zone: e.GetZone()})
	}
	declared, err := static.Declare(ctx, a.store, req.GetService(), endpoints)
	return &fairleadv1.SetStaticServiceResponse{Service: staticServiceProto(declared)}, err
}

func (a *discoveryAPI) ListStaticServices(ctx context.Context, _ *fairleadv1.ListStaticServicesRequest) (*fairleadv1.ListStaticServicesResponse, error) {
	all, err := records.List(ctx, a.store, static.Kind, "")
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListStaticServicesResponse{}
	out.Services = convertAll(all, staticServiceProto)
	return out, nil
}

func staticServiceProto(x static.Service) *fairleadv1.StaticService {
	out := &fairleadv1.StaticService{Service: x.Service}
	for _, e := range x.Endpoints {
		out.Endpoints = append(out.Endpoints, &fairleadv1.StaticEndpoint{Address: e.Address, Zone: e.Zone, Id: e.ID})
	}
	return out
}
