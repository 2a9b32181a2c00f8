package api

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/openid"
	"github.com/fairlead-platform/fairlead/internal/server/users"
)

// userAPI serves UserAPIService and LoginService.
type userAPI struct {
	users *users.Service
	ca    users.CA
	url   string
	// consoleLink is nil if there is no console.
	consoleLink func(identity.Peer, http.Header) string
}

func (a *userAPI) CreateConsoleLink(ctx context.Context, _ *pb.CreateConsoleLinkRequest) (*pb.CreateConsoleLinkResponse, error) {
	out := &pb.CreateConsoleLinkResponse{}
	if call, ok := connect.CallInfoForHandlerContext(ctx); ok && a.consoleLink != nil {
		out.Url = a.consoleLink(identity.PeerFromContext(ctx), call.RequestHeader())
	}
	return out, nil
}

func (a *userAPI) CreateUser(ctx context.Context, req *pb.CreateUserRequest) (*pb.CreateUserResponse, error) {
	issued, err := a.users.Create(ctx, req.GetName(), grantsFromProto(req.GetGrants()), req.GetTtl().AsDuration())
	return &pb.CreateUserResponse{Issued: a.issuedProto(issued)}, err
}

func (a *userAPI) UpdateUser(ctx context.Context, req *pb.UpdateUserRequest) (*pb.UpdateUserResponse, error) {
	grants, err := a.users.SetGrants(ctx, req.GetName(), grantsFromProto(req.GetGrants()), req.GetAdd())
	return &pb.UpdateUserResponse{Grants: grantsProto(grants)}, err
}

func (a *userAPI) DeleteUser(ctx context.Context, req *pb.DeleteUserRequest) (*pb.DeleteUserResponse, error) {
	return &pb.DeleteUserResponse{}, a.users.Delete(ctx, req.GetName())
}

func (a *userAPI) ListUsers(ctx context.Context, req *pb.ListUsersRequest) (*pb.ListUsersResponse, error) {
	all, err := a.users.List(ctx, req.GetName())
	resp := &pb.ListUsersResponse{}
	for _, u := range all {
		m := &pb.User{Name: u.Name, Grants: grantsProto(u.Grants), Groups: u.Groups}
		for _, t := range u.Tokens {
			m.Tokens = append(m.Tokens, userTokenProto(u.Name, t))
		}
		resp.Users = append(resp.Users, m)
	}
	return resp, err
}

func (a *userAPI) CreateUserToken(ctx context.Context, req *pb.CreateUserTokenRequest) (*pb.CreateUserTokenResponse, error) {
	issued, err := a.users.CreateToken(ctx, req.GetUser(), req.GetDescription(), req.GetTtl().AsDuration())
	return &pb.CreateUserTokenResponse{Issued: a.issuedProto(issued)}, err
}

func (a *userAPI) RevokeUserToken(ctx context.Context, req *pb.RevokeUserTokenRequest) (*pb.RevokeUserTokenResponse, error) {
	return &pb.RevokeUserTokenResponse{}, a.users.RevokeToken(ctx, req.GetUser(), req.GetId())
}

func (a *userAPI) SetOIDCProvider(ctx context.Context, req *pb.SetOIDCProviderRequest) (*pb.SetOIDCProviderResponse, error) {
	m := req.GetProvider()
	err := a.users.SetOIDC(ctx, users.OIDC{
		Provider:      openid.Provider{Issuer: m.GetIssuer(), ClientID: m.GetClientId(), Scopes: m.GetScopes(), CA: m.GetCaPem()},
		UsernameClaim: m.GetUsernameClaim(), GroupsClaim: m.GetGroupsClaim(), SessionTTL: m.GetSessionTtl().AsDuration(),
	})
	return &pb.SetOIDCProviderResponse{CaFingerprint: identity.ShortFingerprint(a.ca.Fingerprint()), ApiUrl: a.url}, err
}

func (a *userAPI) GetOIDCProvider(ctx context.Context, _ *pb.GetOIDCProviderRequest) (*pb.GetOIDCProviderResponse, error) {
	c, err := a.users.GetOIDC(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.GetOIDCProviderResponse{CaFingerprint: identity.ShortFingerprint(a.ca.Fingerprint()), ApiUrl: a.url, Provider: &pb.OIDCProvider{
		Issuer: c.Issuer, ClientId: c.ClientID, Scopes: c.Scopes, CaPem: c.CA,
		UsernameClaim: c.UsernameClaim, GroupsClaim: c.GroupsClaim, SessionTtl: durationpb.New(c.SessionTTL),
	}}
	for _, group := range slices.Sorted(maps.Keys(c.Groups)) {
		resp.Groups = append(resp.Groups, &pb.OIDCGroup{Group: group, Grants: grantsProto(c.Groups[group])})
	}
	return resp, nil
}

func (a *userAPI) DeleteOIDCProvider(ctx context.Context, _ *pb.DeleteOIDCProviderRequest) (*pb.DeleteOIDCProviderResponse, error) {
	return &pb.DeleteOIDCProviderResponse{}, a.users.DeleteOIDC(ctx)
}

func (a *userAPI) SetOIDCGroup(ctx context.Context, req *pb.SetOIDCGroupRequest) (*pb.SetOIDCGroupResponse, error) {
	grants, err := a.users.SetGroup(ctx, req.GetGroup(), grantsFromProto(req.GetGrants()), req.GetAdd())
	return &pb.SetOIDCGroupResponse{Grants: grantsProto(grants)}, err
}

func (a *userAPI) WhoAmI(ctx context.Context, _ *pb.WhoAmIRequest) (*pb.WhoAmIResponse, error) {
	p := identity.PeerFromContext(ctx)
	resp := &pb.WhoAmIResponse{Name: p.ID.Name, Grants: grantsProto(p.Grants()), ExpireTime: timestamppb.New(p.NotAfter)}
	switch {
	case p.Local:
		resp.Method, resp.ExpireTime = pb.WhoAmIResponse_METHOD_LOCAL_SOCKET, nil
	case p.User == nil:
		resp.Method = pb.WhoAmIResponse_METHOD_CERTIFICATE
	case users.IsOIDC(p.ID.Name):
		resp.Method, resp.TokenId = pb.WhoAmIResponse_METHOD_OIDC, p.User.Credential
	default:
		resp.Method, resp.TokenId = pb.WhoAmIResponse_METHOD_TOKEN, p.User.Credential
	}
	return resp, nil
}

func (a *userAPI) Logout(ctx context.Context, _ *pb.LogoutRequest) (*pb.LogoutResponse, error) {
	p := identity.PeerFromContext(ctx)
	if p.User == nil {
		return nil, errcode.New(errcode.Invalid, "revoke a certificate with `fairlead identity revoke`", "the caller did not present a token")
	}
	return &pb.LogoutResponse{}, a.users.RevokeToken(ctx, p.ID.Name, p.User.Credential)
}

func (a *userAPI) GetLoginParameters(ctx context.Context, _ *pb.GetLoginParametersRequest) (*pb.GetLoginParametersResponse, error) {
	c, err := a.users.CachedOIDC(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.GetLoginParametersResponse{Issuer: c.Issuer, ClientId: c.ClientID, Scopes: c.Scopes, CaPem: c.CA}, nil
}

func (a *userAPI) Login(ctx context.Context, req *pb.LoginRequest) (*pb.LoginResponse, error) {
	issued, err := a.users.Login(ctx, req.GetIdToken())
	return &pb.LoginResponse{Issued: a.issuedProto(issued)}, err
}

func (a *userAPI) issuedProto(i users.Issued) *pb.IssuedToken {
	return &pb.IssuedToken{Token: i.Secret.Reveal(), Info: userTokenProto(i.User, i.Token), ApiUrl: a.url}
}

func userTokenProto(user string, t users.Token) *pb.UserToken {
	state := pb.UserToken_STATE_ACTIVE
	if t.Revoked {
		state = pb.UserToken_STATE_REVOKED
	} else if !t.Active(time.Now()) {
		state = pb.UserToken_STATE_EXPIRED
	}
	return &pb.UserToken{
		Id: t.ID, User: user, Description: t.Description, State: state,
		CreatedBy: t.CreatedBy, CreateTime: timestamppb.New(t.CreatedAt), ExpireTime: timestamppb.New(t.ExpiresAt),
	}
}

func grantsFromProto(grants []*pb.RoleGrant) (out rbac.Grants) {
	for _, g := range grants {
		out = append(out, rbac.Grant{Role: rbac.Role(g.GetRole()), Services: g.GetServices(), Owners: g.GetOwners(), Domains: g.GetDomains()})
	}
	return out
}

func grantsProto(grants rbac.Grants) (out []*pb.RoleGrant) {
	for _, g := range grants {
		out = append(out, &pb.RoleGrant{Role: string(g.Role), Services: g.Services, Owners: g.Owners, Domains: g.Domains})
	}
	return out
}
