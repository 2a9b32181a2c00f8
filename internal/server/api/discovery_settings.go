package api

import (
	"context"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/discovery/settings"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// GetContract gives the contract in force.
func (a *discoveryAPI) GetContract(ctx context.Context, req *connect.Request[fairleadv1.GetContractRequest]) (*connect.Response[fairleadv1.GetContractResponse], error) {
	name := req.Msg.GetService()
	if err := a.health.known(ctx, name); err != nil {
		return nil, err
	}
	c, declared, err := a.settings.Contract(ctx, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.HealthContract{}
	return respond(&fairleadv1.GetContractResponse{Service: name, Contract: out, Declared: declared}, toMessage(c, out))
}

// SetContract declares a contract, unless it is dangerous.
func (a *discoveryAPI) SetContract(ctx context.Context, req *connect.Request[fairleadv1.SetContractRequest]) (*connect.Response[fairleadv1.SetContractResponse], error) {
	r, err := a.settingsRequest(ctx, req.Msg.GetService())
	if err != nil {
		return nil, err
	}
	c, err := contractOf(req.Msg.GetContract())
	if err != nil {
		return nil, errcode.New(errcode.Invalid, settings.ContractHint, "the contract is refused: %w", err)
	}
	if c, err = a.settings.SetContract(ctx, r, c, req.Msg.GetContract().GetProfile() != nil); err != nil {
		return nil, err
	}
	out := &fairleadv1.HealthContract{}
	return respond(&fairleadv1.SetContractResponse{Contract: out}, toMessage(c, out))
}

// contractOf is the default with what the message says. A profile is named
// whole.
func contractOf(m *fairleadv1.HealthContract) (eligibility.Contract, error) {
	c := engine.DefaultContract()
	if m.GetProfile() != nil {
		c.Profile = eligibility.Profile{}
	}
	err := fromMessage(m, &c)
	return c, err
}

// GetPolicy gives the policy of a service.
func (a *discoveryAPI) GetPolicy(ctx context.Context, req *connect.Request[fairleadv1.GetPolicyRequest]) (*connect.Response[fairleadv1.GetPolicyResponse], error) {
	name := req.Msg.GetService()
	if err := a.health.known(ctx, name); err != nil {
		return nil, err
	}
	p, declared, err := a.settings.Policy(ctx, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ServicePolicy{}
	return respond(&fairleadv1.GetPolicyResponse{Service: name, Policy: out, Declared: declared}, toMessage(p, out))
}

// SetPolicy declares a policy, unless it is wrong, or dangerous and not forced.
func (a *discoveryAPI) SetPolicy(ctx context.Context, req *connect.Request[fairleadv1.SetPolicyRequest]) (*connect.Response[fairleadv1.SetPolicyResponse], error) {
	r, err := a.settingsRequest(ctx, req.Msg.GetService())
	if err != nil {
		return nil, err
	}
	p := policy.DefaultPolicy()
	if err := fromMessage(req.Msg.GetPolicy(), &p); err != nil {
		return nil, errcode.New(errcode.Invalid, settings.PolicyHint, "the policy is refused: %w", err)
	}
	if err := a.settings.SetPolicy(ctx, r, p, req.Msg.GetForce()); err != nil {
		return nil, err
	}
	out := &fairleadv1.ServicePolicy{}
	return respond(&fairleadv1.SetPolicyResponse{Policy: out}, toMessage(p, out))
}

// settingsRequest returns a request that is conditional on the service not being deleted.
func (a *discoveryAPI) settingsRequest(ctx context.Context, name string) (settings.Request, error) {
	desired, version, _, err := records.Get[service.Desired](ctx, a.store, service.KindDesired, name)
	if err == nil && version == 0 {
		err = a.health.known(ctx, name)
	}
	if err == nil && desired.Deleted {
		err = errcode.New(errcode.Invalid, "", "service %s is being deleted", name)
	}
	check := store.Check{Key: store.Key{Kind: service.KindDesired, Name: name}, Version: version}
	return settings.Request{Service: name, By: principal(ctx), Precondition: check}, err
}

const (
	testedSince = 6 * time.Hour
	mostTested  = 7 * 24 * time.Hour // what evidence is kept for
)

// TestContract says what a contract would have done. One that would be refused
// is tested too: what it would have done is the best reason.
func (a *discoveryAPI) TestContract(ctx context.Context, req *connect.Request[fairleadv1.TestContractRequest]) (*connect.Response[fairleadv1.TestContractResponse], error) {
	name := req.Msg.GetService()
	if err := a.health.known(ctx, name); err != nil {
		return nil, err
	}
	c, err := contractOf(req.Msg.GetContract())
	if err != nil {
		return nil, errcode.New(errcode.Invalid, settings.ContractHint, "the contract cannot be read: %w", err)
	}
	since := testedSince
	if req.Msg.GetSince() != nil {
		since = req.Msg.GetSince().AsDuration()
	}
	if since < time.Second || since > mostTested {
		return nil, errcode.New(errcode.Invalid, "evidence is kept for 7 days: say between 1s and 168h", "cannot test a contract over %s", since)
	}
	trial, err := a.runtime.Try(ctx, name, c, since)
	if err != nil {
		return nil, err
	}
	out := trialTo(trial)
	out.Service = name
	if err := c.Check(); err != nil {
		out.Dangerous = err.Error()
	}
	return connect.NewResponse(out), nil
}

func trialTo(t engine.Trial) *fairleadv1.TestContractResponse {
	out := &fairleadv1.TestContractResponse{
		Condemned: t.Condemned(), From: timestamp(t.From), To: timestamp(t.To), Seconds: int32(t.Seconds), LostSeconds: int32(t.Lost),
		Inconclusive: t.Inconclusive(), Recorded: int32(t.Recorded), Reproduced: int32(t.Reproduced), Removals: removalsTo(t.Removals), Spared: removalsTo(t.Spared),
	}
	for _, x := range t.Trips {
		out.Trips = append(out.Trips, &fairleadv1.TestedTrip{
			At: timestamp(x.At), Group: x.Group, Zone: x.Zone, InRotation: int32(x.In), Counted: int32(x.Counted), AlsoInForce: x.AlsoInForce,
		})
	}
	return out
}

func removalsTo(all []engine.Removal) (out []*fairleadv1.TestedRemoval) {
	for _, r := range all {
		out = append(out, &fairleadv1.TestedRemoval{Instance: r.Instance, At: timestamp(r.At), Rule: r.Rule.String(), Why: r.Why, AlsoInForce: r.AlsoInForce})
	}
	return out
}

// SetExternal declares the endpoints of somebody else's service; none takes it
// back. Endpoints that were declared before keep their identities.
func (a *discoveryAPI) SetExternal(ctx context.Context, req *connect.Request[fairleadv1.SetExternalRequest]) (*connect.Response[fairleadv1.SetExternalResponse], error) {
	var endpoints []static.Endpoint
	for _, e := range req.Msg.GetEndpoints() {
		endpoints = append(endpoints, static.Endpoint{Address: e.GetAddress(), Zone: e.GetZone()})
	}
	declared, err := static.Declare(ctx, a.store, req.Msg.GetService(), endpoints)
	return respond(&fairleadv1.SetExternalResponse{External: externalTo(declared)}, err)
}

// ListExternals returns what is declared, by name.
func (a *discoveryAPI) ListExternals(ctx context.Context, _ *connect.Request[fairleadv1.ListExternalsRequest]) (*connect.Response[fairleadv1.ListExternalsResponse], error) {
	all, err := records.List[static.Service](ctx, a.store, static.Kind, "")
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListExternalsResponse{}
	for _, x := range all {
		out.Externals = append(out.Externals, externalTo(x))
	}
	return connect.NewResponse(out), nil
}

func externalTo(x static.Service) *fairleadv1.External {
	out := &fairleadv1.External{Service: x.Service}
	for _, e := range x.Endpoints {
		out.Endpoints = append(out.Endpoints, &fairleadv1.ExternalEndpoint{Address: e.Address, Zone: e.Zone, Id: e.ID})
	}
	return out
}
