package api

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// hideCredentials edits the templates in a response that belong to workloads that the caller may not deploy. workload
// names the one that m is about, if that is known.
func (p *permissions) hideCredentials(ctx context.Context, m proto.Message, workload string) {
	eachTemplate(m, workload, func(t *pb.Template, workload string) {
		if allowed, _ := p.allows(ctx, rbac.DeployServices, workload); !allowed { // it is not after an error
			workloadpb.HideCredentials(t)
		}
	})
}

// checkNothingHidden refuses a request with a template that hideCredentials has edited, because the program would get
// the placeholder instead of its credential.
func checkNothingHidden(request proto.Message) (err error) {
	if _, storesNothing := request.(*pb.CompareWorkloadsRequest); storesNothing {
		return nil
	}
	eachTemplate(request, "", func(t *pb.Template, _ string) {
		if hasHiddenText(t.ProtoReflect()) {
			err = errcode.New(errcode.Invalid, "export it as a user who may deploy the workload, or write the real value",
				"an argument, variable or probe is %s, as in what a viewer exports", workload.HiddenText)
		}
	})
	return cmp.Or(err, checkNoRouteFieldHidden(request))
}

func hasHiddenText(m protoreflect.Message) (found bool) {
	check := func(v protoreflect.Value) bool {
		switch v := v.Interface().(type) {
		case string:
			found = found || strings.HasSuffix(v, workload.HiddenText)
		case protoreflect.Message:
			found = found || hasHiddenText(v)
		}
		return !found
	}
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool { return check(v) })
		case field.IsList():
			for i := range v.List().Len() {
				check(v.List().Get(i))
			}
		default:
			check(v)
		}
		return !found
	})
	return found
}

// eachTemplate calls visit for each template in m, with the name of its workload if that is known.
func eachTemplate(m proto.Message, workload string, visit func(t *pb.Template, workload string)) {
	switch m := m.(type) {
	case *pb.GetServiceResponse:
		workload = m.GetService().GetService()
	case *pb.Service:
		workload = m.GetService()
	case *pb.Job:
		workload = m.GetName()
	case *pb.Run:
		workload = cmp.Or(m.GetJob(), workload)
	case *pb.Template:
		visit(m, workload)
		return
	}
	eachChild(m, func(child proto.Message) { eachTemplate(child, workload, visit) })
}

// eachChild calls visit for the messages in m's fields and lists.
func eachChild(m proto.Message, visit func(proto.Message)) {
	m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.Message() == nil, field.IsMap():
		case field.IsList():
			for i := range v.List().Len() {
				visit(v.List().Get(i).Message().Interface())
			}
		default:
			visit(v.Message().Interface())
		}
		return true
	})
}

// withoutCredentials returns a request whose templates and commands are as a viewer would see them. It does not change m.
func withoutCredentials(m proto.Message) proto.Message {
	if exec, ok := m.(*pb.ExecRequest); ok && exec.GetCommand() != nil {
		exec = proto.CloneOf(exec)
		exec.Command.Arguments = workload.HideCredentials(exec.GetCommand().GetArguments())
		return exec
	}
	hasTemplate := false
	eachTemplate(m, "", func(*pb.Template, string) { hasTemplate = true })
	if hasTemplate {
		m = proto.Clone(m)
		eachTemplate(m, "", func(t *pb.Template, _ string) { workloadpb.HideCredentials(t) })
	}
	return m
}
