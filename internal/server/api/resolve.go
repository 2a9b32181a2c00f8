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

// ResolveAPI implements ResolveService.
type ResolveAPI struct {
	views   Views
	health  *healthReader
	refused func(error)
}

// Resolve shows the view that is published of a service, to those whom its
// policy allows.
func (a *ResolveAPI) Resolve(ctx context.Context, req *connect.Request[fairleadv1.ResolveRequest]) (*connect.Response[fairleadv1.ResolveResponse], error) {
	name := req.Msg.GetService()
	who := identity.PeerFromContext(ctx).ID
	v, age := a.views.Newest(name)
	if v == nil {
		return nil, a.viewless(ctx, name)
	}
	if err := authz.Check(authz.Caller{Role: string(who.Role), Name: who.Name}, name, v.Callers); err != nil {
		a.refused(err)
		return nil, errcode.Wrap(errcode.Forbidden, "", err)
	}
	m := wire.ResolvedProto(v)
	m.Source, m.Connected, m.Age = "published", true, durationpb.New(age)
	return connect.NewResponse(m), nil
}

// viewless says why there is no view of a service.
func (a *ResolveAPI) viewless(ctx context.Context, name string) error {
	if err := a.health.known(ctx, name); err != nil {
		return err
	}
	return errcode.New(errcode.Unavailable, "ask again in a few seconds; `fairlead status "+name+"` says how far it is", "no view of %s is published yet", name)
}
