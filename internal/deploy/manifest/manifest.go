// Package manifest parses YAML service manifests, converts them to deploy requests and compares
// them with deployed services. docs/reference/manifest.md describes the format.
package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Service is a service manifest. It uses the field names of Knative's Service v1; settings that
// Knative does not have are under "fairlead".
type Service struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name string `json:"name"`
	} `json:"metadata"`
	Spec struct {
		Template struct {
			Spec revisionSpec `json:"spec"`
		} `json:"template"`
		Traffic []trafficSpec `json:"traffic"`
	} `json:"spec"`
	Fairlead fairleadSpec `json:"fairlead"`
}

type revisionSpec struct {
	ContainerConcurrency int             `json:"containerConcurrency"`
	TimeoutSeconds       int             `json:"timeoutSeconds"`
	Containers           []containerSpec `json:"containers"`
}

type containerSpec struct {
	Command        []string  `json:"command"`
	Args           []string  `json:"args"`
	WorkingDir     string    `json:"workingDir"`
	Env            []envSpec `json:"env"`
	ReadinessProbe struct {
		HTTPGet struct {
			Path string `json:"path"`
		} `json:"httpGet"`
	} `json:"readinessProbe"`
}

type envSpec struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

type trafficSpec struct {
	RevisionName   string `json:"revisionName"`
	LatestRevision bool   `json:"latestRevision"`
	Percent        int    `json:"percent"`
	Tag            string `json:"tag"`
}

// fairleadSpec is what the field's standard has no word for.
type fairleadSpec struct {
	Instances    int      `json:"instances"` // zero leaves the number
	HostNames    []string `json:"hostNames"`
	User         string   `json:"user"`
	Drain        duration `json:"drain"`
	ReadyTimeout duration `json:"readyTimeout"`
	RequestGroup string   `json:"requestGroup"`
	Handover     string   `json:"handover"`
	Idempotent   bool     `json:"idempotent"`
}

// duration is text such as "30s".
type duration time.Duration

// UnmarshalJSON takes a string only: a bare number has no unit.
func (d *duration) UnmarshalJSON(b []byte) error {
	var text string
	if err := json.Unmarshal(b, &text); err != nil {
		return fmt.Errorf("a duration is text with a unit, e.g. 30s, not %s", b)
	}
	v, err := time.ParseDuration(text)
	if err != nil {
		return fmt.Errorf("%q is not a duration: say e.g. 30s", text)
	}
	*d = duration(v)
	return nil
}

// apiVersions that a document may name.
func apiVersions() []string { return []string{"fairlead.dev/v1", "serving.knative.dev/v1"} }

// Parse parses and validates one or more YAML documents. It fails if any of them is invalid.
func Parse(text []byte) ([]Service, error) {
	var out []Service
	names := map[string]bool{} // :: service name → read already
	for i, part := range parts(text) {
		d, empty, err := oneDocument(part)
		if empty {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", i+1, err)
		}
		if names[d.Metadata.Name] {
			return nil, errcode.New(errcode.Invalid, "say each service once", "document %d: service %s is described twice", i+1, d.Metadata.Name)
		}
		names[d.Metadata.Name] = true
		out = append(out, d)
	}
	if len(out) == 0 {
		return nil, errcode.New(errcode.Invalid, "", "there is no document to read")
	}
	return out, nil
}

// parts splits at the lines that separate documents.
func parts(text []byte) [][]byte {
	var out [][]byte
	var part []byte
	for line := range bytes.Lines(text) {
		trimmed := bytes.TrimRight(line, " \t\r\n")
		if bytes.Equal(trimmed, []byte("---")) || bytes.HasPrefix(line, []byte("--- #")) {
			out, part = append(out, part), nil
			continue
		}
		part = append(part, line...)
	}
	return append(out, part)
}

func oneDocument(text []byte) (d Service, empty bool, err error) {
	raw, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return d, false, errcode.New(errcode.Invalid, "", "it is not YAML that can be read: %w", err)
	}
	if bytes.Equal(bytes.TrimSpace(raw), []byte("null")) {
		return d, true, nil
	}
	var tree any
	if err := json.Unmarshal(raw, &tree); err != nil {
		return d, false, errcode.New(errcode.Invalid, "", "it is not YAML that can be read: %w", err)
	}
	if bad := unknownFields("", tree, reflect.TypeFor[Service]()); len(bad) > 0 {
		return d, false, errcode.New(errcode.Invalid, "docs/reference/manifest.md lists the fields that there are; remove what is not meant for Fairlead", "unknown field %s", strings.Join(bad, ", "))
	}
	if err := json.Unmarshal(raw, &d); err != nil {
		return d, false, mistyped(err)
	}
	return d, false, d.check()
}

func mistyped(err error) error {
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		hint := ""
		if wrong.Type.Kind() == reflect.String {
			hint = "put it into quotes"
		}
		what := "field " + wrong.Field
		if wrong.Field == "" {
			what = "a document"
		}
		return errcode.New(errcode.Invalid, hint, "%s takes the form of a %s, not of: %s", what, kindOf(wrong.Type), wrong.Value)
	}
	return errcode.New(errcode.Invalid, "", "%w", err)
}

func kindOf(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Slice:
		return "list"
	case reflect.Struct:
		return "block"
	case reflect.Int:
		return "number"
	}
	return t.Kind().String()
}

// unknownFields are the paths in tree that t has no field for, in order.
func unknownFields(path string, tree any, t reflect.Type) []string {
	var out []string
	switch v := tree.(type) {
	case []any:
		for i, x := range v {
			if t.Kind() == reflect.Slice {
				out = append(out, unknownFields(fmt.Sprintf("%s[%d]", path, i), x, t.Elem())...)
			}
		}
	case map[string]any:
		if t.Kind() != reflect.Struct {
			return nil // of another type altogether: said when it is decoded
		}
		fields := fieldsOf(t)
		for _, name := range slices.Sorted(maps.Keys(v)) {
			at := strings.TrimPrefix(path+"."+name, ".")
			field, known := fields[name]
			if !known {
				out = append(out, at)
				continue
			}
			out = append(out, unknownFields(at, v[name], field)...)
		}
	}
	return out
}

// fieldsOf :: name in a document → its type
func fieldsOf(t reflect.Type) map[string]reflect.Type {
	out := map[string]reflect.Type{}
	for f := range t.Fields() {
		out[f.Tag.Get("json")] = f.Type
	}
	return out
}

// check refuses what the words cannot mean; what the service may not be is
// refused by the rules of every deploy.
func (d Service) check() error {
	versions := apiVersions()
	if d.APIVersion != versions[0] && d.APIVersion != versions[1] {
		return errcode.New(errcode.Invalid, "say apiVersion: "+versions[0], "apiVersion %q is not known", d.APIVersion)
	}
	if d.Kind != "Service" {
		return errcode.New(errcode.Invalid, "say kind: Service", "kind %q is not known", d.Kind)
	}
	if err := naming.CheckServiceName(d.Metadata.Name); err != nil {
		return err
	}
	if n := len(d.Spec.Template.Spec.Containers); n != 1 {
		return errcode.New(errcode.Invalid, "describe one program in spec.template.spec.containers", "service %s has %d containers, and takes one", d.Metadata.Name, n)
	}
	if d.Fairlead.Instances < 0 {
		return errcode.New(errcode.Invalid, "leave it out to keep the number", "%d instances cannot be run", d.Fairlead.Instances)
	}
	for _, t := range d.Spec.Traffic {
		if t.LatestRevision == (t.RevisionName != "") {
			return errcode.New(errcode.Invalid, "", "each entry of spec.traffic takes either latestRevision: true or a revisionName")
		}
	}
	return nil
}
