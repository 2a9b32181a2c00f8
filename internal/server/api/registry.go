package api

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease/challenge"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// RegistryAPI serves the RPCs by which instances register themselves and renew their leases.
type RegistryAPI struct {
	store      store.Store
	registry   Registry
	challenges *challenge.Verifier
}

// Registry manages the leases of self-registered instances. A registrant is the caller's identity.
type Registry interface {
	// CheckRegistration returns an error if the registrant may not register the service or address.
	CheckRegistration(lease.Registration) error
	// Resume renews the registrant's identical registration and returns its ID, or "" if there is none.
	Resume(lease.Registration) (instanceID string)
	Register(ctx context.Context, r lease.Registration) (instanceID string, err error)
	Renew(registrant, instanceID string, report fleet.SelfReport) error
	Deregister(registrant, instanceID string) error
}

// Register adds an instance in two calls. The first returns a challenge for the instance to serve at
// its address, as proof of ownership. The second verifies it and grants a lease. A caller that
// repeats its own registration gets that lease at once.
func (a *RegistryAPI) Register(ctx context.Context, req *connect.Request[fairleadv1.RegisterRequest]) (*connect.Response[fairleadv1.RegisterResponse], error) {
	m := req.Msg
	caller := identity.PeerFromContext(ctx).ID
	r := lease.Registration{Service: m.GetService(), Address: m.GetAddress(), Zone: m.GetZone(), Revision: m.GetRevision(), Registrant: caller.String(), AllowedService: allowedService(caller)}
	if err := naming.CheckServiceName(r.Service); err != nil {
		return nil, err
	}
	if err := a.challenges.CheckAddress(caller, r.Address); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "use the HOST:PORT at which clients reach the instance", err)
	}
	if err := a.registry.CheckRegistration(r); err != nil {
		return nil, err
	}
	if id := a.registry.Resume(r); id != "" {
		return connect.NewResponse(&fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}), nil
	}
	// Fail before the challenge if the name is taken. The registry commits the actual claim.
	if _, err := ownership.Claim(ctx, a.store, r.Service, ownership.Lease); err != nil {
		return nil, err
	}
	if m.GetChallenge() == "" {
		audit.Skip(ctx)
		token, path, content := a.challenges.Issue(r)
		return connect.NewResponse(&fairleadv1.RegisterResponse{Challenge: token, Path: path, Content: content}), nil
	}
	if err := a.challenges.Verify(ctx, caller, m.GetChallenge(), r); err != nil {
		return nil, err
	}
	id, err := a.registry.Register(ctx, r)
	return respond(&fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}, err)
}

// allowedService returns the service for which id may register instances, or "" for any service.
func allowedService(id identity.ID) string {
	if id.Role == identity.Operator || id.Role == identity.User { // a user's grants have been checked
		return ""
	}
	return id.Name
}

// RenewLease extends an instance's registration and records the health it reports for itself.
func (a *RegistryAPI) RenewLease(ctx context.Context, req *connect.Request[fairleadv1.RenewLeaseRequest]) (*connect.Response[fairleadv1.RenewLeaseResponse], error) {
	caller := identity.PeerFromContext(ctx).ID
	err := a.registry.Renew(caller.String(), req.Msg.GetInstance(), wire.SelfReport(req.Msg.GetSelfReport()))
	return respond(&fairleadv1.RenewLeaseResponse{Lease: durationpb.New(lease.TTL)}, err)
}

// Deregister releases a lease and removes its instance gracefully.
func (a *RegistryAPI) Deregister(ctx context.Context, req *connect.Request[fairleadv1.DeregisterRequest]) (*connect.Response[fairleadv1.DeregisterResponse], error) {
	caller := identity.PeerFromContext(ctx).ID
	return respond(&fairleadv1.DeregisterResponse{}, a.registry.Deregister(caller.String(), req.Msg.GetInstance()))
}
