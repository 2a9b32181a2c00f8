package compose

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// object is a mapping in a manifest.
type object map[string]any

// set adds a field unless its value is empty, and returns o.
func (o object) set(key string, value any) object {
	if !isEmpty(reflect.ValueOf(value)) {
		o[key] = value
	}
	return o
}

// text is a value from the file, which may have any characters.
type text struct {
	value  string
	hiding *bool // nil unless the value is sensitive
}

func (t *translator) text(value string, sensitive bool) text {
	if sensitive {
		return text{value, &t.hiding}
	}
	return text{value: value}
}

func (x text) MarshalYAML() (any, error) {
	if x.hiding != nil && *x.hiding {
		return apikind.Hidden, nil
	}
	if strings.ContainsFunc(x.value, func(r rune) bool { return !unicode.IsPrint(r) }) {
		// Block styles do not preserve all white space.
		return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: x.value}, nil
	}
	return x.value, nil
}

// document is a manifest, with its fields in the usual order.
type document struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string `yaml:"kind"`
	Metadata   object `yaml:"metadata"`
	Spec       object `yaml:"spec,omitempty"`
	Fairlead   object `yaml:"fairlead,omitempty"`
	Data       object `yaml:"data,omitempty"`
	StringData object `yaml:"stringData,omitempty"`
}

func (t *translator) encode(documents ...document) []byte {
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	for _, d := range documents {
		if err := encoder.Encode(d); err != nil {
			t.add(manifest.Invalid, "", "cannot write the manifest of %s: %v", d.Metadata["name"], err)
		}
	}
	_ = encoder.Close() // writing to memory cannot fail
	return out.Bytes()
}

func (t *translator) render() *Application {
	app := &Application{Name: t.application, UnsetVariables: t.unset, extensions: map[string]extension{}, imageUses: map[string]imageUse{}}
	app.workers, app.RestartsWith, app.Preview = map[string]bool{}, map[string][]string{}, t.preview
	var workloads, secrets, hidden []document
	for _, w := range t.workloads {
		if w.mayBeWorker {
			app.workers[w.name] = t.hasDependent(w, "")
		}
		app.RestartsWith[w.name] = t.restartsWith(w)
		d := t.document(w)
		t.validate(w, d)
		app.extensions[w.name], app.imageUses[w.name], workloads = w.ext, t.imageUseOf(w), append(workloads, d)
	}
	for _, name := range slices.Sorted(maps.Keys(t.secrets)) {
		d := document{APIVersion: "v1", Kind: "Secret", Metadata: object{"name": name}, Data: object{}}
		h := document{APIVersion: "v1", Kind: "Secret", Metadata: d.Metadata, StringData: object{}}
		for key, value := range t.secrets[name] {
			d.Data[key], h.StringData[key] = base64.StdEncoding.EncodeToString(value), apikind.Hidden
		}
		secrets, hidden = append(secrets, d), append(hidden, h)
	}
	app.Manifests = t.encode(slices.Concat(workloads, secrets)...)
	t.hiding = true
	app.Printable = t.encode(slices.Concat(workloads, hidden)...)
	return app
}

// validate reports the problems of w's manifest under the Compose service, because the user has not seen the manifest.
func (t *translator) validate(w *draft, d document) {
	_, problems := manifest.ParseAll([][]byte{t.encode(d)}, func(int, *manifest.File) {})
	for _, p := range problems[0] {
		setting, _ := strings.CutPrefix(p.Path, "fairlead.")
		key, _, _ := strings.Cut(strings.ReplaceAll(setting, "[", "."), ".")
		if _, given := w.ext.Settings[key]; given && setting != p.Path {
			t.add(p.Reason, w.at("x-fairlead."+setting), "%s", p.Message)
		} else {
			field := p.Path[strings.LastIndex(p.Path, ".")+1:]
			t.add(p.Reason, w.at(""), "%s", strings.TrimPrefix(field+": "+p.Message, ": "))
		}
	}
}

// document returns the manifest of w.
func (t *translator) document(w *draft) document {
	container := object{}.set("workingDir", w.WorkingDir)
	pod := object{"containers": []object{container}}.set("nodeSelector", w.ext.NodeSelector)
	d := document{
		APIVersion: "fairlead.dev/v1", Metadata: object{"name": w.name}, Spec: object{"template": object{"spec": pod}},
		Fairlead: object{"application": t.application}.set("serviceAliases", t.aliases(w)).set("dependsOn", t.dependencies(w)),
	}
	t.addImage(w, container, d.Fairlead)
	t.addCommandAndVariables(w, container)
	t.addMounts(w, pod, container, d.Fairlead)
	t.addLimits(w, container, d.Fairlead)
	d.Fairlead.set("blockOutbound", t.blocksOutbound(w))
	if period := w.StopGracePeriod; period != nil {
		pod["terminationGracePeriodSeconds"] = max(time.Duration(*period), time.Millisecond).Seconds()
	}
	if !isEmpty(reflect.ValueOf(w.ext.PullSecret)) {
		pod["imagePullSecrets"] = []object{{"name": *w.ext.PullSecret}}
	}
	pod.set("timeoutSeconds", w.ext.Timeout).set("containerConcurrency", w.ext.Concurrency)
	hasCount := w.Scale != nil || w.Deploy != nil && w.Deploy.Replicas != nil // otherwise `fairlead scale` decides
	switch w.kind {
	case workload.JobWorkload:
		t.completeJob(w, &d, pod)
	case workload.PoolWorkload:
		if d.Kind = "WorkerPool"; hasCount {
			d.Metadata["annotations"] = object{"run.googleapis.com/manualInstanceCount": strconv.Itoa(w.GetScale())}
		}
	default:
		if t.completeService(w, &d, container); hasCount {
			d.Fairlead["instances"] = w.GetScale()
		}
	}
	if w.kind != workload.JobWorkload {
		t.addHealthCheck(w, container, d.Fairlead)
		t.checkRestarts(w)
		if w.ext.Schedule != "" {
			t.add(manifest.Invalid, w.at("x-fairlead.schedule"), "applies only to a job")
		}
	}
	for key, value := range w.ext.Settings {
		base, isObject := d.Fairlead[key].(object)
		if key == "application" {
			t.refuse(w.at("x-fairlead.application"), "", "use --app, or the file's name field")
		} else if fields, ok := value.(map[string]any); ok && isObject {
			maps.Copy(base, fields)
		} else {
			d.Fairlead[key] = value
		}
	}
	return d
}

func (t *translator) completeService(w *draft, d *document, container object) {
	if d.Kind = "Service"; w.port != 0 {
		container["ports"] = []object{{"containerPort": w.port}}
	}
	t.addAllPorts(w, d.Fairlead)
	if w.protocol != view.HTTP {
		d.Fairlead["protocol"] = string(w.protocol)
	}
	t.addAccess(w, d)
	if !w.public {
		d.Fairlead["mtls"] = true // otherwise anyone who can reach a host's port could bypass the policy
	}
}

// jobTimeout stands in for the lack of a limit in Compose.
const jobTimeout = 24 * time.Hour

func (t *translator) completeJob(w *draft, d *document, pod object) {
	d.Kind, d.Spec = "Job", object{"template": object{"spec": object{"taskCount": w.GetScale(), "template": object{"spec": pod}}}}
	if t.preview == nil {
		d.Metadata.set("annotations", object{}.set("fairlead.dev/schedule", w.ext.Schedule).set("fairlead.dev/time-zone", w.ext.TimeZone))
	}
	d.Fairlead.set("runOnDeploy", w.ext.Schedule == "" || t.hasDependent(w, types.ServiceConditionCompletedSuccessfully))
	pod["timeoutSeconds"] = *cmp.Or(w.ext.Timeout, new(int(jobTimeout.Seconds())))
	w.addRetries(pod)
}
