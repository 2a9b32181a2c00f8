package manifest

import (
	"cmp"
	"errors"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// The functions in this file let a format type have fields that are API messages. Those have the fields of
// their JSON form, with scalars spelled as in every other file. In a list, a message may be written as the value
// of its first field.

var messageType = reflect.TypeFor[proto.Message]()

const (
	durationMessage = "google.protobuf.Duration"
	valueMessage    = "google.protobuf.Value" // text or a number
)

// hasFields reports whether f's values are written as mappings.
func hasFields(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() != durationMessage && f.Message().FullName() != valueMessage
}

func (r *report) decodeMessage(parent string, n *yaml.Node, m protoreflect.Message) {
	if n.Kind != yaml.MappingNode {
		r.add(Invalid, parent, "must be a mapping")
		return
	}
	values, fields := entries(n), m.Descriptor().Fields()
	var known []string
	for i := range fields.Len() {
		f := fields.Get(i)
		value, path := values[f.JSONName()], fieldPath(parent, f.JSONName())
		known = append(known, f.JSONName())
		if delete(values, f.JSONName()); userfile.IsNull(&value) {
			r.refuseBlankRestriction(parent, f, &value)
			continue
		}
		r.lines[path] = value.Line
		if oneof := f.ContainingOneof(); oneof != nil && m.WhichOneof(oneof) != nil {
			r.add(Invalid, path, "cannot be set together with %s", m.WhichOneof(oneof).JSONName())
		}
		r.decodeField(path, &value, m, f)
	}
	for name, value := range values {
		r.checkForeignField(parent, name, &value, foreignRouteFields[m.Descriptor().Name()], known, sectionWith(parent, name, fields))
	}
}

// sectionWith returns the path of the first of the fields that has a field with the given name, or "".
func sectionWith(parent, name string, fields protoreflect.FieldDescriptors) string {
	for i := range fields.Len() {
		if f := fields.Get(i); hasFields(f) && f.Cardinality() != protoreflect.Repeated && f.Message().Fields().ByJSONName(name) != nil {
			return fieldPath(parent, f.JSONName())
		}
	}
	return ""
}

// decodeField sets a field of m, or adds to it if it is a list or a map.
func (r *report) decodeField(path string, n *yaml.Node, m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch n = cmp.Or(n.Alias, n); {
	case f.IsMap() && n.Kind == yaml.MappingNode:
		for key, value := range entries(n) {
			r.lines[elementPath(path, key)] = value.Line
			element := r.decodeValue(elementPath(path, key), &value, f.MapValue(), m.Mutable(f).Map().NewValue())
			m.Mutable(f).Map().Set(protoreflect.ValueOf(key).MapKey(), element)
		}
	case f.IsList() && n.Kind == yaml.SequenceNode:
		if len(n.Content) == 0 && m.Descriptor().Name() == "HealthFailureCodes" { // it would mean the default
			r.add(Invalid, path, "is empty: list at least one code, or omit it for the default")
		} else if len(n.Content) == 0 && hasWord("RouteProtection ServicePath", string(m.Descriptor().Name())) { // it would not deny everybody
			r.add(Invalid, path, "is empty: list at least one, or omit it")
		}
		for i, item := range n.Content {
			r.lines[elementPath(path, i)] = item.Line
			if hasFields(f) {
				item = expandElement(item, f.Message())
			}
			m.Mutable(f).List().Append(r.decodeValue(elementPath(path, i), item, f, m.Mutable(f).List().NewElement()))
		}
	case f.IsMap():
		r.add(Invalid, path, "must be a mapping")
	case f.IsList():
		r.add(Invalid, path, "must be a list")
	default:
		m.Set(f, r.decodeValue(path, n, f, m.NewField(f)))
	}
}

// expandElement returns the mapping for an element of a list, which may be written as its first field.
func expandElement(n *yaml.Node, d protoreflect.MessageDescriptor) *yaml.Node {
	if n = cmp.Or(n.Alias, n); n.Kind != yaml.ScalarNode || userfile.IsNull(n) {
		return n
	}
	key := encodeText(d.Fields().Get(0).JSONName())
	key.Line = n.Line
	return &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{key, n}}
}

// decodeValue returns one value of f's type, or zero if n is invalid.
func (r *report) decodeValue(path string, n *yaml.Node, f protoreflect.FieldDescriptor, zero protoreflect.Value) protoreflect.Value {
	n = cmp.Or(n.Alias, n)
	if hasFields(f) {
		r.decodeMessage(path, n, zero.Message())
		return zero
	}
	value, err := parseScalar(n.Value, f)
	if err == nil && n.Kind != yaml.ScalarNode {
		err = errNotText
	}
	if r.check(path, err); err != nil {
		return zero
	}
	return protoreflect.ValueOf(value)
}

var errNotText = errors.New("must be text")

// inSeconds has the fields whose numbers are seconds.
var inSeconds = []protoreflect.FullName{
	"fairlead.v1.HealthContract.probe_interval", "fairlead.v1.HealthContract.half_life", "fairlead.v1.HealthContract.recovery_period",
	"fairlead.v1.HealthContract.stale_after", "fairlead.v1.HealthContract.ramp", "fairlead.v1.HealthLatency.floor",
	"fairlead.v1.ServicePolicy.drain_seconds", "fairlead.v1.RampPolicy.seconds",
}

// parseSeconds is parseScalar for a field of [inSeconds].
func parseSeconds(text string, kind protoreflect.Kind) (any, error) {
	seconds, err := userfile.Seconds(text)
	switch {
	case err != nil, kind == protoreflect.DoubleKind:
		return seconds, err
	case seconds != math.Trunc(seconds):
		return nil, errors.New("must be a whole number of seconds")
	}
	return int32(seconds), nil
}

// parseScalar returns the value of text for a field.
func parseScalar(text string, f protoreflect.FieldDescriptor) (any, error) {
	switch kind := f.Kind(); {
	case slices.Contains(inSeconds, f.FullName()):
		return parseSeconds(text, kind)
	case kind == protoreflect.StringKind && utf8.ValidString(text):
		return text, nil
	case kind == protoreflect.BoolKind:
		return userfile.Bool(text)
	case kind == protoreflect.DoubleKind:
		return userfile.Number(text)
	case kind == protoreflect.Int64Kind && strings.HasSuffix(string(f.Name()), "_bytes") && text != "":
		return userfile.Size(text)
	case kind == protoreflect.Int64Kind:
		return userfile.Whole(text)
	case kind == protoreflect.Int32Kind:
		return userfile.Count(text)
	case kind == protoreflect.Uint32Kind:
		n, err := userfile.Count(text)
		return uint32(n), err
	case kind != protoreflect.MessageKind:
		return nil, errNotText
	case f.Message().FullName() == durationMessage:
		d, err := userfile.Duration(text)
		return durationpb.New(d).ProtoReflect(), err
	}
	if n, err := strconv.Atoi(text); err == nil {
		return structpb.NewNumberValue(float64(n)).ProtoReflect(), nil
	}
	return structpb.NewStringValue(text).ProtoReflect(), nil
}

// encodeMessage is the inverse of decodeMessage.
func encodeMessage(m protoreflect.Message) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for fields, i := m.Descriptor().Fields(), 0; i < fields.Len(); i++ {
		f := fields.Get(i)
		if !m.Has(f) {
			continue
		}
		value := &yaml.Node{Kind: yaml.SequenceNode}
		switch v := m.Get(f); {
		case f.IsList():
			for i := range v.List().Len() {
				value.Content = append(value.Content, encodeValue(v.List().Get(i)))
			}
		case f.IsMap(): // of text
			entries := map[string]string{}
			for key, element := range v.Map().Range {
				entries[key.String()] = element.String()
			}
			value = encode(reflect.ValueOf(entries))
		default:
			value = encodeValue(v)
		}
		n.Content = append(n.Content, encodeText(f.JSONName()), value)
	}
	return n
}

func encodeValue(v protoreflect.Value) *yaml.Node {
	value := v.Interface()
	if m, ok := value.(protoreflect.Message); ok {
		switch known := m.Interface().(type) {
		case *durationpb.Duration:
			value = known.AsDuration()
		case *structpb.Value:
			value = known.AsInterface()
		default:
			return encodeMessage(m)
		}
	}
	return encode(reflect.ValueOf(value))
}

func messageSchema(d protoreflect.MessageDescriptor, definitions schema) schema {
	properties := schema{}
	for fields, i := d.Fields(), 0; i < fields.Len(); i++ {
		f := fields.Get(i)
		s := typeSchema(reflect.TypeFor[string](), definitions)
		switch {
		case f.IsMap():
			s = typeSchema(reflect.TypeFor[map[string]string](), definitions)
		case slices.Contains(inSeconds, f.FullName()):
			s = typeSchema(reflect.TypeFor[seconds](), definitions)
		case f.Kind() == protoreflect.BoolKind:
			s = typeSchema(reflect.TypeFor[bool](), definitions)
		case f.Kind() == protoreflect.DoubleKind:
			s = schema{"type": orNull("number")}
		case f.Kind() == protoreflect.Int64Kind:
			s = schema{"type": []string{"integer", "string", "null"}} // a size may have a unit
		case f.Kind() == protoreflect.Int32Kind, f.Kind() == protoreflect.Uint32Kind:
			s = typeSchema(reflect.TypeFor[int](), definitions)
		case f.Message() == nil, f.Message().FullName() == valueMessage:
		case f.Message().FullName() == durationMessage:
			s = typeSchema(durationType, definitions)
		default:
			s = messageSchema(f.Message(), definitions)
		}
		if f.IsList() && hasFields(f) {
			s = orFirstField(s, f.Message())
		}
		if f.IsList() {
			s = schema{"type": orNull("array"), "items": s}
		}
		properties[f.JSONName()] = s
	}
	definitions[string(d.Name())] = schema{"type": orNull("object"), "properties": properties, "additionalProperties": false}
	return schema{"$ref": "#/$defs/" + string(d.Name())}
}

// orFirstField extends s, the schema of a list's messages, to the value of their first field.
func orFirstField(s schema, d protoreflect.MessageDescriptor) schema {
	first := "#/$defs/" + string(d.Name()) + "/properties/" + d.Fields().Get(0).JSONName()
	return schema{"anyOf": []schema{s, {"$ref": first}}}
}
