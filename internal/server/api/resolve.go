package api

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

// ResolveAPI serves one-off lookups of a service's endpoints.
type ResolveAPI struct {
	views    Views
	health   *healthReader
	onDenied func(error) // called when a service's policy denies a lookup
}

// Resolve returns a service's published endpoints if the service's policy allows the caller.
func (a *ResolveAPI) Resolve(ctx context.Context, req *connect.Request[fairleadv1.ResolveRequest]) (*connect.Response[fairleadv1.ResolveResponse], error) {
	name := req.Msg.GetService()
	caller := identity.PeerFromContext(ctx).ID
	v, age := a.views.NewestView(name)
	if v == nil {
		return nil, a.noViewError(ctx, name)
	}
	if err := authz.Check(authz.Caller{Role: string(caller.Role), Name: caller.Name}, name, v.Callers); err != nil {
		a.onDenied(err)
		return nil, errcode.Wrap(errcode.Forbidden, "", err)
	}
	m := wire.ResolvedProto(v)
	m.Source, m.Connected, m.Age = "published", true, durationpb.New(age)
	return connect.NewResponse(m), nil
}

// noViewError explains a failed lookup: the service is unknown or has no published endpoints yet.
func (a *ResolveAPI) noViewError(ctx context.Context, name string) error {
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return err
	}
	return errcode.New(errcode.Unavailable, "retry in a few seconds, or run `fairlead status "+name+"` to check progress", "the endpoints of %s have not been published yet", name)
}
