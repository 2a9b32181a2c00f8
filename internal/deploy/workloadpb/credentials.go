package workloadpb

import (
	"maps"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// HideCredentials removes from t what may be a credential. It replaces the maps and lists that it changes, because
// stored records share them.
func HideCredentials(t *pb.Template) {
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
