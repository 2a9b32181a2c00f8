// Package compose translates Compose files to ordinary manifests. Every field of a file is translated,
// causes a warning, is harmless, or is refused by name. docs/reference/import.md lists them.
package compose

import (
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"
	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// File is the name and content of a Compose file.
type File struct {
	Name string
	Text []byte
}

// Options holds what `docker compose` takes from its flags and environment. All are optional.
type Options struct {
	Application string
	Profiles    []string
	EnvFiles    []string // for interpolation, in place of .env
	Environ     []string // as from os.Environ
	Preview     string   // the name of a branch or pull request, of which to make a preview
}

// defaultNames lists the names of a project's main file, in Compose's order of preference.
var defaultNames = []string{"compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"}

// topLevel returns the fields of the first document in text, or nil if it is not a mapping.
func topLevel(text []byte) (fields map[string]yaml.Node) {
	if documents, _ := userfile.YAML("", text); len(documents) > 0 { // whoever parses the whole file reports the error
		_ = documents[0].Decode(&fields)
	}
	return fields
}

// IsCompose reports whether text is a Compose file, as opposed to a manifest.
func IsCompose(text []byte) bool {
	fields := topLevel(text)
	return fields["apiVersion"].Kind == 0 && (fields["services"].Kind != 0 || fields["include"].Kind != 0)
}

func firstFile(dir string, names ...string) string {
	for _, name := range names {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil && !info.IsDir() {
			return filepath.Join(dir, name)
		}
	}
	return ""
}

// ApplicationIn returns the name of the application that the Compose file in dir describes, or "" if
// there is no such file. It does not load the project, so it works even if the file has errors.
func ApplicationIn(dir string, environ []string) (string, error) {
	main := firstFile(dir, defaultNames...)
	if main == "" {
		return "", nil
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	text, _ := os.ReadFile(main) // the directory then gives the name
	files := []File{{main, text}}
	var name string
	collectWarnings(func() {
		var env types.Mapping
		if env, err = (Options{Environ: environ}).environment(dir); err == nil {
			name, err = projectName(dir, files, env)
		}
	})
	return dnsLabel(name), err
}

// environment returns the variables for interpolation.
func (o Options) environment(dir string) (types.Mapping, error) {
	env, files := shellVariables(o.Environ), o.EnvFiles
	if name := firstFile(dir, ".env"); len(files) == 0 && name != "" {
		files = []string{name}
	}
	values, err := readDotenvFiles(files, env)
	return env.Merge(values), err
}

func projectName(dir string, files []File, env types.Mapping) (string, error) {
	if name := env[consts.ComposeProjectName]; name != "" {
		return loader.NormalizeProjectName(name), nil
	}
	var name string
	for _, f := range files {
		name = cmp.Or(topLevel(f.Text)["name"].Value, name)
	}
	name, err := template.Substitute(name, env.Resolve)
	return loader.NormalizeProjectName(cmp.Or(name, filepath.Base(dir))), err
}

// load merges the files into t.project.
func (t *translator) load(ctx context.Context, files []File, o Options) error {
	dir, err := filepath.Abs(filepath.Dir(files[0].Name))
	if err != nil {
		return err
	}
	env, err := o.environment(dir)
	if err != nil {
		return err
	}
	name := o.Application
	if name == "" {
		if name, err = projectName(dir, files, env); err != nil {
			return err
		}
	}
	details := types.ConfigDetails{WorkingDir: dir, Environment: env}
	for _, f := range files {
		if len(f.Text) > 0 {
			details.ConfigFiles = append(details.ConfigFiles,
				types.ConfigFile{Filename: absolute(f.Name), Content: f.Text})
		}
	}
	interpolated := types.Mapping{}
	configure := func(l *loader.Options) {
		l.SetProjectName(name, true)
		l.SkipResolveEnvironment, l.SkipResolveLabels = true, true // see readServiceFiles
		if l.Profiles = o.Profiles; len(l.Profiles) == 0 {
			l.Profiles = strings.Fields(strings.ReplaceAll(env[consts.ComposeProfiles], ",", " "))
		}
		// Included files have their own variables, but share this function.
		l.Interpolate.Substitute = func(text string, lookup template.Mapping) (string, error) {
			return t.size.substitute(text, func(name string) (string, bool) {
				value, ok := lookup(name)
				interpolated[name] = value
				return value, ok
			})
		}
	}
	model, err := loader.LoadModelWithContext(ctx, details, configure)
	if err != nil {
		return err
	}
	t.interpolated, t.credentials = interpolated, credentialsAmong(interpolated)
	dependencies, err := detachDependencies(model)
	if err != nil {
		return err
	}
	if t.project, err = loader.ModelToProject(model, loader.ToOptions(&details, []func(*loader.Options){configure}), details); err != nil {
		return err
	}
	return attachDependencies(t.project, dependencies)
}

func absolute(name string) string {
	abs, _ := filepath.Abs(name) // load has checked that there is a working directory
	return abs
}

// logMutex guards the global logger, which is the only way in which compose-go reports warnings.
var logMutex sync.Mutex

// collectWarnings calls f, and returns the warnings that compose-go logged meanwhile.
func collectWarnings(f func()) []string {
	logMutex.Lock()
	defer logMutex.Unlock()
	var messages messageList
	log := logrus.StandardLogger()
	defer log.SetOutput(log.Out)
	defer log.SetFormatter(log.Formatter)
	log.SetOutput(io.Discard)
	log.SetFormatter(&messages)
	f()
	slices.Sort(messages)
	return slices.Compact(messages)
}

type messageList []string

func (l *messageList) Format(e *logrus.Entry) ([]byte, error) {
	if !strings.Contains(e.Message, "`version` is obsolete") {
		*l = append(*l, e.Message)
	}
	return nil, nil
}

// dnsLabel returns name in lower case, with one hyphen in place of any other characters than letters and digits.
func dnsLabel(name string) string { return strings.Join(words(name), "-") }

func words(name string) []string {
	return strings.FieldsFunc(strings.ToLower(name), func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') })
}

func hasWord(list, word string) bool { return slices.Contains(strings.Fields(list), word) }
