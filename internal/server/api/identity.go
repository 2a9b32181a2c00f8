package api

import (
	"context"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/server/enrollment"
)

// identityAPI serves the RPCs that issue, renew and revoke certificates, over both Connect and gRPC.
type identityAPI struct {
	enrollment *enrollment.Service
}

func (a *identityAPI) Join(ctx context.Context, m *fairleadv1.JoinRequest) (*fairleadv1.JoinResponse, error) {
	cert, err := a.enrollment.Join(ctx, identity.JoinRequest{
		Token: m.GetToken(), Role: identity.Role(m.GetRole()), Name: m.GetName(), CSR: m.GetCsrPem(),
	})
	if err != nil {
		return nil, err
	}
	return &fairleadv1.JoinResponse{CertificatePem: cert, BundlePem: a.enrollment.CA.Bundle()}, nil
}

func (a *identityAPI) Renew(ctx context.Context, m *fairleadv1.RenewRequest) (*fairleadv1.RenewResponse, error) {
	cert, err := a.enrollment.Renew(ctx, m.GetCsrPem(), m.GetHostName())
	if err != nil {
		return nil, err
	}
	return &fairleadv1.RenewResponse{CertificatePem: cert, BundlePem: a.enrollment.CA.Bundle()}, nil
}

// IssueCaller signs a certificate for a client program that Fairlead does not run.
func (i identityConnect) IssueCaller(ctx context.Context, req *connect.Request[fairleadv1.IssueCallerRequest]) (*connect.Response[fairleadv1.IssueCallerResponse], error) {
	cert, err := i.api.enrollment.IssueCaller(ctx, req.Msg.GetName(), req.Msg.GetCsrPem(), req.Msg.GetReissue())
	return respond(&fairleadv1.IssueCallerResponse{CertificatePem: cert, BundlePem: i.api.enrollment.CA.Bundle()}, err)
}

// IssueService signs a service's certificate for a host that runs the service.
func (a *identityAPI) IssueService(ctx context.Context, m *fairleadv1.IssueServiceRequest) (*fairleadv1.IssueServiceResponse, error) {
	cert, err := a.enrollment.IssueService(ctx, m.GetService(), m.GetRevisionUid(), m.GetCsrPem())
	if err != nil {
		return nil, err
	}
	return &fairleadv1.IssueServiceResponse{CertificatePem: cert, BundlePem: a.enrollment.CA.Bundle()}, nil
}

// identityConnect adapts identityAPI to the Connect protocol. It serves operators, and clients whose
// certificate has expired or that have none yet.
type identityConnect struct {
	fairleadv1connect.UnimplementedIdentityServiceHandler
	api *identityAPI
}

func (i identityConnect) Join(ctx context.Context, req *connect.Request[fairleadv1.JoinRequest]) (*connect.Response[fairleadv1.JoinResponse], error) {
	return respond(i.api.Join(ctx, req.Msg))
}

func (i identityConnect) Renew(ctx context.Context, req *connect.Request[fairleadv1.RenewRequest]) (*connect.Response[fairleadv1.RenewResponse], error) {
	return respond(i.api.Renew(ctx, req.Msg))
}

// IssueService signs a service's certificate for a host that runs the service.
func (i identityConnect) IssueService(ctx context.Context, req *connect.Request[fairleadv1.IssueServiceRequest]) (*connect.Response[fairleadv1.IssueServiceResponse], error) {
	return respond(i.api.IssueService(ctx, req.Msg))
}

// identityGRPC adapts identityAPI to the gRPC server that hosts, gateways and other components use.
type identityGRPC struct {
	fairleadv1.UnimplementedIdentityServiceServer
	api *identityAPI
}

func (i identityGRPC) Join(ctx context.Context, m *fairleadv1.JoinRequest) (*fairleadv1.JoinResponse, error) {
	resp, err := i.api.Join(ctx, m)
	return resp, errcode.ToGRPC(WithErrorCode(err))
}

func (i identityGRPC) Renew(ctx context.Context, m *fairleadv1.RenewRequest) (*fairleadv1.RenewResponse, error) {
	resp, err := i.api.Renew(ctx, m)
	return resp, errcode.ToGRPC(WithErrorCode(err))
}

// IssueService signs a service's certificate for a host that runs the service.
func (i identityGRPC) IssueService(ctx context.Context, m *fairleadv1.IssueServiceRequest) (*fairleadv1.IssueServiceResponse, error) {
	resp, err := i.api.IssueService(ctx, m)
	return resp, errcode.ToGRPC(WithErrorCode(err))
}

// RenewAssignments signs a host's assignment tokens again during a CA rotation.
func (i identityGRPC) RenewAssignments(ctx context.Context, m *fairleadv1.RenewAssignmentsRequest) (*fairleadv1.RenewAssignmentsResponse, error) {
	tokens, err := i.api.enrollment.RenewAssignments(ctx, m.GetTokens(), m.GetCaVersion())
	return &fairleadv1.RenewAssignmentsResponse{Tokens: tokens}, errcode.ToGRPC(WithErrorCode(err))
}

func (i identityConnect) RevokeIdentity(ctx context.Context, req *connect.Request[fairleadv1.RevokeIdentityRequest]) (*connect.Response[fairleadv1.RevokeIdentityResponse], error) {
	subject := req.Msg.GetName()
	if req.Msg.GetRole() != "" {
		subject = req.Msg.GetRole() + "/" + subject
	}
	if name, ok := strings.CutPrefix(subject, string(identity.Binding)+"/"); ok {
		return nil, errcode.New(errcode.Invalid, "run: fairlead identity unbind "+name, "a binding is revoked by deleting it")
	}
	id, err := i.api.enrollment.Revoke(ctx, subject, req.Msg.GetReason())
	return respond(&fairleadv1.RevokeIdentityResponse{Identity: id.String()}, err)
}

// ListIdentities lists the issued and the revoked identities, sorted by role and name.
func (i identityConnect) ListIdentities(ctx context.Context, _ *connect.Request[fairleadv1.ListIdentitiesRequest]) (*connect.Response[fairleadv1.ListIdentitiesResponse], error) {
	issued, revoked, err := i.api.enrollment.List(ctx)
	if err != nil {
		return nil, err
	}
	all := map[string]*fairleadv1.IdentityRecord{} // keyed by ROLE/NAME
	entry := func(role identity.Role, name string) *fairleadv1.IdentityRecord {
		key := string(role) + "/" + name
		if all[key] == nil {
			all[key] = &fairleadv1.IdentityRecord{Role: string(role), Name: name}
		}
		return all[key]
	}
	for _, g := range issued {
		x := entry(g.Role, g.Name)
		x.Issued, x.IssuedBy, x.IssueCount = timestamppb.New(g.At), g.By, g.Count
	}
	for _, r := range revoked {
		x := entry(r.Role, r.Name)
		x.Revoked, x.RevokedBy, x.Reason = timestamppb.New(r.At), r.By, r.Reason
	}
	resp := &fairleadv1.ListIdentitiesResponse{}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		resp.Identities = append(resp.Identities, all[key])
	}
	return connect.NewResponse(resp), nil
}

// WatchRevocations streams the revocation list to a relay, gateway or host.
func (i identityGRPC) WatchRevocations(m *fairleadv1.WatchRevocationsRequest, s grpc.ServerStreamingServer[fairleadv1.WatchRevocationsResponse]) error {
	defer i.api.enrollment.TrackPeerRevocations(identity.PeerFromContext(s.Context()), m.GetEnforced())()
	for {
		revoked, changed := i.api.enrollment.Revocations.List()
		if err := s.Send(&fairleadv1.WatchRevocationsResponse{Revoked: revoked}); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
}
