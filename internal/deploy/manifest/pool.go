package manifest

import (
	"cmp"
	"io"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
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
	Source       string        `yaml:"source" doc:"A directory to upload, relative to the manifest, or the digest of an uploaded one."`
	Artifact     string        `yaml:"artifact" doc:"The digest of an uploaded executable. A command with a slash replaces it."`
	User         string        `yaml:"user" doc:"The user that runs the instances."`
	MaxProcesses int           `yaml:"maxProcesses" doc:"The limit on processes and threads per instance."`
	ReadyTimeout time.Duration `yaml:"readyTimeout" doc:"Time for a new revision to become ready. Default: 60s."`
	Handover     string        `yaml:"handover" enum:"exclusive" doc:"Stops the old revision before the new one starts."`
}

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
	f.checkName(r, doc.Metadata.Name)
	for i, split := range doc.Spec.Splits {
		if i > 0 || split.RevisionName != "" || split.Percent != 100 {
			r.add(Unsupported, elementPath("spec.instanceSplits", i),
				"a pool runs only its latest revision; to return to an earlier one, use `fairlead pool rollback`")
		}
	}
	annotations := poolAnnotations{r, doc.Metadata.Annotations, doc.Spec.Template.Metadata.Annotations}
	queue, queuePath := annotations.take(poolQueueKey)
	count, scaling := annotations.scaling()
	dropPortSettings(r, &doc)
	ext := doc.Fairlead
	s := convert(r, serviceDocument{
		APIVersion: nativeAPIVersion, Metadata: doc.Metadata, Spec: serviceSpec{Template: doc.Spec.Template},
		Fairlead: fairleadSpec{
			Source: ext.Source, Artifact: ext.Artifact, User: ext.User, MaxProcesses: ext.MaxProcesses,
			ReadyTimeout: ext.ReadyTimeout, Handover: ext.Handover,
		},
	})
	s.template.Kind, s.template.Queue, s.template.Container.Port = service.PoolWorkload, queue, 0
	s.Instances, s.zeroInstances, s.Autoscaling = max(count, 0), count == 0, scaling
	part := service.Template{Kind: service.PoolWorkload, Queue: queue, Container: service.Container{Image: "image"}}
	if r.check(queuePath, part.Validate()); !r.failed() {
		d := service.Desired{Service: s.Name, Template: part, Instances: 1, Autoscaling: scaling, ClusterLocal: s.ClusterLocal}
		r.check("metadata.annotations", d.Validate())
	}
	f.Services = append(f.Services, s)
}

// poolAnnotations reads settings from the annotations of a pool and of its template.
type poolAnnotations struct {
	*report
	outer, inner map[string]string
}

// take removes an annotation, which may have several names, and returns its value and path.
func (a poolAnnotations) take(keys ...string) (value, path string) {
	for i, m := range []map[string]string{a.outer, a.inner} {
		for _, key := range keys {
			v, ok := m[key]
			if !ok {
				continue
			}
			delete(m, key)
			at := elementPath([]string{"metadata", "spec.template.metadata"}[i]+".annotations", key)
			if path != "" && v != value {
				a.add(Invalid, at, "contradicts %s", path)
			}
			value, path = v, at
		}
	}
	return value, path
}

// number is like take for a whole number. It returns -1 if the annotation is absent or invalid.
func (a poolAnnotations) number(keys ...string) int {
	text, path := a.take(keys...)
	if path == "" {
		return -1
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		a.add(Invalid, path, "must be a whole number")
		return -1
	}
	return int(n)
}

// scaling returns the fixed instance count, or -1 if there is none, and the autoscaling settings.
func (a poolAnnotations) scaling() (count int, s service.Autoscaling) {
	mode, modePath := a.take(poolModeKey)
	count = a.number(poolCountKey)
	least := a.number(poolMinKey, autoscaling+"min-scale", autoscaling+"minScale")
	most := a.number(poolMaxKey, autoscaling+"max-scale", autoscaling+"maxScale")
	backlog := a.number(poolBacklogKey)
	if text, path := a.take(poolIdleKey); path != "" {
		var err error
		if s.IdleTimeout, err = time.ParseDuration(text); err != nil {
			a.add(Invalid, path, "must be %s", describeType(durationType))
		}
	}
	hasRange := max(least, most, backlog) >= 0 || s.Enabled()
	switch mode = strings.ToLower(mode); {
	case mode != "" && mode != "manual" && mode != "automatic":
		a.add(Invalid, modePath, "must be manual or automatic")
	case count > service.MaxInstances:
		a.add(Invalid, elementPath("metadata.annotations", poolCountKey), "must be at most %d", service.MaxInstances)
	case mode == "" && hasRange && count >= 0:
		a.check("metadata.annotations", service.ErrCountAndAutoscaling)
	case mode == "automatic" || mode == "" && hasRange:
		s.Min, s.TargetBacklog = max(least, 0), max(backlog, 0)
		s.Max = cmp.Or(max(most, 0), max(service.DefaultMaxInstances, s.Min))
		return -1, s
	case hasRange:
		a.add(NoEffect, modePath, "is manual, so the autoscaling annotations have no effect")
	}
	return count, service.Autoscaling{}
}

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
			if isReserved(key) {
				r.add(UnknownField, elementPath(path, key), "unknown key; a pool's annotations may have %s, %s and %s",
					poolQueueKey, poolBacklogKey, poolIdleKey)
				return true
			}
			generated := slices.Contains([]string{serving + "creator", serving + "lastModifier"}, key)
			return !generated && drop(elementPath(path, key), serviceKey.MatchString(key))
		})
	}
	drop(podPath+".containerConcurrency", pod.Concurrency != nil)
	drop(podPath+".timeoutSeconds", pod.Timeout != 0)
	drop(podPath+".responseStartTimeoutSeconds", pod.ResponseStartTimeout != 0)
	pod.Concurrency, pod.Timeout, pod.ResponseStartTimeout = nil, 0, 0
	for i := range pod.Containers {
		c, at := &pod.Containers[i], elementPath(podPath+".containers", i)
		drop(at+".ports", len(c.Ports) > 0)
		c.Ports = nil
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
func exportPool(w io.Writer, s *fairleadv1.Service, t service.Template) error {
	settings := map[string]string{poolModeKey: "manual", poolCountKey: strconv.Itoa(int(s.GetInstances()))}
	if a := servicepb.AutoscalingFromProto(s.GetAutoscaling()); a.Enabled() {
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
			Metadata: objectMeta{Name: t.Metadata.Name, Labels: t.Metadata.Labels, Annotations: t.Metadata.Annotations},
			Spec:     exportRevision(t),
		}},
		Fairlead: poolExtensions{t.Source, t.Artifact, t.User, int(t.Resources.MaxProcesses), t.ReadyTimeout, t.Handover},
	})
}
