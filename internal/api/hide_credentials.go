package api

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// hideCredentials edits the templates in a response that belong to workloads that the caller may not deploy. workload
// names the one that m is about, if that is known.
func (p *permissions) hideCredentials(ctx context.Context, m proto.Message, workload string) {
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
		if allowed, _ := p.allows(ctx, rbac.DeployServices, workload); !allowed { // it is not after an error
			hideInTemplate(m)
		}
		return
	}
	m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.Message() == nil, field.IsMap():
		case field.IsList():
			for i := range v.List().Len() {
				p.hideCredentials(ctx, v.List().Get(i).Message().Interface(), workload)
			}
		default:
			p.hideCredentials(ctx, v.Message().Interface(), workload)
		}
		return true
	})
}

// hideInTemplate replaces the maps and lists that it changes, because the stored records share them.
func hideInTemplate(t *pb.Template) {
	t.Env, t.Command, t.ReleaseCommand = hiddenValues(t.GetEnv()), hiddenWords(t.GetCommand()), hiddenWords(t.GetReleaseCommand())
	containers := []*pb.Container{t.GetContainer()}
	probes := []*pb.Probe{t.GetStartupProbe(), t.GetReadinessProbe(), t.GetLivenessProbe()}
	for _, s := range t.GetSidecars() {
		s.Env, s.Command = hiddenValues(s.GetEnv()), hiddenWords(s.GetCommand())
		containers = append(containers, s.GetContainer())
		probes = append(probes, s.GetStartupProbe(), s.GetLivenessProbe())
	}
	for _, c := range containers {
		if c != nil {
			c.Args = hiddenWords(c.GetArgs())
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
		p.Command = []string{command[0], apikind.Hidden}
	}
	p.Headers = hiddenValues(p.GetHeaders())
}

func hiddenValues(values map[string]string) map[string]string {
	out := maps.Clone(values)
	for name, value := range values {
		if service.IsCredential(name, value) {
			out[name] = apikind.Hidden
		}
	}
	return out
}

func hiddenWords(words []string) []string {
	out := slices.Clone(words)
	for i, word := range words {
		if service.HasCredential(word) {
			out[i] = apikind.Hidden
		}
	}
	return out
}
