package api

import (
	"context"
	"net"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// RegistryAPI serves the RPCs by which instances register themselves and renew their leases.
type RegistryAPI struct {
	fairleadv1.UnimplementedRegistryServiceServer
	*deps
	challenges *lease.Verifier
}

// Registry manages the leases of self-registered instances. A registrant is the caller's identity.
type Registry interface {
	// CheckRegistration returns an error if the registrant may not register the service or address.
	CheckRegistration(lease.Registration) error
	// Resume renews the registrant's identical registration and returns its ID, or "" if there is none.
	Resume(lease.Registration) (instanceID string)
	Register(ctx context.Context, r lease.Registration) (instanceID string, err error)
	// ServiceOf returns the service of an instance's lease, or "" if there is no such lease.
	ServiceOf(instanceID string) string
	Renew(registrant, instanceID string, report fleet.SelfReport) error
	Deregister(registrant, instanceID string) error
}

// Register adds an instance in two calls. The first returns a challenge for the instance to serve at
// its address, as proof of ownership. The second verifies it and grants a lease. A caller that
// repeats its own registration gets that lease at once. A DNS name is resolved once, and the instance
// keeps that IP address.
func (a *RegistryAPI) Register(ctx context.Context, req *fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error) {
	peer := identity.PeerFromContext(ctx)
	caller := peer.ID
	r := lease.Registration{Service: req.GetService(), Address: req.GetAddress(), Zone: req.GetZone(), Revision: req.GetRevision(), Registrant: caller.String(), AllowedService: allowedService(caller)}
	if err := naming.CheckServiceName(r.Service); err != nil {
		return nil, err
	}
	if err := a.challenges.CheckAddress(peer, r.Address); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "use the HOST:PORT at which clients reach the instance", err)
	}
	if err := a.Registry.CheckRegistration(r); err != nil {
		return nil, err
	}
	if id := a.resume(ctx, r); id != "" {
		return &fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}, nil
	}
	// Fail before the challenge if the name is taken. The registry commits the actual claim.
	if err := ownership.Claim(ctx, a.Store, &records.Tx{}, r.Service, ownership.Lease); err != nil {
		return nil, err
	}
	if req.GetChallenge() == "" {
		audit.Skip(ctx)
		token, path, content := a.challenges.Issue(r)
		return &fairleadv1.RegisterResponse{Challenge: token, Path: path, Content: content}, nil
	}
	var err error
	if r.Address, err = a.challenges.Verify(ctx, peer, req.GetChallenge(), r); err != nil {
		return nil, err
	}
	if err := a.Registry.CheckRegistration(r); err != nil { // again, now that a DNS name is resolved
		return nil, err
	}
	id, err := a.Registry.Register(ctx, r)
	return &fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}, err
}

// resume renews the caller's lease on r.Address or on an IP address that it resolves to, if there is one.
func (a *RegistryAPI) resume(ctx context.Context, r lease.Registration) (id string) {
	host, port, _ := net.SplitHostPort(r.Address)              // CheckAddress has parsed it
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // the challenge reports a failure
	for _, ip := range ips {
		r.Address = net.JoinHostPort(ip.Unmap().String(), port)
		if id := a.Registry.Resume(r); id != "" {
			return id
		}
	}
	return ""
}

// allowedService returns the service for which id may register instances, or "" for any service.
func allowedService(id identity.ID) string {
	if id.Role == identity.Operator || id.Role == identity.User { // a user's grants have been checked
		return ""
	}
	return id.Name
}

// RenewLease extends an instance's registration and records the health it reports for itself.
func (a *RegistryAPI) RenewLease(ctx context.Context, req *fairleadv1.RenewLeaseRequest) (*fairleadv1.RenewLeaseResponse, error) {
	peer := identity.PeerFromContext(ctx)
	if peer.User != nil { // the user's scope, or the service's owner, may have changed
		if name := a.Registry.ServiceOf(req.GetInstance()); name != "" {
			if err := a.authorizer.permissions(ctx).check(ctx, rbac.DeployServices, name); err != nil {
				return nil, err
			}
		}
	}
	err := a.Registry.Renew(peer.ID.String(), req.GetInstance(), wire.SelfReport(req.GetSelfReport()))
	return &fairleadv1.RenewLeaseResponse{Lease: durationpb.New(lease.TTL)}, err
}

// Deregister releases a lease and removes its instance gracefully.
func (a *RegistryAPI) Deregister(ctx context.Context, req *fairleadv1.DeregisterRequest) (*fairleadv1.DeregisterResponse, error) {
	caller := identity.PeerFromContext(ctx).ID
	return &fairleadv1.DeregisterResponse{}, a.Registry.Deregister(caller.String(), req.GetInstance())
}
