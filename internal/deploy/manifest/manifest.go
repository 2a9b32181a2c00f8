// Package manifest parses YAML service manifests, converts them to deploy requests and compares
// them with deployed services. docs/reference/manifest.md describes the format.
package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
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

// fairleadSpec contains the settings that have no Knative equivalent.
type fairleadSpec struct {
	Instances    int      `json:"instances"` // zero keeps the current count
	HostNames    []string `json:"hostNames"`
	User         string   `json:"user"`
	Drain        duration `json:"drain"` // time to finish requests when stopping
	ReadyTimeout duration `json:"readyTimeout"`
	RequestGroup string   `json:"requestGroup"` // gateway queue that revisions share; optional
	Handover     string   `json:"handover"`     // "exclusive" stops the old revision first
	Idempotent   bool     `json:"idempotent"`   // requests of every HTTP method are safe to retry
}

// duration is a time.Duration encoded as a string such as "30s".
type duration time.Duration

// UnmarshalJSON rejects bare numbers, which have no unit.
func (d *duration) UnmarshalJSON(b []byte) error {
	var text string
	if err := json.Unmarshal(b, &text); err != nil {
		return fmt.Errorf("invalid duration %s: use a string with a unit, such as 30s", b)
	}
	v, err := time.ParseDuration(text)
	if err != nil {
		return fmt.Errorf("invalid duration %q: use a number with a unit, such as 30s", text)
	}
	*d = duration(v)
	return nil
}

// Parse parses and validates one or more YAML documents. It fails if any of them is invalid.
func Parse(text []byte) ([]Service, error) {
	var out []Service
	names := map[string]bool{}
	for i, part := range splitYAML(text) {
		d, empty, err := parseManifest(part)
		if empty {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("manifest %d: %w", i+1, err)
		}
		if names[d.Metadata.Name] {
			return nil, errcode.New(errcode.Invalid, "define each service only once", "manifest %d: duplicate service %s", i+1, d.Metadata.Name)
		}
		names[d.Metadata.Name] = true
		out = append(out, d)
	}
	if len(out) == 0 {
		return nil, errcode.New(errcode.Invalid, "", "the input contains no manifests")
	}
	return out, nil
}

// splitYAML splits a YAML stream at its "---" separators.
func splitYAML(text []byte) [][]byte {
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

func parseManifest(text []byte) (d Service, empty bool, err error) {
	raw, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return d, false, errcode.New(errcode.Invalid, "", "invalid YAML: %w", err)
	}
	if bytes.Equal(bytes.TrimSpace(raw), []byte("null")) {
		return d, true, nil
	}
	var tree any
	if err := json.Unmarshal(raw, &tree); err != nil {
		return d, false, errcode.New(errcode.Invalid, "", "invalid YAML: %w", err)
	}
	if bad := unknownFields("", tree, reflect.TypeFor[Service]()); len(bad) > 0 {
		return d, false, errcode.New(errcode.Invalid, "see docs/reference/manifest.md for the supported fields", `unknown field "%s"`, strings.Join(bad, `", "`))
	}
	if err := json.Unmarshal(raw, &d); err != nil {
		return d, false, explainDecodeError(err)
	}
	return d, false, d.validate()
}

func explainDecodeError(err error) error {
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		hint := ""
		if typeErr.Type.Kind() == reflect.String {
			hint = "put the value in quotes"
		}
		subject := "field " + typeErr.Field
		if typeErr.Field == "" {
			subject = "the manifest"
		}
		return errcode.New(errcode.Invalid, hint, "%s must be a %s, got %s", subject, yamlTypeName(typeErr.Type), typeErr.Value)
	}
	return errcode.New(errcode.Invalid, "", "%w", err)
}

func yamlTypeName(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Slice:
		return "list"
	case reflect.Struct:
		return "mapping"
	case reflect.Int:
		return "number"
	}
	return t.Kind().String()
}

// unknownFields returns the paths of the keys in tree, a decoded JSON value, that type t lacks.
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
			return nil // decoding reports the type mismatch
		}
		fields := fieldTypes(t)
		for _, name := range slices.Sorted(maps.Keys(v)) {
			fieldPath := strings.TrimPrefix(path+"."+name, ".")
			field, known := fields[name]
			if !known {
				out = append(out, fieldPath)
				continue
			}
			out = append(out, unknownFields(fieldPath, v[name], field)...)
		}
	}
	return out
}

// fieldTypes returns the types of t's fields, keyed by JSON name.
func fieldTypes(t reflect.Type) map[string]reflect.Type {
	out := map[string]reflect.Type{}
	for f := range t.Fields() {
		out[f.Tag.Get("json")] = f.Type
	}
	return out
}

// validate checks the manifest's structure. The settings are validated later, as for any deploy.
func (s Service) validate() error {
	if s.APIVersion != "fairlead.dev/v1" && s.APIVersion != "serving.knative.dev/v1" {
		return errcode.New(errcode.Invalid, "use apiVersion: fairlead.dev/v1", "unsupported apiVersion %q", s.APIVersion)
	}
	if s.Kind != "Service" {
		return errcode.New(errcode.Invalid, "use kind: Service", "unsupported kind %q", s.Kind)
	}
	if err := naming.CheckServiceName(s.Metadata.Name); err != nil {
		return err
	}
	if n := len(s.Spec.Template.Spec.Containers); n != 1 {
		return errcode.New(errcode.Invalid, "list exactly one entry in spec.template.spec.containers", "service %s has %d containers, expected 1", s.Metadata.Name, n)
	}
	if s.Fairlead.Instances < 0 {
		return errcode.New(errcode.Invalid, "set fairlead.instances to 1 or more, or omit it to keep the current count", "invalid instance count %d", s.Fairlead.Instances)
	}
	for _, t := range s.Spec.Traffic {
		if t.LatestRevision == (t.RevisionName != "") {
			return errcode.New(errcode.Invalid, "", "each spec.traffic entry must set exactly one of latestRevision: true and revisionName")
		}
	}
	return nil
}

// Command returns the program and its arguments.
func (s Service) Command() []string {
	c := s.Spec.Template.Spec.Containers[0]
	return slices.Concat(c.Command, c.Args)
}

// template builds the revision template. Omitted fields get their defaults, not the deployed values.
func (s Service) template(artifact string) (service.Template, error) {
	spec := s.Spec.Template.Spec
	c := spec.Containers[0]
	t := service.Template{
		Command: s.Command(), Dir: c.WorkingDir, Probes: service.Probes{Readiness: fleet.HTTPProbe(c.ReadinessProbe.HTTPGet.Path)}, User: s.Fairlead.User,
		Concurrency: spec.ContainerConcurrency, RequestTimeout: seconds(spec.TimeoutSeconds),
		Drain: time.Duration(s.Fairlead.Drain), ReadyTimeout: time.Duration(s.Fairlead.ReadyTimeout),
		Group: s.Fairlead.RequestGroup, Handover: s.Fairlead.Handover, Idempotent: s.Fairlead.Idempotent,
	}
	if artifact != "" {
		t.Command[0], t.Artifact = filepath.Base(t.Command[0]), artifact
	}
	for _, e := range c.Env {
		if _, dup := t.Env[e.Name]; dup {
			return t, errcode.New(errcode.Invalid, "", "duplicate environment variable %s in service %s", e.Name, s.Metadata.Name)
		}
		if t.Env == nil {
			t.Env = map[string]string{}
		}
		t.Env[e.Name] = e.Value
	}
	return t, t.Validate()
}

// Request returns the request that applies the manifest; the caller sets its ExpectedGeneration.
// artifact is the digest of the executable, or empty if the program is installed on the hosts.
// Traffic and the instance count are unchanged unless the manifest sets them.
func (s Service) Request(artifact string) (*fairleadv1.DeployRequest, error) {
	t, err := s.template(artifact)
	if err != nil {
		return nil, err
	}
	req := &fairleadv1.DeployRequest{
		Service: s.Metadata.Name, Template: servicepb.TemplateProto(t), Instances: wire.ClampInt32(s.Fairlead.Instances),
		HostNames: s.Fairlead.HostNames, SetTraffic: len(s.Spec.Traffic) > 0,
	}
	for _, t := range s.Spec.Traffic {
		req.Traffic = append(req.Traffic, &fairleadv1.TrafficTarget{
			Revision: t.RevisionName, Percent: wire.ClampInt32(t.Percent), Tag: t.Tag,
		})
	}
	return req, nil
}

// seconds converts n seconds to a Duration without overflow. Out-of-range values are rejected later.
func seconds(n int) time.Duration { return time.Duration(wire.ClampInt32(n)) * time.Second }
