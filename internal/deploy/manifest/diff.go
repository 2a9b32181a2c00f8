package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// Redacted replaces the values of environment variables in output.
const Redacted = "(hidden; use --show-env)"

// Difference is a field that a deploy request would change. An empty value means unset.
type Difference struct {
	Service string `json:"service"`
	Field   string `json:"field"`
	Current string `json:"current"`
	Desired string `json:"desired"`
}

// Diff returns the changes that req would make to base, sorted by field. base is nil for a new
// service. Environment values are [Redacted] unless showEnv is true.
func Diff(base *fairleadv1.Service, req *fairleadv1.DeployRequest, showEnv bool) []Difference {
	if base.GetDeleted() {
		base = nil
	}
	current, desired := fieldMap(base), fieldMap(applyRequest(base, req))
	all := maps.Clone(current)
	maps.Copy(all, desired)
	var out []Difference
	for _, field := range slices.Sorted(maps.Keys(all)) {
		from, to := current[field], desired[field]
		if from == to {
			continue
		}
		if !showEnv && strings.HasPrefix(field, "env ") {
			from, to = emptyIf(Redacted, from == ""), emptyIf(Redacted, to == "")
		}
		out = append(out, Difference{req.GetService(), field, from, to})
	}
	return out
}

// applyRequest returns the settings that the service would have after applying req to base.
func applyRequest(base *fairleadv1.Service, req *fairleadv1.DeployRequest) *fairleadv1.Service {
	traffic := base.GetTraffic()
	if req.GetSetTraffic() {
		traffic = req.GetTraffic()
	}
	if len(traffic) == 1 && proto.Equal(traffic[0], &fairleadv1.TrafficTarget{Percent: 100}) {
		traffic = nil // the default: all traffic to the latest revision
	}
	return &fairleadv1.Service{
		Template: req.GetTemplate(), HostNames: slices.Sorted(slices.Values(req.GetHostNames())),
		Instances: cmp.Or(req.GetInstances(), base.GetInstances(), 1), Traffic: traffic,
	}
}

// fieldMap returns a service's settings as text by name, with one entry per environment variable.
func fieldMap(s *fairleadv1.Service) map[string]string {
	out := map[string]string{}
	if s == nil {
		return out
	}
	for _, f := range Fields(s) {
		out[f[0]] = f[1]
	}
	delete(out, "env")
	for k, v := range s.GetTemplate().GetEnv() {
		out["env "+k] = cmp.Or(v, `""`)
	}
	return out
}

// Fields returns the settings of a service as (name, value) pairs. Unset values are empty.
func Fields(s *fairleadv1.Service) [][2]string {
	t := s.GetTemplate()
	return [][2]string{
		{"command", service.ShellQuote(t.GetCommand())},
		{"artifact", t.GetArtifact()},
		{"env", envText(t.GetEnv())},
		{"directory", t.GetDir()},
		{"user", t.GetUser()},
		{"instances", fmt.Sprint(s.GetInstances())},
		{"host names", strings.Join(s.GetHostNames(), " ")},
		{"traffic", trafficText(s.GetTraffic())},
		{"request group", t.GetGroup()},
		{"handover", t.GetHandover()},
		{"idempotent", emptyIf("every method", !t.GetIdempotent())},
		{"ready path", t.GetReadinessProbe().GetPath()},
		{"concurrency", emptyIf(fmt.Sprint(t.GetConcurrency()), t.GetConcurrency() == 0)},
		{"request timeout", durationText(t.GetRequestTimeout())},
		{"drain", durationText(t.GetDrain())},
		{"ready timeout", durationText(t.GetReadyTimeout())},
	}
}

func durationText(d *durationpb.Duration) string {
	return emptyIf(d.AsDuration().String(), d.AsDuration() == 0)
}

func emptyIf(s string, cond bool) string {
	if cond {
		return ""
	}
	return s
}

func envText(env map[string]string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(env)) {
		if env[k] == Redacted {
			out = append(out, k)
		} else {
			out = append(out, k+"="+env[k])
		}
	}
	return strings.Join(out, " ")
}

func trafficText(targets []*fairleadv1.TrafficTarget) string {
	var out []string
	for _, t := range targets {
		text := fmt.Sprintf("%s %d%%", cmp.Or(t.GetRevision(), "latest"), t.GetPercent())
		if t.GetTag() != "" {
			text += " (tag " + t.GetTag() + ")"
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}
