package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Redacted replaces the values of environment variables in output. In a manifest, it stands for
// the deployed value.
const Redacted = "(hidden; use --show-env)"

// Difference is a field that a deploy request would change. An empty value means unset.
type Difference struct {
	Service string `json:"service"`
	Field   string `json:"field"`
	Current string `json:"current"`
	Desired string `json:"desired"`
}

// Diff returns the fields that differ between two states of a service. before is nil for a new
// service. Environment values are [Redacted], and other credentials are hidden, unless showEnv is true.
func Diff(before, after *fairleadv1.Service, showEnv bool) []Difference {
	var current side
	if before != nil {
		current = sideOf(before, Fields)
	}
	differences := compare(after.GetService(), current, sideOf(after, Fields), showEnv)
	return append(differences, renewedSecrets(after.GetService(), before.GetTemplate(), after.GetTemplate())...)
}

// side is a workload's settings before or after a change. It is empty if the workload does not exist.
type side struct {
	fields   [][2]string
	template *fairleadv1.Template
	// safe has the fields without their credentials.
	safe map[string]string
}

func sideOf[W interface {
	proto.Message
	GetTemplate() *fairleadv1.Template
}](workload W, fields func(W) [][2]string) side {
	s := side{fields(workload), workload.GetTemplate(), map[string]string{}}
	hidden := proto.CloneOf(workload)
	if t := hidden.GetTemplate(); t != nil {
		workloadpb.HideCredentials(t)
	}
	for _, f := range fields(hidden) {
		s.safe[f[0]] = f[1]
	}
	return s
}

// envField matches the fields that hold the value of a variable.
var envField = regexp.MustCompile(`^([a-z0-9-]+: )?env `)

func compare(name string, before, after side, showEnv bool) []Difference {
	current, desired := before.fieldMap(), after.fieldMap()
	deployed := maps.Collect(templatepb.TemplateFromProto(before.template).Containers())
	for container, c := range templatepb.TemplateFromProto(after.template).Containers() {
		from, to, field := deployed[container].Container, c.Container, containerField(container, "image digest")
		if from.Digest != "" && to.Digest == "" && from.Image == to.Image && !strings.Contains(to.Image, "@") {
			current[field], desired[field] = from.Digest, "(the tag is resolved again)"
		}
	}
	all := maps.Clone(current)
	maps.Copy(all, desired)
	var out []Difference
	for _, field := range slices.Sorted(maps.Keys(all)) {
		from, to := current[field], desired[field]
		if from == to {
			continue
		}
		switch {
		case showEnv:
		case envField.MatchString(field):
			from, to = emptyIf(Redacted, from == ""), emptyIf(Redacted, to == "")
		case strings.Contains(before.safe[field]+after.safe[field], workload.HiddenText):
			from, to = before.safe[field], after.safe[field]
		}
		out = append(out, Difference{name, field, from, to})
	}
	return out
}

// renewedSecrets returns the secrets of which after has other versions, although its references are the same.
func renewedSecrets(name string, before, after *fairleadv1.Template) (out []Difference) {
	deployed := templatepb.TemplateFromProto(before).AllSecrets()
	for i, ref := range templatepb.TemplateFromProto(after).AllSecrets() {
		if i >= len(deployed) || ref.ResolvedVersion == 0 {
			continue
		}
		old := deployed[i]
		was := old.ResolvedVersion
		if old.ResolvedVersion = ref.ResolvedVersion; old == ref && was != ref.ResolvedVersion {
			field := "secret " + cmp.Or(ref.Path, ref.Env, "*")
			out = append(out, Difference{name, field, fmt.Sprint(ref.Name, ":", was), fmt.Sprint(ref.Name, ":", ref.ResolvedVersion)})
		}
	}
	return out
}

// fieldMap returns the settings as text by name, with one entry per environment variable.
func (s side) fieldMap() map[string]string {
	out := map[string]string{}
	for _, f := range s.fields {
		out[f[0]] = f[1]
	}
	for container, c := range templatepb.TemplateFromProto(s.template).Containers() {
		delete(out, containerField(container, "env"))
		delete(out, containerField(container, "image digest")) // not known until the deploy
		for k, v := range c.Env {
			out[containerField(container, "env "+k)] = cmp.Or(v, `""`)
		}
	}
	return out
}

// Fields returns the settings of a service as (name, value) pairs. Unset values are empty.
func Fields(s *fairleadv1.Service) [][2]string {
	t := templatepb.TemplateFromProto(s.GetTemplate())
	a := workloadpb.AutoscalingFromProto(s.GetAutoscaling())
	return slices.Concat(programFields(t), secretFields(t.Secrets), volumeFields(t.Volumes), [][2]string{
		{"instances", cmp.Or(emptyIf(a.String(), !a.Enabled()), fmt.Sprint(s.GetInstances()))},
		{"target concurrency", textIfSet(a.TargetConcurrency)},
		{"target requests a second", textIfSet(a.TargetRPS)},
		{"target CPU percent", textIfSet(a.TargetCPUPercent)},
		{"target backlog", textIfSet(a.TargetBacklog)},
		{"idle timeout", textIfSet(a.IdleTimeout)},
		{"host names", strings.Join(s.GetHostNames(), " ")},
		{"visibility", emptyIf(clusterLocal, !s.GetClusterLocal())},
		{"protocol", emptyIf(string(t.Protocol), t.Protocol == view.HTTP)},
		{"service port", textIfSet(t.ServicePort)},
		{"further ports", emptyIf(strings.Trim(fmt.Sprint(t.FurtherPorts), "[]"), len(t.FurtherPorts) == 0)},
		{"all ports", emptyIf(cmp.Or(strings.Join(t.AllPortsCallers, ", "), "open to the application"), !t.AllPorts)},
		{"mTLS", emptyIf("required", !t.MTLS)},
		{"traffic", emptyIf(trafficText(s.GetTraffic()), !t.HasPort())},
		{"queue", t.Queue},
		{"application", t.Application},
		{"depends on", strings.Join(s.GetDependsOn(), " ")},
		{"request group", t.Group},
		{"handover", cmp.Or(t.Handover, emptyIf(workload.HandoverExclusive+" (a volume allows one writer)", !t.Exclusive()))},
		{"idempotent", emptyIf("every method", !t.Idempotent)},
		{"session affinity", emptyIf("by cookie", !t.SessionAffinity)},
		{"startup probe", probeText(t.Probes.Startup)},
		{"readiness probe", probeText(t.Probes.Readiness)},
		{"liveness probe", probeText(t.Probes.Liveness)},
		{"concurrency", textIfSet(t.Concurrency)},
		{"request timeout", textIfSet(t.RequestTimeout)},
		{"drain", textIfSet(t.Drain)},
		{"grace period", textIfSet(t.GracePeriod)},
		{"ready timeout", textIfSet(t.ReadyTimeout)},
		{"release command", workload.ShellQuote(t.ReleaseCommand)},
		{"release timeout", textIfSet(t.ReleaseTimeout)},
		{"smoke test", workload.ShellQuote(t.SmokeTest)},
		{"smoke timeout", textIfSet(t.SmokeTestTimeout)},
		{"revision name", t.Metadata.Name},
	},
		sidecarFields(t), strategyFields(workloadpb.StrategyFromProto(s.GetStrategy())),
		mapFields("label", s.GetLabels()), mapFields("annotation", s.GetAnnotations()),
		mapFields("revision label", t.Metadata.Labels), mapFields("revision annotation", t.Metadata.Annotations),
	)
}

func programFields(t workload.Template) [][2]string {
	c, r, k := t.Container, t.Resources, t.Kubernetes
	fields := [][2]string{
		{"image", c.Image},
		{"image digest", c.Digest},
		{"pull secret", c.PullSecret},
		{"source", t.Source},
		{"command", workload.ShellQuote(t.Command)},
		{"arguments", workload.ShellQuote(c.Args)},
		{"artifact", t.Artifact},
		{"port", textIfSet(c.Port)},
		{"directory", t.Dir},
		{"empty dirs", workload.ShellQuote(c.EmptyDirs)},
		{"read-only dirs", workload.ShellQuote(c.ReadOnlyDirs)},
		{"shared dirs", sharedDirsText(c.EmptyDirNames)},
	}
	fields = slices.Concat(fields, labeledFields(c), [][2]string{
		{"shm size", formatMemory(c.ShmBytes)},
		{"user", t.User},
		{"non-root", textIfSet(c.RunAsNonRoot)},
		{"read-only root", textIfSet(c.ReadOnlyRoot)},
		{"dropped caps", strings.Join(c.DropCapabilities, " ")},
		{"memory", formatMemory(r.MemoryBytes)},
		{"memory request", formatMemory(r.MemoryRequestBytes)},
		{"cpu", formatCPU(r.MilliCPU)},
		{"cpu request", formatCPU(r.MilliCPURequest)},
		{"runtime", t.KubernetesRuntime()},
	})
	fields = slices.Concat(fields, labeledFields(k), [][2]string{
		{"tolerations", strings.Join(wire.MapSlice(k.Tolerations, tolerationText), ", ")},
		{"extended limits", selectorText(exportExtended(t))},
	})
	return slices.Concat(fields, labeledFields(t), [][2]string{
		{"max processes", textIfSet(r.MaxProcesses)},
		{"env", envText(t.Env)},
		{"service aliases", envText(t.ServiceAliases)},
	})
}

// labeledFields returns the fields of a part of a template that have a label tag.
func labeledFields(part any) (fields [][2]string) {
	for field, value := range reflect.ValueOf(part).Fields() {
		if label := field.Tag.Get("label"); label != "" {
			fields = append(fields, [2]string{label, valueText(value)})
		}
	}
	return fields
}

func valueText(value reflect.Value) string {
	switch v := value.Interface().(type) {
	case []string:
		return workload.ShellQuote(v)
	case map[string]string:
		return selectorText(v)
	default:
		return emptyIf(fmt.Sprint(v), value.IsZero())
	}
}

// secretFields returns one field for each variable or path, in the syntax of `deploy --secret`.
func secretFields(refs []workload.SecretRef) [][2]string {
	byTarget := map[string]string{}
	for _, r := range refs {
		target := cmp.Or(r.Path, r.Env) + emptyIf("*", !r.AllKeys)
		text := r.Name + prefixed("/", r.Key) + prefixed(":", r.Version) + emptyIf(" (optional)", !r.Optional)
		text += prefixed(", owner ", r.Owner) + prefixed(", mode ", r.Mode)
		byTarget[target] = strings.TrimPrefix(byTarget[target]+", "+text, ", ")
	}
	return mapFields("secret", byTarget)
}

func volumeFields(volumes []workload.VolumeMount) (fields [][2]string) {
	for _, v := range volumes {
		fields = append(fields, [2]string{"volume " + v.Path, v.Source()})
		for _, f := range labeledFields(v) {
			if f[1] != "" {
				fields = append(fields, [2]string{f[0] + " of " + v.Path, f[1]})
			}
		}
	}
	return fields
}

func tolerationText(t workload.Toleration) string {
	return t.Key + prefixed("=", t.Value) + prefixed(":", t.Effect) + prefixed(" ", t.Operator)
}

func selectorText(labels map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return strings.Join(pairs, " ")
}

func mapFields(kind string, m map[string]string) (fields [][2]string) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		fields = append(fields, [2]string{kind + " " + key, cmp.Or(m[key], `""`)})
	}
	return fields
}

func probeText(p fleet.Probe) string {
	text := string(p.Type) + prefixed(" ", p.Path+p.GRPCService+workload.ShellQuote(p.Command))
	for _, header := range mapFields("header", p.Headers) {
		text += ", " + header[0] + ": " + header[1]
	}
	return text + prefixed(", delay ", p.InitialDelay) + prefixed(", period ", p.Period) + prefixed(", timeout ", p.Timeout) +
		prefixed(", successes ", p.SuccessThreshold) + prefixed(", failures ", p.FailureThreshold) + prefixed(", start interval ", p.StartInterval)
}

// prefixed formats v after prefix, or returns "" if v is zero.
func prefixed[T comparable](prefix string, v T) string {
	var zero T
	return emptyIf(prefix+fmt.Sprint(v), v == zero)
}

func textIfSet[T comparable](v T) string { return prefixed("", v) }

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
	if len(targets) == 1 && targets[0].GetRevision() == "" && targets[0].GetTag() == "" {
		return "" // the default: all traffic to the latest revision
	}
	var out []string
	for _, t := range targets {
		tag := emptyIf(" (tag "+t.GetTag()+")", t.GetTag() == "")
		out = append(out, fmt.Sprintf("%s %d%%%s", cmp.Or(t.GetRevision(), "latest"), t.GetPercent(), tag))
	}
	return strings.Join(out, ", ")
}

// Changes returns the stored settings that differ between two states of a service, sorted by field. Environment
// values and other credentials are hidden for good.
func Changes(before, after *fairleadv1.Service) []service.FieldChange {
	var out []service.FieldChange
	for _, d := range compare(after.GetService(), sideOf(before, Fields), sideOf(after, Fields), false) {
		if envField.MatchString(d.Field) {
			d.Current, d.Desired = emptyIf(workload.HiddenText, d.Current == ""), emptyIf(workload.HiddenText, d.Desired == "")
		}
		out = append(out, service.FieldChange{Field: d.Field, Before: d.Current, After: d.Desired})
	}
	deployed := maps.Collect(templatepb.TemplateFromProto(before.GetTemplate()).Containers())
	for container, c := range templatepb.TemplateFromProto(after.GetTemplate()).Containers() {
		from, to := deployed[container].Container, c.Container
		if from.Image == to.Image && to.Digest != "" && from.Digest != to.Digest {
			out = append(out, service.FieldChange{Field: containerField(container, "image digest"), Before: from.Digest, After: to.Digest})
		}
	}
	slices.SortFunc(out, func(a, b service.FieldChange) int { return cmp.Compare(a.Field, b.Field) })
	return out
}
