package manifest

import (
	"errors"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

const minimalManifest = "apiVersion: fairlead.dev/v1\nkind: Service\nmetadata: {name: hello}\nspec: {template: {spec: {containers: [{command: [python3]}]}}}\n"

func TestParse_RejectsInvalidManifests(t *testing.T) {
	for name, c := range map[string]struct{ text, wantErr string }{
		"unknown field":            {minimalManifest + "status: {}\n", `unknown field "status"`},
		"several unknown fields":   {strings.Replace(minimalManifest, "command: [python3]", "image: x, ports: [], command: [python3]", 1), `unknown field "spec.template.spec.containers[0].image", "spec.template.spec.containers[0].ports"`},
		"wrong case":               {strings.Replace(minimalManifest, "kind:", "Kind:", 1), `unknown field "Kind"`},
		"duplicate field":          {minimalManifest + "kind: Service\n", "already set in map"},
		"not YAML":                 {"a: [", "invalid YAML"},
		"not a mapping":            {"- a\n", "the manifest must be a mapping, got array"},
		"unsupported version":      {strings.Replace(minimalManifest, "fairlead.dev/v1", "v1", 1), `unsupported apiVersion "v1"`},
		"unsupported kind":         {strings.Replace(minimalManifest, "Service", "Pod", 1), `unsupported kind "Pod"`},
		"number for string":        {strings.Replace(minimalManifest, "[python3]", "[7]", 1), "must be a string, got number"},
		"string for number":        {minimalManifest + "fairlead: {instances: two}\n", "fairlead.instances must be a number, got string"},
		"duration without unit":    {minimalManifest + "fairlead: {drain: 30}\n", "use a string with a unit"},
		"invalid duration":         {minimalManifest + "fairlead: {drain: soon}\n", `invalid duration "soon"`},
		"no name":                  {strings.Replace(minimalManifest, "{name: hello}", "{}", 1), "name is required"},
		"two containers":           {strings.Replace(minimalManifest, "[{command: [python3]}]", "[{command: [a]}, {command: [b]}]", 1), "has 2 containers"},
		"no containers":            {strings.Replace(minimalManifest, "[{command: [python3]}]", "[]", 1), "has 0 containers"},
		"negative instances":       {minimalManifest + "fairlead: {instances: -1}\n", "invalid instance count -1"},
		"traffic without target":   {strings.Replace(minimalManifest, "spec: {", "spec: {traffic: [{percent: 100}], ", 1), "exactly one of latestRevision: true and revisionName"},
		"ambiguous traffic target": {strings.Replace(minimalManifest, "spec: {", "spec: {traffic: [{percent: 100, latestRevision: true, revisionName: x}], ", 1), "exactly one of latestRevision: true and revisionName"},
		"duplicate service":        {minimalManifest + "---\n" + minimalManifest, "duplicate service hello"},
		"error in second manifest": {minimalManifest + "---\n" + strings.Replace(minimalManifest, "hello", "Other", 1), "manifest 2: "},
		"empty input":              {"---\n# nothing\n---\n", "no manifests"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Parse([]byte(c.text))
			if err == nil || !strings.Contains(err.Error(), c.wantErr) || got != nil {
				t.Errorf("Parse = %v, %v; want an error containing %q", got, err, c.wantErr)
			}
			if err != nil && !isInputError(err) {
				t.Errorf("error %v is not an input error", err)
			}
		})
	}
}

func TestParse_MultipleManifests(t *testing.T) {
	text := "# first\n---\n" + minimalManifest + "---   \n" + strings.Replace(minimalManifest, "hello", "other", 1) + "--- # the end\n"
	got, err := Parse([]byte(text))
	if err != nil || len(got) != 2 || got[1].Metadata.Name != "other" {
		t.Errorf("Parse = %v, %v; want hello and other", got, err)
	}
	crlf, err := Parse([]byte(strings.ReplaceAll(text, "\n", "\r\n")))
	if err != nil || len(crlf) != 2 {
		t.Errorf("Parse with CRLF = %v, %v; want 2 manifests", crlf, err)
	}
}

// FuzzParse checks that every error is an input error, and that every parsed manifest has a name and
// one container.
func FuzzParse(f *testing.F) {
	f.Add([]byte(minimalManifest))
	f.Add([]byte(minimalManifest + "---\nfairlead: {drain: 30s}\n"))
	f.Add([]byte("&a [*a]"))
	f.Fuzz(func(t *testing.T, text []byte) {
		all, err := Parse(text)
		if err != nil && !isInputError(err) {
			t.Errorf("error %v is not an input error", err)
		}
		for _, d := range all {
			if d.Metadata.Name == "" || len(d.Spec.Template.Spec.Containers) != 1 {
				t.Errorf("Parse accepted invalid manifest %+v", d)
			}
			if _, err := d.Request(""); err != nil && !isInputError(err) {
				t.Errorf("error %v is not an input error", err)
			}
		}
	})
}

func isInputError(err error) bool {
	var input *naming.InputError
	return errors.As(err, &input) || errcode.CodeOf(err) == errcode.Invalid
}
