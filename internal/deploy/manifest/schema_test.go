package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"sync"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"
	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

const schemaFile = "../../../docs/reference/service.schema.json"

func TestSchema_IsCurrent(t *testing.T) {
	if want, err := Schema(); err != nil || !bytes.Equal(readFile(t, schemaFile), want) {
		t.Errorf("run `fairlead get schema > docs/reference/service.schema.json` (error: %v)", err)
	}
}

// TestSchema_AgreesWithDecoder gives each field of a manifest values of several types in turn.
func TestSchema_AgreesWithDecoder(t *testing.T) {
	checkSchema[serviceDocument](t, "testdata/cloud-run.yaml")
	checkSchema[jobDocument](t, "testdata/cloud-run-job.yaml")
	checkSchema[poolDocument](t, "testdata/cloud-run-pool.yaml")
}

var resolveSchema = sync.OnceValues(func() (*jsonschema.Resolved, error) {
	var s jsonschema.Schema
	text, err := Schema()
	if err = errors.Join(err, json.Unmarshal(text, &s)); err != nil {
		return nil, err
	}
	return s.Resolve(nil)
})

// checkAgainstSchema checks that the schema accepts each document in a stream.
func checkAgainstSchema(t *testing.T, text string) {
	t.Helper()
	resolved, err := resolveSchema()
	documents, splitErr := userfile.YAML("", []byte(text))
	if err = errors.Join(err, splitErr); err != nil {
		t.Fatal(err)
	}
	for _, n := range documents {
		var document any
		if err := n.Decode(&document); err != nil {
			t.Fatal(err)
		}
		if err := resolved.Validate(document); err != nil {
			t.Errorf("the schema rejects this: %v\n%s", err, text)
		}
	}
}

func checkSchema[Document any](t *testing.T, file string) {
	var document any
	resolved, err := resolveSchema()
	if err = errors.Join(err, yaml.Unmarshal(readFile(t, file), &document)); err != nil {
		t.Fatal(err)
	}
	mutateFields(document, func(field string, value any) {
		var n yaml.Node
		if err := n.Encode(document); err != nil {
			t.Fatal(err)
		}
		r := report{lines: map[string]int{}}
		r.decode("", &n, reflect.ValueOf(new(Document)).Elem())
		if err := resolved.Validate(document); (err != nil) != r.failed() {
			t.Errorf("%s: %v: the schema reports %v, and the decoder %v", field, value, err, r.problems)
		}
	})
}

func mutateFields(tree any, check func(field string, value any)) {
	switch tree := tree.(type) {
	case []any:
		for _, item := range tree {
			mutateFields(item, check)
		}
	case map[string]any:
		for field, original := range tree {
			for _, tree[field] = range []any{nil, "text", "7", 1.5, map[string]any{"unknown": 1}} {
				check(field, tree[field])
			}
			tree[field] = original
			mutateFields(original, check)
		}
	}
}
