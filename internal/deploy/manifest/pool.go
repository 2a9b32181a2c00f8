package manifest

import (
	"cmp"
	"io"
	"maps"
	"reflect"
	"regexp"
	"strconv"
	"time"

	"go.yaml.in/yaml/v3"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// poolDocument is a Cloud Run WorkerPool.
type poolDocument struct {
	APIVersion string         `yaml:"apiVersion" required:"true" enum:"run.googleapis.com/v1 fairlead.dev/v1"`
	Kind       string         `yaml:"kind" required:"true" enum:"WorkerPool"`
	Metadata   objectMeta     `yaml:"metadata" required:"true" doc:"Annotations set the queue and the instance count."`
	Spec       poolSpec       `yaml:"spec" required:"true"`
	Fairlead   poolExtensions `yaml:"fairlead" doc:"Settings of the program that Cloud Run does not have."`
}

func (poolDocument) foreign() foreignFields { return foreignFields{descriptive: "status"} }

type poolSpec struct {
	Template revisionTemplate `yaml:"template" required:"true" doc:"Changing the template creates a revision."`
	Splits   []instanceSplit  `yaml:"instanceSplits" doc:"Must give all instances to the latest revision."`
}

type instanceSplit struct {
	RevisionName   string `yaml:"revisionName"`
	LatestRevision bool   `yaml:"latestRevision"`
	Percent        int    `yaml:"percent"`
}

type poolExtensions struct {
	workloadSpec
	Release      releaseSpec   `yaml:"release" doc:"A command that runs once with each new revision, before the revision gets instances."`
	SmokeTest    smokeTestSpec `yaml:"smokeTest" doc:"A command that runs in a ready instance of each new revision, and must succeed before the revision takes over."`
	ReadyTimeout time.Duration `yaml:"readyTimeout" doc:"Time for a new revision to become ready. Default: 60s."`
	Handover     string        `yaml:"handover" enum:"exclusive" doc:"Stops the old revision before the new one starts."`
}

func (poolExtensions) foreign() foreignFields { return foreignFields{unsupported: "rollout"} }

// The annotations that set a pool's queue and instance count. They are not stored.
const (
	poolQueueKey   = "fairlead.dev/queue"
	poolBacklogKey = "fairlead.dev/target-backlog"
	poolIdleKey    = "fairlead.dev/idle-timeout"
	poolCountKey   = cloudRun + "manualInstanceCount"
	poolModeKey    = cloudRun + "scalingMode"
	poolMinKey     = cloudRun + "minScale"
	poolMaxKey     = cloudRun + "maxScale"
)

func (f *File) addPool(r *report, n *yaml.Node) {
	var doc poolDocument
	if r.decode("", n, reflect.ValueOf(&doc).Elem()); r.failed() {
		return
	}
	r.checkName(doc.Metadata.Name)
	for i, split := range doc.Spec.Splits {
		if i > 0 || split.RevisionName != "" || split.Percent != 100 {
			r.add(Unsupported, elementPath("spec.instanceSplits", i),
				"a pool runs only its latest revision; to return to an earlier one, use `fairlead rollback`")
		}
	}
	annotations := poolAnnotations{r, doc.Metadata.Annotations, doc.Spec.Template.Metadata.Annotations}
	queue, queuePath := annotations.take(poolQueueKey)
	backlog := annotations.backlogSettings()
	dropPortSettings(r, &doc)
	ext := doc.Fairlead
	s := convert(r, serviceDocument{
		APIVersion: nativeAPIVersion, Metadata: doc.Metadata, Spec: serviceSpec{Template: doc.Spec.Template},
		Fairlead: fairleadSpec{
			workloadSpec: ext.workloadSpec,
			Release:      ext.Release, SmokeTest: ext.SmokeTest, ReadyTimeout: ext.ReadyTimeout, Handover: ext.Handover,
		},
	})
	s.template.Kind, s.template.Queue, s.template.Container.Port = workload.PoolWorkload, queue, 0
	s.applyBacklogSettings(r, backlog)
	part := workload.Template{Kind: workload.PoolWorkload, Queue: queue, Container: workload.Container{Image: "image"}}
	if r.check(queuePath, part.Validate()); !r.failed() {
		d := service.Desired{Service: s.Name, Template: part, Instances: 1, Autoscaling: s.Autoscaling, ClusterLocal: s.Visibility.Hides(false)}
		r.check("metadata.annotations", d.Validate())
	}
	f.Services = append(f.Services, s)
}

// poolAnnotations reads settings from the annotations of a pool and of its template.
type poolAnnotations struct {
	*report
	outer, inner map[string]string
}

// take removes an annotation, and returns its value and path. The template's takes precedence.
func (a poolAnnotations) take(key string) (value, path string) {
	if v, ok := a.outer[key]; ok {
		value, path = v, elementPath("metadata.annotations", key)
	}
	if v, ok := a.inner[key]; ok {
		value, path = v, elementPath("spec.template.metadata.annotations", key)
	}
	delete(a.outer, key)
	delete(a.inner, key)
	return value, path
}

// backlogSettings returns the autoscaling settings that only a pool has.
func (a poolAnnotations) backlogSettings() (s service.Autoscaling) {
	var err error
	if text, path := a.take(poolBacklogKey); path != "" {
		if s.TargetBacklog, err = strconv.Atoi(text); err != nil || s.TargetBacklog < 1 {
			a.add(Invalid, path, "must be a whole number of at least 1")
		}
	}
	if text, path := a.take(poolIdleKey); path != "" {
		if s.IdleTimeout, err = userfile.Duration(text); err != nil {
			a.add(Invalid, path, "must be %s", describeType(durationType))
		}
	}
	return s
}

// applyBacklogSettings adds the result of backlogSettings to s. It turns autoscaling on, unless the
// count is fixed.
func (s *Service) applyBacklogSettings(r *report, extra service.Autoscaling) {
	switch a := &s.Autoscaling; {
	case !extra.Enabled():
	case s.Instances > 0 || s.zeroInstances:
		r.add(NoEffect, "metadata.annotations", "%s and %s have no effect: the instance count is fixed", poolBacklogKey, poolIdleKey)
	default:
		a.Max, a.TargetBacklog = cmp.Or(a.Max, service.DefaultMaxInstances), extra.TargetBacklog
		a.IdleTimeout = cmp.Or(extra.IdleTimeout, a.IdleTimeout)
	}
}

// portKey matches the labels and annotations that concern requests.
var portKey = regexp.MustCompile(`^networking\.knative\.dev/|^autoscaling\.knative\.dev/(class|metric|target)` +
	`|^serving\.knative\.dev/visibility$|^run\.googleapis\.com/(ingress|default-url-disabled)$`)

// dropPortSettings reports and removes the settings that need a port.
func dropPortSettings(r *report, doc *poolDocument) {
	drop := func(path string, set bool) bool {
		if set {
			r.add(NoEffect, path, "has no effect: a pool has no port")
		}
		return set
	}
	outer, inner, pod := doc.Metadata, doc.Spec.Template.Metadata, &doc.Spec.Template.Spec
	for path, keys := range map[string]map[string]string{
		"metadata.labels": outer.Labels, "metadata.annotations": outer.Annotations,
		"spec.template.metadata.labels": inner.Labels, "spec.template.metadata.annotations": inner.Annotations,
	} {
		maps.DeleteFunc(keys, func(key, _ string) bool {
			if isUnknownReserved(key) {
				r.add(UnknownField, elementPath(path, key), "unknown key; a pool's annotations may have %s, %s and %s",
					poolQueueKey, poolBacklogKey, poolIdleKey)
				return true
			}
			return drop(elementPath(path, key), portKey.MatchString(key))
		})
	}
	drop(podPath+".containerConcurrency", pod.Concurrency != nil)
	drop(podPath+".timeoutSeconds", pod.Timeout != 0)
	drop(podPath+".responseStartTimeoutSeconds", pod.ResponseStartTimeout != 0)
	pod.Concurrency, pod.Timeout, pod.ResponseStartTimeout = nil, 0, 0
	for i := range pod.Containers {
		c, at := &pod.Containers[i], elementPath(podPath+".containers", i)
		drop(at+".ports", len(c.Ports) > 0)
		if c.Ports = nil; i > 0 {
			continue // a sidecar's probes have their own port
		}
		for name, p := range map[string]**probe{
			"startupProbe": &c.StartupProbe, "readinessProbe": &c.ReadinessProbe, "livenessProbe": &c.LivenessProbe,
		} {
			if drop(at+"."+name, *p != nil && (*p).Exec == nil) {
				*p = nil
			}
		}
	}
}

// exportPool is [Export] for a pool.
func exportPool(w io.Writer, s *fairleadv1.Service, t workload.Template) error {
	settings := map[string]string{poolModeKey: "manual", poolCountKey: strconv.Itoa(int(s.GetInstances()))}
	if a := workloadpb.AutoscalingFromProto(s.GetAutoscaling()); a.Enabled() {
		settings = map[string]string{
			poolModeKey: "automatic", poolMinKey: strconv.Itoa(a.Min), poolMaxKey: strconv.Itoa(a.Max),
			poolBacklogKey: textIfSet(a.TargetBacklog), poolIdleKey: textIfSet(a.IdleTimeout),
		}
	}
	settings[poolQueueKey] = t.Queue
	maps.DeleteFunc(settings, func(_, value string) bool { return value == "" })
	maps.Copy(settings, s.GetAnnotations())
	return writeDocument(w, poolDocument{
		APIVersion: cloudRunAPIVersion, Kind: "WorkerPool",
		Metadata: exportMetadata(&fairleadv1.Service{Service: s.GetService(), Labels: s.GetLabels(), Annotations: settings}),
		Spec: poolSpec{Template: revisionTemplate{
			Metadata: objectMeta{Name: t.Metadata.Name, Labels: t.Metadata.Labels, Annotations: exportAnnotations(t)},
			Spec:     exportRevision(t),
		}},
		Fairlead: poolExtensions{
			workloadSpec: exportWorkload(t, s.GetDependsOn()),
			Release:      releaseSpec{t.ReleaseCommand, t.ReleaseTimeout}, ReadyTimeout: t.ReadyTimeout, Handover: t.Handover,
			SmokeTest: smokeTestSpec{t.SmokeTest, t.SmokeTestTimeout},
		},
	})
}
