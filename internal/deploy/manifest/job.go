package manifest

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// A job's settings that Cloud Run lacks are annotations, so that Cloud Run still accepts the manifest.
const (
	scheduleKey     = "fairlead.dev/schedule"
	timeZoneKey     = "fairlead.dev/time-zone"
	overlapKey      = "fairlead.dev/overlap"
	catchUpKey      = "fairlead.dev/catch-up"
	queueModeKey    = "fairlead.dev/queue-mode"
	historyLimitKey = "fairlead.dev/history-limit"
)

var jobKeys = []string{scheduleKey, timeZoneKey, overlapKey, catchUpKey, queueModeKey, historyLimitKey}

const (
	executionPath = "spec.template.spec"
	taskPath      = executionPath + ".template.spec"
)

// Job is the state that a Job manifest requests.
type Job struct {
	// Service holds the name, labels, annotations and program.
	Service

	spec *fairleadv1.JobSpec // the other settings
}

func (f *File) addJob(r *report, n *yaml.Node) {
	var doc jobDocument
	if r.decode("", n, reflect.ValueOf(&doc).Elem()); r.failed() {
		return
	}
	r.checkName(doc.Metadata.Name)
	run, task := doc.Spec.Template.Spec, doc.Spec.Template.Spec.Template.Spec
	spec := &fairleadv1.JobSpec{Tasks: wire.ClampInt32(run.TaskCount), Parallelism: wire.ClampInt32(run.Parallelism)}
	if task.MaxRetries != nil {
		spec.MaxRetries = new(wire.ClampInt32(*task.MaxRetries))
	}
	spec.TaskTimeout = wire.DurationProto(task.Timeout.duration())
	checkSettings(r, executionPath, spec)
	takeJobAnnotations(r, doc.Metadata.Annotations, spec)
	checkSettings(r, "metadata.annotations", spec)
	dropServiceSettings(r, &doc)
	job := Job{convertTask(r, doc), spec}
	job.template.Kind = workload.JobWorkload
	spec.RunOnDeploy, spec.DependsOn = doc.Fairlead.RunOnDeploy, job.DependsOn
	if s := workloadpb.JobSpecFromProto(spec); !r.failed() {
		s.Template.Container = workload.Container{Image: "image"}
		for i, v := range job.template.AllVolumes() { // only the number of writers matters here
			v.Path = fmt.Sprint("/", i)
			s.Template.Volumes = append(s.Template.Volumes, v)
		}
		r.check(executionPath, s.Validate())
	}
	f.Jobs = append(f.Jobs, job)
}

// checkSettings applies the server's checks to the settings that spec has so far.
func checkSettings(r *report, path string, spec *fairleadv1.JobSpec) {
	s := workloadpb.JobSpecFromProto(spec)
	if s.Template.Container.Image = "image"; !r.failed() {
		r.check(path, s.Validate())
	}
}

// takeJobAnnotations moves Fairlead's settings from annotations to spec.
func takeJobAnnotations(r *report, annotations map[string]string, spec *fairleadv1.JobSpec) {
	at := func(key string) string { return elementPath("metadata.annotations", key) }
	spec.QueueMode = annotations[queueModeKey]
	if text, ok := annotations[historyLimitKey]; ok {
		n, err := strconv.ParseInt(text, 10, 32)
		if spec.HistoryLimit = int32(n); err != nil || n < 1 {
			r.add(Invalid, at(historyLimitKey), "must be a whole number of at least 1")
		}
	}
	if cron := annotations[scheduleKey]; cron != "" {
		spec.Schedule = &fairleadv1.JobSchedule{
			Cron: cron, TimeZone: annotations[timeZoneKey], Overlap: annotations[overlapKey], CatchUp: annotations[catchUpKey],
		}
	}
	for _, key := range []string{timeZoneKey, overlapKey, catchUpKey} {
		if annotations[key] != "" && spec.GetSchedule() == nil {
			r.add(NoEffect, at(key), "has no effect without %s", scheduleKey)
		}
	}
	maps.DeleteFunc(annotations, func(key, _ string) bool { return slices.Contains(jobKeys, key) })
}

// serviceKey matches the labels and annotations that control how a service scales or is reached.
var serviceKey = regexp.MustCompile(`^(autoscaling|networking|serving)\.knative\.dev/` +
	`|^run\.googleapis\.com/(ingress|default-url-disabled|minScale|maxScale|manualInstanceCount|scalingMode)$`)

// dropServiceSettings reports and removes what the format allows only because services share it.
func dropServiceSettings(r *report, doc *jobDocument) {
	drop := func(path string, set bool) {
		if set {
			r.add(NoEffect, path, "has no effect on a job")
		}
	}
	outer, inner := doc.Metadata, &doc.Spec.Template.Metadata
	for path, keys := range map[string]map[string]string{
		"metadata.labels": outer.Labels, "metadata.annotations": outer.Annotations,
		"spec.template.metadata.labels": inner.Labels, "spec.template.metadata.annotations": inner.Annotations,
	} {
		maps.DeleteFunc(keys, func(key, _ string) bool {
			at := elementPath(path, key)
			unknown := isUnknownReserved(key)
			if unknown {
				r.add(UnknownField, at, "unknown key; a job's metadata.annotations may have %s", strings.Join(jobKeys, ", "))
			}
			drop(at, serviceKey.MatchString(key))
			return unknown || serviceKey.MatchString(key)
		})
	}
	drop("spec.template.metadata.name", inner.Name != "")
	inner.Name = ""
	task := &doc.Spec.Template.Spec.Template.Spec
	for i := range task.InitContainers {
		c := &task.InitContainers[i]
		drop(elementPath(taskPath+".initContainers", i)+".livenessProbe", c.LivenessProbe != nil)
		c.LivenessProbe = nil
	}
	for i := range task.Containers {
		c, at := &task.Containers[i], elementPath(taskPath+".containers", i)
		drop(at+".ports", len(c.Ports) > 0)
		drop(at+".readinessProbe", c.ReadinessProbe != nil)
		drop(at+".livenessProbe", c.LivenessProbe != nil)
		c.Ports, c.ReadinessProbe, c.LivenessProbe = nil, nil, nil
		if i == 0 { // a sidecar's delays the next container
			drop(at+".startupProbe", c.StartupProbe != nil)
			c.StartupProbe = nil
		}
	}
}

// convertTask converts a job's metadata and program as if they were a service's, whose pod is one
// template less deep. The problems that it reports have the job's paths.
func convertTask(r *report, doc jobDocument) Service {
	task, ext := doc.Spec.Template.Spec.Template.Spec, doc.Fairlead
	inner := &report{lines: map[string]int{}, set: r.set}
	for path, line := range r.lines {
		if !strings.HasPrefix(path, executionPath) || strings.HasPrefix(path, taskPath) {
			inner.lines[strings.Replace(path, taskPath, podPath, 1)] = line
		}
	}
	s := convert(inner, serviceDocument{
		APIVersion: nativeAPIVersion, Metadata: doc.Metadata,
		Spec: serviceSpec{Template: revisionTemplate{Metadata: doc.Spec.Template.Metadata, Spec: revisionSpec{
			GracePeriod: task.GracePeriod, Containers: task.Containers, InitContainers: task.InitContainers, Volumes: task.Volumes,
			ImagePullSecrets: task.ImagePullSecrets, SecurityContext: task.SecurityContext, ServiceAccount: task.ServiceAccount,
			NodeSelector: task.NodeSelector, Tolerations: task.Tolerations,
		}}},
		Fairlead: fairleadSpec{workloadSpec: ext.workloadSpec},
	})
	for _, p := range inner.problems {
		p.Path = strings.Replace(p.Path, podPath, taskPath, 1)
		r.problems = append(r.problems, p)
	}
	for _, use := range inner.configMapUses {
		r.configMapUses = append(r.configMapUses, configMapUse{strings.Replace(use.path, podPath, taskPath, 1), use.secret})
	}
	return s
}

// Request returns the request that applies j over the deployed job, which is nil if there is none.
// digest is as for [Service.Template]. force resolves the image again. A suspended schedule stays
// suspended.
func (j Job) Request(deployed *fairleadv1.Job, digest string, force bool) (*fairleadv1.DeployJobRequest, error) {
	current := deployed.GetSpec()
	t := j.Template(j.assumeImage(digest, templatepb.TemplateFromProto(current.GetTemplate())))
	if have := cmp.Or(current.GetLabels()[namespaceLabel], service.DefaultNamespace); deployed != nil && have != j.Namespace() {
		return nil, errcode.New(errcode.Exists, "choose another name, or move the existing job: fairlead job deploy "+
			j.Name+" --label "+namespaceLabel+"="+j.Namespace(), "the name is taken by a job in namespace %s", have)
	}
	if err := restoreRedacted(&t, current.GetTemplate()); err != nil {
		return nil, err
	}
	if base := templatepb.TemplateFromProto(current.GetTemplate()); withoutIdleSettings(t, base).Equivalent(base) && !force {
		t = base // keeps its image even if the tag has moved
		for _, c := range deployed.GetConditions() {
			if job.IsDeployFailure(alert.Reason(c.GetReason())) { // as for a service, only an image that has succeeded is kept
				t.Container.Digest = c.GetDetails()[job.DetailEquivalent]
			}
		}
	}
	spec := proto.CloneOf(j.spec)
	spec.Template, spec.Labels, spec.Annotations = templatepb.TemplateProto(t), j.Labels, j.Annotations
	if spec.GetSchedule() != nil {
		spec.Schedule.Suspended = current.GetSchedule().GetSuspended()
	}
	return &fairleadv1.DeployJobRequest{Job: j.Name, ExpectedGeneration: deployed.GetGeneration(), Spec: spec}, nil
}

// ExportJob is like [Export] for a job.
func ExportJob(w io.Writer, job *fairleadv1.Job) error {
	spec := job.GetSpec()
	t, schedule := templatepb.TemplateFromProto(spec.GetTemplate()), spec.GetSchedule()
	annotations := map[string]string{
		scheduleKey: schedule.GetCron(), timeZoneKey: schedule.GetTimeZone(),
		overlapKey: schedule.GetOverlap(), catchUpKey: schedule.GetCatchUp(),
		queueModeKey: spec.GetQueueMode(), historyLimitKey: textIfSet(spec.GetHistoryLimit()),
	}
	maps.DeleteFunc(annotations, func(_, value string) bool { return value == "" })
	maps.Copy(annotations, spec.GetAnnotations())
	pod := exportRevision(t)
	task := taskSpec{
		Timeout: toSeconds(spec.GetTaskTimeout().AsDuration()), GracePeriod: pod.GracePeriod, NodeSelector: pod.NodeSelector,
		Containers: pod.Containers, InitContainers: pod.InitContainers, Volumes: pod.Volumes, ImagePullSecrets: pod.ImagePullSecrets,
		ServiceAccount: pod.ServiceAccount, Tolerations: pod.Tolerations,
	}
	if spec.MaxRetries != nil {
		task.MaxRetries = new(int(spec.GetMaxRetries()))
	}
	return writeDocument(w, jobDocument{
		APIVersion: cloudRunAPIVersion, Kind: "Job",
		Metadata: exportMetadata(&fairleadv1.Service{Service: job.GetName(), Labels: spec.GetLabels(), Annotations: annotations}),
		Spec: jobSpec{executionTemplate{
			Metadata: objectMeta{Labels: t.Metadata.Labels, Annotations: exportAnnotations(t)},
			Spec:     executionSpec{int(spec.GetTasks()), int(spec.GetParallelism()), taskTemplate{task}},
		}},
		Fairlead: taskExtensions{workloadSpec: exportWorkload(t, spec.GetDependsOn()), RunOnDeploy: spec.GetRunOnDeploy()},
	})
}

// DiffJob is like [Diff] for a job.
func DiffJob(base *fairleadv1.Job, req *fairleadv1.DeployJobRequest, showEnv bool) []Difference {
	differences := compare(req.GetJob(), sideOf(base.GetSpec(), JobFields), sideOf(req.GetSpec(), JobFields), showEnv)
	return append(differences, renewedSecrets(req.GetJob(), base.GetSpec().GetTemplate(), req.GetSpec().GetTemplate())...)
}

// JobFields is like [Fields] for a job.
func JobFields(spec *fairleadv1.JobSpec) [][2]string {
	if spec == nil {
		return nil
	}
	s := workloadpb.JobSpecFromProto(spec).WithDefaults()
	t := s.Template
	return slices.Concat(programFields(t), secretFields(t.Secrets), volumeFields(t.Volumes), [][2]string{
		{"tasks", strconv.Itoa(s.Tasks)},
		{"parallelism", textIfSet(spec.GetParallelism())}, // its default depends on the tasks
		{"max retries", strconv.Itoa(s.MaxRetries)},
		{"task timeout", s.TaskTimeout.String()},
		{"grace period", textIfSet(t.GracePeriod)},
		{"queue mode", string(s.QueueMode)},
		{"history limit", strconv.Itoa(s.HistoryLimit)},
		{"application", t.Application},
		{"depends on", strings.Join(s.DependsOn, " ")},
		{"run on deploy", textIfSet(s.RunOnDeploy)},
		{"schedule", s.Schedule.Cron},
		{"time zone", s.Schedule.TimeZone},
		{"overlap", string(s.Schedule.Overlap)},
		{"catch-up", string(s.Schedule.CatchUp)},
		{"suspended", textIfSet(s.Schedule.Suspended)},
	},
		sidecarFields(t),
		mapFields("label", spec.GetLabels()), mapFields("annotation", spec.GetAnnotations()),
		mapFields("run label", t.Metadata.Labels), mapFields("run annotation", t.Metadata.Annotations),
	)
}
