package users

import (
	"context"
	"net/http"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// API serves UserAPIService and LoginService.
type API struct {
	Users *Service
	// URL is where users log in.
	URL string
	// ConsoleLink is nil if there is no console.
	ConsoleLink func(identity.Peer, http.Header) string
}

func (a API) CreateConsoleLink(ctx context.Context, _ *pb.CreateConsoleLinkRequest) (*pb.CreateConsoleLinkResponse, error) {
	out := &pb.CreateConsoleLinkResponse{}
	if call, ok := connect.CallInfoForHandlerContext(ctx); ok && a.ConsoleLink != nil {
		out.Url = a.ConsoleLink(identity.PeerFromContext(ctx), call.RequestHeader())
	}
	return out, nil
}

func (a API) CreateUserToken(ctx context.Context, req *pb.CreateUserTokenRequest) (*pb.CreateUserTokenResponse, error) {
	issued, err := a.Users.CreateToken(ctx, req.GetUser(), req.GetDescription(), req.GetTtl().AsDuration())
	return &pb.CreateUserTokenResponse{Issued: a.issuedProto(issued)}, err
}

func (a API) RevokeUserToken(ctx context.Context, req *pb.RevokeUserTokenRequest) (*pb.RevokeUserTokenResponse, error) {
	return &pb.RevokeUserTokenResponse{}, a.Users.RevokeToken(ctx, req.GetUser(), req.GetId())
}

func (a API) WhoAmI(ctx context.Context, _ *pb.WhoAmIRequest) (*pb.WhoAmIResponse, error) {
	p := identity.PeerFromContext(ctx)
	resp := &pb.WhoAmIResponse{Name: p.ID.Name, Grants: GrantsProto(p.Grants()), ExpireTime: timestamppb.New(p.NotAfter)}
	switch {
	case p.Local:
		resp.Method, resp.ExpireTime = pb.WhoAmIResponse_METHOD_LOCAL_SOCKET, nil
	case p.User == nil:
		resp.Method = pb.WhoAmIResponse_METHOD_CERTIFICATE
	case IsOIDC(p.ID.Name):
		resp.Method, resp.TokenId = pb.WhoAmIResponse_METHOD_OIDC, p.User.Credential
	default:
		resp.Method, resp.TokenId = pb.WhoAmIResponse_METHOD_TOKEN, p.User.Credential
	}
	return resp, nil
}

func (a API) Logout(ctx context.Context, _ *pb.LogoutRequest) (*pb.LogoutResponse, error) {
	p := identity.PeerFromContext(ctx)
	if p.User == nil {
		return nil, errcode.New(errcode.Invalid, "revoke a certificate with `fairlead identity revoke`", "the caller did not present a token")
	}
	return &pb.LogoutResponse{}, a.Users.RevokeToken(ctx, p.ID.Name, p.User.Credential)
}

func (a API) GetLoginParameters(ctx context.Context, _ *pb.GetLoginParametersRequest) (*pb.GetLoginParametersResponse, error) {
	c, err := a.Users.cachedOIDC(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.GetLoginParametersResponse{Issuer: c.Issuer, ClientId: c.ClientID, Scopes: c.Scopes, CaPem: c.CA}, nil
}

func (a API) Login(ctx context.Context, req *pb.LoginRequest) (*pb.LoginResponse, error) {
	issued, err := a.Users.Login(ctx, req.GetIdToken())
	return &pb.LoginResponse{Issued: a.issuedProto(issued)}, err
}

func (a API) issuedProto(i Issued) *pb.IssuedToken {
	return &pb.IssuedToken{Token: i.Secret.Reveal(), Info: tokenProto(i.User, i.Token), ApiUrl: a.URL}
}
