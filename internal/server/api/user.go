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

func (a *userAPI) CreateConsoleLink(ctx context.Context, req *connect.Request[pb.CreateConsoleLinkRequest]) (*connect.Response[pb.CreateConsoleLinkResponse], error) {
	out := &pb.CreateConsoleLinkResponse{}
	if a.consoleLink != nil {
		out.Url = a.consoleLink(identity.PeerFromContext(ctx), req.Header())
	}
	return connect.NewResponse(out), nil
}

func (a *userAPI) CreateUser(ctx context.Context, req *connect.Request[pb.CreateUserRequest]) (*connect.Response[pb.CreateUserResponse], error) {
	m := req.Msg
	issued, err := a.users.Create(ctx, m.GetName(), grantsFromProto(m.GetGrants()), m.GetTtl().AsDuration())
	return respond(&pb.CreateUserResponse{Issued: a.issuedProto(issued)}, err)
}

func (a *userAPI) UpdateUser(ctx context.Context, req *connect.Request[pb.UpdateUserRequest]) (*connect.Response[pb.UpdateUserResponse], error) {
	m := req.Msg
	grants, err := a.users.SetGrants(ctx, m.GetName(), grantsFromProto(m.GetGrants()), m.GetAdd())
	return respond(&pb.UpdateUserResponse{Grants: grantsProto(grants)}, err)
}

func (a *userAPI) DeleteUser(ctx context.Context, req *connect.Request[pb.DeleteUserRequest]) (*connect.Response[pb.DeleteUserResponse], error) {
	return respond(&pb.DeleteUserResponse{}, a.users.Delete(ctx, req.Msg.GetName()))
}

func (a *userAPI) ListUsers(ctx context.Context, req *connect.Request[pb.ListUsersRequest]) (*connect.Response[pb.ListUsersResponse], error) {
	all, err := a.users.List(ctx, req.Msg.GetName())
	resp := &pb.ListUsersResponse{}
	for _, u := range all {
		m := &pb.User{Name: u.Name, Grants: grantsProto(u.Grants), Groups: u.Groups}
		for _, t := range u.Tokens {
			m.Tokens = append(m.Tokens, userTokenProto(u.Name, t))
		}
		resp.Users = append(resp.Users, m)
	}
	return respond(resp, err)
}

func (a *userAPI) CreateUserToken(ctx context.Context, req *connect.Request[pb.CreateUserTokenRequest]) (*connect.Response[pb.CreateUserTokenResponse], error) {
	m := req.Msg
	issued, err := a.users.CreateToken(ctx, m.GetUser(), m.GetDescription(), m.GetTtl().AsDuration())
	return respond(&pb.CreateUserTokenResponse{Issued: a.issuedProto(issued)}, err)
}

func (a *userAPI) RevokeUserToken(ctx context.Context, req *connect.Request[pb.RevokeUserTokenRequest]) (*connect.Response[pb.RevokeUserTokenResponse], error) {
	return respond(&pb.RevokeUserTokenResponse{}, a.users.RevokeToken(ctx, req.Msg.GetUser(), req.Msg.GetId()))
}

func (a *userAPI) SetOIDCProvider(ctx context.Context, req *connect.Request[pb.SetOIDCProviderRequest]) (*connect.Response[pb.SetOIDCProviderResponse], error) {
	m := req.Msg.GetProvider()
	err := a.users.SetOIDC(ctx, users.OIDC{
		Provider:      openid.Provider{Issuer: m.GetIssuer(), ClientID: m.GetClientId(), Scopes: m.GetScopes(), CA: m.GetCaPem()},
		UsernameClaim: m.GetUsernameClaim(), GroupsClaim: m.GetGroupsClaim(), SessionTTL: m.GetSessionTtl().AsDuration(),
	})
	return respond(&pb.SetOIDCProviderResponse{CaFingerprint: identity.ShortFingerprint(a.ca.Fingerprint()), ApiUrl: a.url}, err)
}

func (a *userAPI) GetOIDCProvider(ctx context.Context, _ *connect.Request[pb.GetOIDCProviderRequest]) (*connect.Response[pb.GetOIDCProviderResponse], error) {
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
	return connect.NewResponse(resp), nil
}

func (a *userAPI) DeleteOIDCProvider(ctx context.Context, _ *connect.Request[pb.DeleteOIDCProviderRequest]) (*connect.Response[pb.DeleteOIDCProviderResponse], error) {
	return respond(&pb.DeleteOIDCProviderResponse{}, a.users.DeleteOIDC(ctx))
}

func (a *userAPI) SetOIDCGroup(ctx context.Context, req *connect.Request[pb.SetOIDCGroupRequest]) (*connect.Response[pb.SetOIDCGroupResponse], error) {
	m := req.Msg
	grants, err := a.users.SetGroup(ctx, m.GetGroup(), grantsFromProto(m.GetGrants()), m.GetAdd())
	return respond(&pb.SetOIDCGroupResponse{Grants: grantsProto(grants)}, err)
}

func (a *userAPI) WhoAmI(ctx context.Context, _ *connect.Request[pb.WhoAmIRequest]) (*connect.Response[pb.WhoAmIResponse], error) {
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
	return connect.NewResponse(resp), nil
}

func (a *userAPI) Logout(ctx context.Context, _ *connect.Request[pb.LogoutRequest]) (*connect.Response[pb.LogoutResponse], error) {
	p := identity.PeerFromContext(ctx)
	if p.User == nil {
		return nil, errcode.New(errcode.Invalid, "revoke a certificate with `fairlead identity revoke`", "the caller did not present a token")
	}
	return respond(&pb.LogoutResponse{}, a.users.RevokeToken(ctx, p.ID.Name, p.User.Credential))
}

func (a *userAPI) GetLoginParameters(ctx context.Context, _ *connect.Request[pb.GetLoginParametersRequest]) (*connect.Response[pb.GetLoginParametersResponse], error) {
	c, err := a.users.CachedOIDC(ctx)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&pb.GetLoginParametersResponse{Issuer: c.Issuer, ClientId: c.ClientID, Scopes: c.Scopes, CaPem: c.CA}), nil
}

func (a *userAPI) Login(ctx context.Context, req *connect.Request[pb.LoginRequest]) (*connect.Response[pb.LoginResponse], error) {
	issued, err := a.users.Login(ctx, req.Msg.GetIdToken())
	return respond(&pb.LoginResponse{Issued: a.issuedProto(issued)}, err)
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
