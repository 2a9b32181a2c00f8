package compose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Application is the translation of a Compose project.
type Application struct {
	Name string
	// Manifests is a stream of YAML documents. Its paths are relative to the first file's directory.
	Manifests []byte
	// Printable is like Manifests, but hides credentials and the values of secrets.
	Printable []byte
	// UnsetVariables are those that the files use without a default, and that were taken to be empty.
	UnsetVariables []string
	// RestartsWith lists, by workload, the dependencies whose change must restart it.
	RestartsWith map[string][]string
	// Preview is nil for the live application.
	Preview *Preview

	extensions map[string]extension // by workload
	imageUses  map[string]imageUse  // by workload
	workers    map[string]bool      // the services that may be workers; true for those that another depends on
}

// extension holds the fields of a service's x-fairlead.
type extension struct {
	Kind         string            `yaml:"kind"`
	Port         int               `yaml:"port"`
	Public       *bool             `yaml:"public"`
	Schedule     string            `yaml:"schedule"`
	TimeZone     string            `yaml:"timeZone"`
	PullSecret   *string           `yaml:"pullSecret"`
	NodeSelector map[string]string `yaml:"nodeSelector"`
	Timeout      *int              `yaml:"timeoutSeconds"`
	Concurrency  *int              `yaml:"containerConcurrency"`
	// IgnoreImageVolumes lists the image's VOLUME paths that get no volume.
	IgnoreImageVolumes []string `yaml:"ignoreImageVolumes"`
	// Settings has the remaining fields, which go under the manifest's "fairlead".
	Settings object `yaml:",inline"`
}

// draft is a Compose service, and what the translator has decided about it.
type draft struct {
	types.ServiceConfig
	name     string // APP-NAME
	ext      extension
	kind     workload.WorkloadKind
	server   knownServer // zero unless it runs a well-known one
	mounts   []mount
	networks []string // see [translator.networksOf]

	calls, incoming []call // from it and to it

	port     int // zero selects the one that the image exposes
	protocol view.Protocol
	public   bool
	// defaultPort, if set, applies when neither the file nor the image has a port.
	defaultPort int
	// mayBeWorker is set for a service of which nothing shows that it listens.
	mayBeWorker bool
	// mayListenAnywhere is set for a private web server that nothing is seen to call, and whose port is unknown.
	mayListenAnywhere bool
}

// at returns the path of one of the service's fields.
func (w *draft) at(field string) string {
	return strings.TrimSuffix("services."+w.Name+"."+field, ".")
}

// translator holds the state of one translation.
type translator struct {
	project     *types.Project
	root        string             // see [projectRoot]
	followed    map[[2]string]bool // see [translator.follow]
	mainFile    string
	documents   []sourceDocument // of all files, with those that take precedence last
	size        projectSize
	gaveUp      bool // see [translator.givesUp]
	application string
	credentials []string                         // the values of the interpolated variables that look like credentials
	workloads   []*draft                         // ordered by name
	byName      map[string]*draft                // by their names in the file
	hosts       map[string]*draft                // see [sharedHosts]
	awaited     map[string][]string              // see [conditionsByDependency]
	builds      map[string]*types.BuildConfig    // see [buildsByImage]
	secrets     map[string]workload.SecretValues // by name
	owners      map[[2]string]string             // what in the file has each kind and name
	problems    []manifest.Problem
	reported    map[manifest.Problem]bool
	hasErrors   bool
	unset       []string // see [Application.UnsetVariables]
	hiding      bool     // makes each sensitive text print as hidden

	files           []File
	interpolated    types.Mapping // the variables that the files use
	previewSettings previewSettings
	preview         *Preview // nil for the live application
}

// Translate loads a project from files, of which later ones override earlier ones. It returns all
// problems, with the paths of Compose's fields. If any is an error, the Application is nil.
func Translate(ctx context.Context, files []File, o Options) (*Application, []manifest.Problem) {
	t := &translator{
		size: projectSize{services: map[string]bool{}}, byName: map[string]*draft{}, reported: map[manifest.Problem]bool{},
		secrets: map[string]workload.SecretValues{}, owners: map[[2]string]string{}, mainFile: files[0].Name, files: files,
	}
	if o.Application != "" && naming.CheckServiceName(o.Application) != nil {
		t.add(manifest.Invalid, "", "invalid application name %q; use lower-case letters, digits and hyphens", o.Application)
		return nil, t.problems
	}
	var label string
	if o.Preview != "" {
		label = previewLabel(files, o)
		o.Environ = append(slices.Clip(o.Environ), previewVariable+"="+label)
	}
	var err error
	for _, message := range collectWarnings(func() {
		if t.checkLoadedFiles(files, o); t.hasErrors {
			return
		}
		if err = t.load(ctx, files, o); err == nil {
			err = t.readServiceFiles()
		}
	}) {
		t.add(manifest.Differs, "", "%s", message)
		var name string
		if _, err := fmt.Sscanf(message, "The %q variable is not set", &name); err == nil {
			t.unset = append(t.unset, name)
		}
	}
	if err != nil {
		t.addLoadError(err)
	}
	if t.hasErrors {
		return nil, t.problems
	}
	t.application = cmp.Or(o.Application, dnsLabel(t.project.Name))
	if p := t.readPreviewSettings(); label != "" {
		t.becomePreview(p, label)
	}
	t.awaited, t.builds = conditionsByDependency(t.project.Services), buildsByImage(t.project)
	t.addWorkloads()
	t.hosts = sharedHosts(t.workloads)
	if t.preview != nil {
		t.adaptToPreview()
	}
	for _, w := range t.workloads {
		t.checkFields(w)
		t.findMounts(w)
		t.findCalls(w)
		t.checkTLSProxy(w)
		if err := t.size.addBytes(w.mountedBytes()); err != nil {
			t.add(manifest.Invalid, w.at(""), "%v", err)
			return nil, t.problems
		}
	}
	t.nameVolumes()
	for _, w := range t.workloads {
		t.choosePort(w)
	}
	app := t.render()
	slices.SortStableFunc(t.problems, func(a, b manifest.Problem) int { return cmp.Compare(a.Path, b.Path) })
	if t.hasErrors {
		app = nil
	}
	return app, t.problems
}

// add reports a problem with the field at path. An error gets that field's line.
func (t *translator) add(reason manifest.Reason, path, format string, args ...any) {
	var at place
	if (manifest.Problem{Reason: reason}).IsError() {
		at = locate(t.documents, path)
	}
	t.addAt(at, reason, path, format, args...)
}

func (t *translator) addAt(at place, reason manifest.Reason, path, format string, args ...any) {
	p := manifest.Problem{Path: path, Reason: reason, Message: fmt.Sprintf(format, args...)}
	if at.file == t.mainFile { // which is the file that a problem is printed with
		p.Line = at.line
	} else if at.line > 0 {
		p.Message = fmt.Sprintf("%s:%d: %s", at.file, at.line, p.Message)
	}
	if !t.reported[p] {
		t.reported[p], t.problems = true, append(t.problems, p)
		t.hasErrors = t.hasErrors || p.IsError()
	}
}

// claim returns the name in the cluster of something that the file calls short, and refuses a second owner
// of that name.
func (t *translator) claim(kind, short, owner, path string) string {
	name := t.application + "-" + dnsLabel(short)
	if first := t.owners[[2]string{kind, name}]; first != "" && first != owner {
		t.add(manifest.Invalid, path, "%s and %s would both become the %s %s; rename one", first, owner, kind, name)
	} else {
		t.owners[[2]string{kind, name}] = owner
	}
	return name
}

// find returns the workload of a Compose service, or nil if it is not deployed.
func (t *translator) find(name string) *draft {
	return t.byName[name]
}

func (t *translator) addWorkloads() {
	for name := range t.project.Jobs {
		t.add(manifest.Unsupported, "jobs."+name, "is not supported; declare a service with x-fairlead.schedule or x-fairlead.kind")
	}
	for _, name := range t.project.ServiceNames() {
		w := &draft{ServiceConfig: t.project.Services[name]}
		text, err := yaml.Marshal(w.Extensions["x-fairlead"])
		if err = cmp.Or(err, yaml.Unmarshal(text, &w.ext)); err != nil {
			t.add(manifest.Invalid, w.at("x-fairlead"), "%s", strings.Join(strings.Fields(err.Error()), " "))
		}
		switch {
		case w.GetScale() == 0 && (t.isOneShot(w) || t.isOnlyBase(w)): // a service or pool is deployed, but stopped
			t.add(manifest.NoEffect, w.at(""), "is skipped, because it has 0 replicas")
			continue
		case t.isOnlyBase(w):
			t.add(manifest.NoEffect, w.at(""), "is skipped, because it appears to be only a base for other services; "+
				"to run it, set x-fairlead.kind")
			continue
		case !slices.Contains([]string{"", "service", "pool", "job"}, w.ext.Kind):
			t.add(manifest.Invalid, w.at("x-fairlead.kind"), "must be service, pool or job")
		case t.isOneShot(w):
			w.kind = workload.JobWorkload
		case !clientCommand().MatchString(strings.Join(w.commandLine(), " ")) || t.hasDependent(w, ""):
			w.server = findServer(w.Image)
		}
		w.networks = t.networksOf(w)
		w.name = t.claim("workload", name, w.at(""), w.at(""))
		t.workloads, t.byName[name] = append(t.workloads, w), w
	}
	if len(t.workloads) == 0 {
		t.add(manifest.Invalid, "services", "has nothing to deploy; select a profile with --profile")
	}
}

func (w *draft) commandLine() []string { return slices.Concat(w.Entrypoint, w.Command) }

// mayExit reports whether nothing in the file says that w keeps running.
func (w *draft) mayExit() bool {
	return w.ext.Kind == "" && len(w.Ports)+len(w.Expose) == 0 && w.ext.Port == 0 &&
		w.Restart != types.RestartPolicyAlways && w.Restart != types.RestartPolicyUnlessStopped
}

// isOnlyBase recognizes a service that exists for others to copy. In Compose, its container exits unnoticed.
func (t *translator) isOnlyBase(w *draft) bool {
	copied := func(s types.ServiceConfig) bool { return s.Name != w.Name && s.Image == w.Image }
	return w.mayExit() && slices.Contains(words(w.Name), "base") && len(w.commandLine()) == 0 && w.Build == nil &&
		!t.hasDependent(w, "") && slices.ContainsFunc(slices.Collect(maps.Values(t.project.Services)), copied)
}

// oneShotWords are the words in the names of services that prepare something and exit.
const oneShotWords = "bootstrap collectstatic createbucket createbuckets init initdb migrate migration migrations migrator seed setup"

func (t *translator) isOneShot(w *draft) bool {
	if w.ext.Kind != "" {
		return w.ext.Kind == "job"
	}
	named := slices.ContainsFunc(words(w.Name), func(word string) bool { return hasWord(oneShotWords, word) })
	return w.ext.Schedule != "" || t.hasDependent(w, types.ServiceConditionCompletedSuccessfully) ||
		w.Deploy != nil && w.Deploy.Mode == "replicated-job" ||
		named && w.mayExit() && !t.hasDependent(w, types.ServiceConditionHealthy)
}
