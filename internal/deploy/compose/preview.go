package compose

import (
	"bytes"
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file holds what differs when a project is translated as a preview. The control plane refuses whatever it misses.

const (
	previewsKey  = "previews"
	previewsPath = extensionKey + "." + previewsKey
	// previewVariable lets a file tell a preview from the live application.
	previewVariable = "FAIRLEAD_PREVIEW"
)

// Preview is what a file asks of one of its previews.
type Preview struct {
	Spec *pb.PreviewSpec
	// IdleTimeout is zero for the default.
	IdleTimeout time.Duration
	// HostNames has those of each workload, once they have been derived from the live ones.
	HostNames map[string][]string
}

// previewSettings holds the fields of x-fairlead.previews.
type previewSettings struct {
	TTL         string `yaml:"ttl"`
	IdleTimeout string `yaml:"idleTimeout"`
	Domain      string `yaml:"domain"`
	// Secrets lists the secrets, configs and variables that may have their live values.
	Secrets []string `yaml:"secrets"`
}

// previewLabel returns the label of o.Preview, which depends on the application's name. It is needed to load the project.
func previewLabel(files []File, o Options) string {
	dir := filepath.Dir(absolute(files[0].Name))
	var name string
	collectWarnings(func() { // loading repeats these, and reports the errors
		env, _ := o.environment(dir)
		name, _ = projectName(dir, files, env)
	})
	return preview.Label(cmp.Or(o.Application, dnsLabel(name)), o.Preview)
}

// readPreviewSettings checks the file's settings, even for the live application, and returns them.
func (t *translator) readPreviewSettings() *Preview {
	in := &t.previewSettings
	text, err := yaml.Marshal(fieldOf(t.project.Extensions[extensionKey], previewsKey))
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if cmp.Or(err, decoder.Decode(in)) != nil {
		t.add(manifest.Invalid, previewsPath, "takes only ttl, idleTimeout, domain and secrets, which is a list of names")
	}
	p := &Preview{
		Spec:        &pb.PreviewSpec{Domain: preview.Host(in.Domain)},
		HostNames:   map[string][]string{},
		IdleTimeout: t.previewDuration("idleTimeout", in.IdleTimeout, workload.MaxDuration),
	}
	if ttl := t.previewDuration("ttl", in.TTL, preview.MaxTTL); ttl != 0 {
		p.Spec.Ttl = durationpb.New(ttl)
	}
	if _, err := naming.NormalizeHostName("", "preview."+in.Domain); in.Domain != "" && err != nil {
		t.add(manifest.Invalid, previewsPath+".domain", "must be a domain, such as preview.example.com")
	}
	return p
}

// previewDuration returns zero if the field is not set.
func (t *translator) previewDuration(field, text string, limit time.Duration) time.Duration {
	if text == "" {
		return 0
	}
	d, err := userfile.Duration(text)
	if err != nil || d < time.Second || d > limit {
		t.add(manifest.Invalid, previewsPath+"."+field, "must be a duration from 1s to %s", manifest.FormatDuration(limit))
	}
	return d
}

// becomePreview makes the project the preview of its application that has the label.
func (t *translator) becomePreview(p *Preview, label string) {
	p.Spec.Application, p.Spec.Label = t.application, label
	t.preview, t.application = p, preview.Name(t.application, label)
}

// liveName returns the name that one of the preview's workloads has in the live application.
func (t *translator) liveName(w *draft) string {
	return t.preview.Spec.GetApplication() + "-" + dnsLabel(w.Name)
}

// adaptToPreview takes from the workloads what only the live ones may have, and makes their live names lead to them.
func (t *translator) adaptToPreview() {
	ownNames := map[string]string{} // by live name
	for _, w := range t.workloads {
		t.hosts[t.liveName(w)] = cmp.Or(t.hosts[t.liveName(w)], w)
		ownNames[t.liveName(w)] = w.name
	}
	for _, w := range t.workloads {
		renameCallers(fieldOf(w.ext.Settings["policy"], "allowedCallers"), ownNames)
		paths, _ := w.ext.Settings["paths"].([]any)
		for _, path := range paths {
			renameCallers(fieldOf(path, "callers"), ownNames)
			auth, _ := fieldOf(fieldOf(path, "protection"), "forwardAuth").(map[string]any)
			if live, _ := auth["service"].(string); ownNames[live] != "" {
				auth["service"] = ownNames[live]
			}
		}
		if w.ext.Schedule != "" {
			t.add(manifest.NoEffect, w.at("x-fairlead.schedule"), "has no effect in a preview; start the job with `fairlead job run %s`", w.name)
		}
	}
}

// renameCallers edits a list of callers. names has the new names of services.
func renameCallers(list any, names map[string]string) {
	callers, _ := list.([]any)
	for i, caller := range callers {
		text, _ := caller.(string)
		if name, isService := strings.CutPrefix(text, "service/"); isService && names[name] != "" {
			callers[i] = "service/" + names[name]
		}
	}
}

// shareObject lets a preview have the live value of a secret or config, if the file lists it. name is its secret.
func (t *translator) shareObject(at, key, name string, external bool) {
	spec, listed := t.preview.Spec, slices.Contains(t.previewSettings.Secrets, key)
	switch {
	case listed && external:
		spec.SharedSecrets = append(spec.SharedSecrets, name)
	case listed:
		spec.SharedValues = append(spec.SharedValues, name+"/value")
	case external:
		t.add(manifest.Invalid, at, "a preview gets no live secret; list %s in %s.secrets, or replace it in a second file", key, previewsPath)
	}
}

// shareVariables lets a preview have the live values of those variables in a secret that the file lists or contains.
func (t *translator) shareVariables(name string, values workload.SecretValues) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if t.isListed(key, string(values[key])) || t.isWrittenOut(string(values[key])) {
			t.preview.Spec.SharedValues = append(t.preview.Spec.SharedValues, name+"/"+key)
		}
	}
}

// isListed reports whether the file lists a container's variable, or all the credentials that were interpolated into its value.
func (t *translator) isListed(variable, value string) bool {
	rest := value
	for _, name := range t.previewSettings.Secrets {
		if name == variable {
			return true
		}
		rest = strings.ReplaceAll(rest, t.interpolated[name], "")
	}
	return rest != value && !t.hasCredential(rest)
}

// isWrittenOut reports whether a value stands in the file itself, where the preview's author can read it anyway.
func (t *translator) isWrittenOut(value string) bool {
	contains := func(f File) bool { return bytes.Contains(f.Text, []byte(value)) }
	return !t.hasCredential(value) && slices.ContainsFunc(t.files, contains)
}
