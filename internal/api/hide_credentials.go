package api

import (
	"cmp"
	"context"
	"maps"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// hideCredentials edits the templates in a response that belong to workloads that the caller may not deploy. workload
// names the one that m is about, if that is known.
func (p *permissions) hideCredentials(ctx context.Context, m proto.Message, workload string) {
	eachTemplate(m, workload, func(t *pb.Template, workload string) {
		if allowed, _ := p.allows(ctx, rbac.DeployServices, workload); !allowed { // it is not after an error
			hideInTemplate(t)
		}
	})
}

// checkNothingHidden refuses a request with a template that hideCredentials has edited, because the program would get
// the placeholder instead of its credential.
func checkNothingHidden(request proto.Message) (err error) {
	eachTemplate(request, "", func(t *pb.Template, _ string) {
		if hasHiddenText(t.ProtoReflect()) {
			err = errcode.New(errcode.Invalid, "export it as a user who may deploy the workload, or write the real value",
				"an argument, variable or probe is %s, as in what a viewer exports", service.HiddenText)
		}
	})
	return err
}

func hasHiddenText(m protoreflect.Message) (found bool) {
	check := func(v protoreflect.Value) bool {
		switch v := v.Interface().(type) {
		case string:
			found = found || strings.HasSuffix(v, service.HiddenText)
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
	m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.Message() == nil, field.IsMap():
		case field.IsList():
			for i := range v.List().Len() {
				eachTemplate(v.List().Get(i).Message().Interface(), workload, visit)
			}
		default:
			eachTemplate(v.Message().Interface(), workload, visit)
		}
		return true
	})
}

// hideInTemplate replaces the maps and lists that it changes, because the stored records share them.
func hideInTemplate(t *pb.Template) {
	t.Env, t.Command, t.ReleaseCommand = hiddenValues(t.GetEnv()), service.HideCredentials(t.GetCommand()), service.HideCredentials(t.GetReleaseCommand())
	containers := []*pb.Container{t.GetContainer()}
	probes := []*pb.Probe{t.GetStartupProbe(), t.GetReadinessProbe(), t.GetLivenessProbe()}
	for _, s := range t.GetSidecars() {
		s.Env, s.Command = hiddenValues(s.GetEnv()), service.HideCredentials(s.GetCommand())
		containers = append(containers, s.GetContainer())
		probes = append(probes, s.GetStartupProbe(), s.GetLivenessProbe())
	}
	for _, c := range containers {
		if c != nil {
			c.Args = service.HideCredentials(c.GetArgs())
		}
	}
	for _, probe := range probes {
		if probe != nil {
			hideInProbe(probe)
		}
	}
}

// hideInProbe hides all arguments, because a database's check often has the password in a form such as -pVALUE.
func hideInProbe(p *pb.Probe) {
	if command := p.GetCommand(); len(command) > 1 {
		p.Command = []string{command[0], service.HiddenText}
	}
	if path, _, hasQuery := strings.Cut(p.GetPath(), "?"); hasQuery && service.HasCredential(p.GetPath()) {
		p.Path = path + "?" + service.HiddenText
	}
	p.Headers = hiddenValues(p.GetHeaders())
}

func hiddenValues(values map[string]string) map[string]string {
	out := maps.Clone(values)
	for name, value := range values {
		if service.IsCredential(name, value) {
			out[name] = service.HiddenText
		}
	}
	return out
}
