package api

import (
	"context"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// ResolveAPI serves one-off lookups of a service's endpoints.
type ResolveAPI struct {
	fairleadv1.UnimplementedResolveServiceServer
	*deps
}

// Resolve returns a service's published endpoints if the service's policy allows the caller.
func (a *ResolveAPI) Resolve(ctx context.Context, req *fairleadv1.ResolveRequest) (*fairleadv1.ResolveResponse, error) {
	name := req.GetService()
	peer := identity.PeerFromContext(ctx).ID
	caller := authz.Caller{Role: string(peer.Role), Name: peer.Name}
	v, age := a.Views.NewestView(name)
	var list []string
	if v != nil {
		list = v.Callers
		if use, ok := authz.Unlisted(caller, false, name, list); ok {
			a.Unlisted.Record(use)
		}
	} else if a.AllowedCallers != nil && !caller.Exempt() { // under default deny, an unknown name is forbidden too
		var loaded bool
		if list, loaded = a.AllowedCallers(name); !loaded {
			return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "the control plane is still starting")
		}
	}
	if err := authz.Check(caller, name, list); err != nil {
		if a.OnDenied != nil {
			a.OnDenied(err)
		}
		return nil, errcode.Wrap(errcode.Forbidden, "", err)
	}
	if v == nil {
		if err := a.health.checkServiceExists(ctx, name); err != nil {
			return nil, err
		}
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds, or run `fairlead status "+name+"` to check progress",
			"the endpoints of %s have not been published yet", name)
	}
	m := wire.ResolvedProto(v)
	m.Source, m.Connected, m.Age = "published", true, durationpb.New(age)
	return m, nil
}
