package api

import (
	"context"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// withoutRouteCredentials returns r as the caller may see it. Only who may change a route sees the credentials in the
// headers that it matches or sets.
func (p *permissions) withoutRouteCredentials(ctx context.Context, r *pb.Resource) *pb.Resource {
	if r.GetHttpRoute() == nil && r.GetGrpcRoute() == nil {
		return r
	}
	if allowed, _ := p.allows(ctx, rbac.DeployServices, r.GetName()); allowed { // it is not after an error
		return r
	}
	r = proto.CloneOf(r)
	eachRouteField(r, func(name string, value *string) {
		if workload.IsCredential(name, *value) {
			*value = workload.HiddenText
		}
	})
	return r
}

// checkNoRouteFieldHidden refuses a route that withoutRouteCredentials has edited. Anybody could send its placeholder.
func checkNoRouteFieldHidden(request proto.Message) (err error) {
	eachRouteField(request, func(name string, value *string) {
		if *value == workload.HiddenText {
			err = errcode.New(errcode.Invalid, "export it as a user who may change the route, or write the real value",
				"the value of %q is %s, as in what a viewer exports", name, workload.HiddenText)
		}
	})
	return err
}

// eachRouteField calls visit for each header or query parameter that a route in m matches or sets.
func eachRouteField(m proto.Message, visit func(name string, value *string)) {
	switch m := m.(type) {
	case *pb.RouteHeader:
		visit(m.Name, &m.Value)
	case *pb.RouteFieldMatch:
		visit(m.Name, &m.Value)
	default:
		eachChild(m, func(child proto.Message) { eachRouteField(child, visit) })
	}
}
