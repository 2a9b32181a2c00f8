package api

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease/challenge"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// RegistryAPI implements RegistryService.
type RegistryAPI struct {
	store      store.Store
	registry   Registry
	challenges *challenge.Verifier
}

// Registry takes in what nothing else watches; *discovery.Plane is one.
type Registry interface {
	Admits(lease.Registration) error
	Register(ctx context.Context, r lease.Registration) (instance string, err error)
	Renew(by, instance string, w workload.Word) error
	Deregister(by, instance string) error
}

// Register challenges the address, or enters the instance whose address showed
// what it was asked to.
func (a *RegistryAPI) Register(ctx context.Context, req *connect.Request[fairleadv1.RegisterRequest]) (*connect.Response[fairleadv1.RegisterResponse], error) {
	m := req.Msg
	who := identity.PeerFromContext(ctx).ID
	r := lease.Registration{Service: m.GetService(), Address: m.GetAddress(), Zone: m.GetZone(), Revision: m.GetRevision(), By: who.String(), Of: ownService(who)}
	if err := naming.CheckServiceName(r.Service); err != nil {
		return nil, err
	}
	if err := a.challenges.CheckAddress(who, r.Address); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "use the HOST:PORT at which clients reach the instance", err)
	}
	if err := a.registry.Admits(r); err != nil {
		return nil, err
	}
	// Fail before the challenge if the name is taken. The registry commits the actual claim.
	if _, err := ownership.Claim(ctx, a.store, r.Service, ownership.Lease); err != nil {
		return nil, err
	}
	if m.GetChallenge() == "" {
		token, path, content := a.challenges.Issue(r)
		return connect.NewResponse(&fairleadv1.RegisterResponse{Challenge: token, Path: path, Content: content}), nil
	}
	if err := a.challenges.Verify(ctx, who, m.GetChallenge(), r); err != nil {
		return nil, err
	}
	id, err := a.registry.Register(ctx, r)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RegisterResponse{Instance: id, Lease: durationpb.New(lease.TTL)}), nil
}

// ownService is the only one that an identity may register instances of; empty
// is any.
func ownService(id identity.ID) string {
	if id.Role == identity.Operator {
		return ""
	}
	return id.Name
}

// RenewLease gives a lease its full term anew.
func (a *RegistryAPI) RenewLease(ctx context.Context, req *connect.Request[fairleadv1.RenewLeaseRequest]) (*connect.Response[fairleadv1.RenewLeaseResponse], error) {
	who := identity.PeerFromContext(ctx).ID
	err := a.registry.Renew(who.String(), req.Msg.GetInstance(), wire.Word(req.Msg.GetWord()))
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.RenewLeaseResponse{Lease: durationpb.New(lease.TTL)}), nil
}

// Deregister ends a lease by plan.
func (a *RegistryAPI) Deregister(ctx context.Context, req *connect.Request[fairleadv1.DeregisterRequest]) (*connect.Response[fairleadv1.DeregisterResponse], error) {
	who := identity.PeerFromContext(ctx).ID
	if err := a.registry.Deregister(who.String(), req.Msg.GetInstance()); err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.DeregisterResponse{}), nil
}
