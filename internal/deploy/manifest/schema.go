package manifest

import (
	"encoding/json"
	"math"
	"reflect"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

type schema = map[string]any

// Schema returns the JSON Schema of a document. It covers the names and types of fields;
// [ParseAll] also checks their values and how they combine.
func Schema() ([]byte, error) {
	definitions := schema{}
	root := objectSchema(reflect.TypeFor[serviceDocument](), definitions)
	addKind := func(kind string, document reflect.Type) {
		root = schema{
			"if":   schema{"properties": schema{"kind": schema{"const": kind}}, "required": []string{"kind"}},
			"then": objectSchema(document, definitions), "else": root,
		}
	}
	addKind("Job", reflect.TypeFor[jobDocument]())
	addKind("WorkerPool", reflect.TypeFor[poolDocument]())
	for _, k := range resourceKinds() {
		addKind(k.GetName(), documentType(k))
	}
	root["$schema"], root["$defs"] = "https://json-schema.org/draft/2020-12/schema", definitions
	root["title"] = "Fairlead manifest"
	text, err := json.MarshalIndent(root, "", "  ")
	return append(text, '\n'), err
}

// orNull lists JSON types together with null, which stands for an omitted field.
func orNull(types ...string) []string { return append(types, "null") }

// typeSchema returns the schema of t. It adds named types to definitions, and refers to them.
func typeSchema(t reflect.Type, definitions schema) schema {
	define := func(name string, s schema) schema {
		definitions[name] = s
		return schema{"$ref": "#/$defs/" + name}
	}
	if t == durationType {
		return define("duration", schema{"type": orNull("string"), "pattern": userfile.DurationPattern})
	}
	switch t.Kind() {
	case reflect.Pointer:
		if m, ok := reflect.TypeAssert[proto.Message](reflect.Zero(t)); ok {
			return messageSchema(m.ProtoReflect().Descriptor(), definitions)
		}
		return typeSchema(t.Elem(), definitions)
	case reflect.Struct:
		return define(t.Name(), objectSchema(t, definitions))
	case reflect.Map:
		return schema{"type": orNull("object"), "additionalProperties": typeSchema(t.Elem(), definitions)}
	case reflect.Slice:
		items := typeSchema(t.Elem(), definitions)
		if m, ok := reflect.TypeAssert[proto.Message](reflect.Zero(t.Elem())); ok {
			items = orFirstField(items, m.ProtoReflect().Descriptor())
		}
		return schema{"type": orNull("array"), "items": items}
	case reflect.Int:
		return define("count", numberSchema("integer"))
	case reflect.Float64:
		s := numberSchema("number")
		s["pattern"] = `^[0-9.]+$|` + userfile.DurationPattern
		return define("seconds", s)
	case reflect.Bool:
		return define("flag", schema{"type": orNull("boolean")})
	}
	return define("text", schema{"type": orNull("string", "number", "boolean")})
}

func numberSchema(jsonType string) schema {
	return schema{
		"type": orNull(jsonType, "string"), "minimum": 0, "maximum": math.MaxInt32, "pattern": `^(0|[1-9][0-9]{0,8})$`,
	}
}

func objectSchema(t reflect.Type, definitions schema) schema {
	properties, required := schema{}, []string{}
	for _, f := range fieldsOf(t) {
		name, s := f.Tag.Get("yaml"), typeSchema(f.Type, definitions)
		properties[name] = s
		if doc := f.Tag.Get("doc"); doc != "" {
			s["description"] = doc
		}
		if f.Tag.Get("enum") != "" {
			s["enum"] = enumValues(f)
		}
		if f.Tag.Get("single") != "" {
			s["maxItems"] = 1
		}
		if f.Tag.Get("required") != "" {
			if f.Type.Kind() == reflect.Slice {
				s["minItems"] = 1
			}
			required, s["not"] = append(required, name), schema{"type": "null"}
		}
	}
	addForeign := func(names, class string, s schema) {
		definitions[class] = s
		for name := range strings.FieldsSeq(names) {
			properties[name] = schema{"$ref": "#/$defs/" + class}
		}
	}
	foreign := foreignFieldsOf(t)
	addForeign(foreign.descriptive, "descriptive", schema{"description": "Accepted, but not stored."})
	addForeign(foreign.ignored, "ignored", schema{"description": "Has no effect, and causes a warning."})
	addForeign(foreign.unsupported, "unsupported",
		schema{"description": "Not supported.", "enum": []any{nil, false, "", []any{}, schema{}}})
	out := schema{"type": orNull("object"), "properties": properties, "required": required, "additionalProperties": false}
	if properties[qualifiedKeys] != nil {
		out["patternProperties"] = schema{"/": typeSchema(reflect.TypeFor[string](), definitions)}
		delete(properties, qualifiedKeys)
	}
	return out
}

func enumValues(f reflect.StructField) (values []any) {
	for word := range strings.FieldsSeq(f.Tag.Get("enum")) {
		values = append(values, word)
	}
	if f.Tag.Get("required") == "" {
		values = append(values, "", nil)
	}
	return values
}
