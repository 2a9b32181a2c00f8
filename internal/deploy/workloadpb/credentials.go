package workloadpb

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// HideCredentials removes from t what may be a credential. It replaces the maps and lists that it changes, because
// stored records share them.
func HideCredentials(t *pb.Template) {
	t.Env, t.Command = hiddenValues(t.GetEnv()), hideInCommand(t.GetCommand(), t.GetContainer())
	t.ReleaseCommand, t.SmokeTest = workload.HideCredentials(t.GetReleaseCommand()), workload.HideCredentials(t.GetSmokeTest())
	t.Volumes = hiddenBackupCommands(t.GetVolumes())
	probes := []*pb.Probe{t.GetStartupProbe(), t.GetReadinessProbe(), t.GetLivenessProbe()}
	for _, s := range t.GetSidecars() {
		s.Env, s.Command = hiddenValues(s.GetEnv()), hideInCommand(s.GetCommand(), s.GetContainer())
		s.Volumes = hiddenBackupCommands(s.GetVolumes())
		probes = append(probes, s.GetStartupProbe(), s.GetLivenessProbe())
	}
	for _, probe := range probes {
		if probe != nil {
			hideInProbe(probe)
		}
	}
}

// hideInCommand returns command without credentials, and hides those in the arguments of c, which may be nil. Both form
// one command line.
func hideInCommand(command []string, c *pb.Container) []string {
	hidden := workload.HideCredentials(slices.Concat(command, c.GetArgs()))
	if len(c.GetArgs()) > 0 {
		c.Args = hidden[len(command):]
	}
	return slices.Clip(hidden[:len(command)])
}

func hiddenBackupCommands(mounts []*pb.VolumeMount) (out []*pb.VolumeMount) {
	for _, m := range mounts {
		m = proto.CloneOf(m)
		m.BackupCommand = workload.HideCredentials([]string{m.GetBackupCommand()})[0]
		out = append(out, m)
	}
	return out
}

// hideInProbe hides all arguments, because a database's check often has the password in a form such as -pVALUE.
func hideInProbe(p *pb.Probe) {
	if command := p.GetCommand(); len(command) > 1 {
		p.Command = []string{command[0], workload.HiddenText}
	}
	path, query, _ := strings.Cut(p.GetPath(), "?")
	if workload.HasCredential(query) || len(workload.QueryCredentials(p.GetPath())) > 0 {
		p.Path = path + "?" + workload.HiddenText
	}
	p.Headers = hiddenValues(p.GetHeaders())
}

func hiddenValues(values map[string]string) map[string]string {
	out := maps.Clone(values)
	for name, value := range values {
		if workload.IsCredential(name, value) {
			out[name] = workload.HiddenText
		}
	}
	return out
}
