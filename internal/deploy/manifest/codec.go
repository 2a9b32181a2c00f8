package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var durationType = reflect.TypeFor[time.Duration]()

// fieldsOf returns the fields of a format type, including those of embedded types.
func fieldsOf(t reflect.Type) []reflect.StructField {
	return slices.DeleteFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool { return f.Anonymous })
}

func foreignFieldsOf(t reflect.Type) foreignFields {
	if v, ok := reflect.Zero(t).Interface().(interface{ foreign() foreignFields }); ok {
		return v.foreign()
	}
	return foreignFields{}
}

func hasWord(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

func hasKey(n *yaml.Node, key string) bool {
	var values map[string]yaml.Node
	return n.Decode(&values) == nil && values[key].Kind != 0
}

func isEmpty(n *yaml.Node) bool {
	return userfile.IsNull(n) || len(n.Content) == 0 && n.Value == "" || n.ShortTag() == "!!bool" && n.Value == "false"
}

// decode stores n in v. Unlike the YAML package, it reports every problem with its field's path,
// and does not quote values, which may be secret.
func (r *report) decode(path string, n *yaml.Node, v reflect.Value) {
	switch {
	case n.Kind == yaml.AliasNode:
		r.decode(path, n.Alias, v)
	case userfile.IsNull(n):
	case v.Type().Implements(messageType):
		v.Set(reflect.New(v.Type().Elem()))
		r.decodeMessage(path, n, v.Interface().(proto.Message).ProtoReflect())
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		r.decode(path, n, v.Elem())
	case v.Kind() == reflect.Struct && n.Kind == yaml.MappingNode:
		r.decodeStruct(path, n, v)
	case v.Kind() == reflect.Map && n.Kind == yaml.MappingNode:
		v.Set(reflect.MakeMap(v.Type()))
		for key, value := range entries(n) {
			element := reflect.New(v.Type().Elem()).Elem()
			r.lines[elementPath(path, key)] = value.Line
			r.checkKeyDomain(path, key)
			r.decode(elementPath(path, key), &value, element)
			v.SetMapIndex(reflect.ValueOf(key), element)
		}
	case v.Kind() == reflect.Slice && n.Kind == yaml.SequenceNode:
		v.Set(reflect.MakeSlice(v.Type(), len(n.Content), len(n.Content)))
		for i, item := range n.Content {
			r.lines[elementPath(path, i)] = item.Line
			if m, ok := reflect.TypeAssert[proto.Message](v.Index(i)); ok {
				item = expandElement(item, m.ProtoReflect().Descriptor())
			}
			r.decode(elementPath(path, i), item, v.Index(i))
		}
	case n.Kind != yaml.ScalarNode:
		r.add(Invalid, path, "must be %s", describeType(v.Type()))
	default:
		r.check(path, decodeScalar(n, v))
	}
}

// entries returns a mapping's values by key, with merge keys applied.
func entries(mapping *yaml.Node) map[string]yaml.Node {
	values := map[string]yaml.Node{}
	for key, value := range userfile.Entries(mapping) {
		atKey := *value
		atKey.Line = key.Line // a nested block starts on a later line than its key
		values[key.Value] = atKey
	}
	return values
}

func (r *report) decodeStruct(parent string, n *yaml.Node, v reflect.Value) {
	values := entries(n)
	var known []string
	for _, f := range fieldsOf(v.Type()) {
		name := f.Tag.Get("yaml")
		value, path := values[name], fieldPath(parent, name)
		if known = append(known, name); name == qualifiedKeys {
			v.FieldByIndex(f.Index).Set(reflect.ValueOf(r.takeQualified(parent, values)))
			continue
		}
		delete(values, name)
		if userfile.IsNull(&value) {
			if f.Tag.Get("required") != "" {
				r.add(Invalid, path, "is required")
			}
			r.refuseBlankRestriction(parent, fieldBehindKey(name), &value)
			continue
		}
		r.lines[path] = value.Line
		field := v.FieldByIndex(f.Index)
		r.decode(path, &value, field)
		if enum := f.Tag.Get("enum"); enum != "" && !field.IsZero() && !hasWord(enum, field.String()) {
			r.add(Unsupported, path, "%q is not supported; use %s", field.String(), strings.ReplaceAll(enum, " ", " or "))
		}
	}
	for name, value := range values {
		r.checkForeignField(parent, name, &value, foreignFieldsOf(v.Type()), known, usualParent(name))
	}
}

// takeQualified removes the keys that have a slash from values, and returns their text.
func (r *report) takeQualified(parent string, values map[string]yaml.Node) map[string]string {
	taken := map[string]string{}
	for key, value := range values {
		if text, path := "", fieldPath(parent, key); strings.Contains(key, "/") {
			r.lines[path] = value.Line
			r.decode(path, &value, reflect.ValueOf(&text).Elem())
			taken[key] = cmp.Or(text, "0")
			delete(values, key)
		}
	}
	return taken
}

// checkForeignField reports a field that Fairlead does not act on. home is where it probably belongs, or "".
func (r *report) checkForeignField(parent, name string, value *yaml.Node, f foreignFields, implemented []string, home string) {
	path := fieldPath(parent, name)
	r.lines[path] = value.Line
	known := slices.Concat(implemented, strings.Fields(f.descriptive+" "+f.ignored+" "+f.unsupported))
	switch {
	case !slices.Contains(known, name):
		hint := "the supported fields here are " + cmp.Or(strings.Join(implemented, ", "), "none")
		if suggestion := naming.Closest(name, known); suggestion != "" {
			hint = "did you mean " + suggestion + "?"
		} else if home != "" {
			hint = "it belongs under " + home
		}
		r.add(UnknownField, path, "unknown field; %s", hint)
	case isEmpty(value):
	case hasWord(f.ignored, name):
		r.add(NoEffect, path, "has no effect")
	case hasWord(f.unsupported, name):
		r.add(Unsupported, path, "is not supported; remove it if the service can run without it")
	}
}

// usualParent returns the path under which a misplaced field probably belongs, or "".
func usualParent(name string) string {
	for _, parent := range []struct {
		path  string
		value any
	}{{"spec", serviceSpec{}}, {containerPath, container{}}, {podPath, revisionSpec{}}, {"fairlead", fairleadSpec{}}} {
		for _, f := range fieldsOf(reflect.TypeOf(parent.value)) {
			if f.Tag.Get("yaml") == name && name != "name" { // too many things have a name
				return parent.path
			}
		}
	}
	return ""
}

// fileMode is the one kind of number for which a leading zero means octal.
type fileMode int

// decodeScalar stores n in v. Any scalar is accepted as text and, as by Cloud Run's API, a number may be quoted.
func decodeScalar(n *yaml.Node, v reflect.Value) error {
	switch {
	case v.Type() == durationType:
		d, err := userfile.Duration(n.Value)
		v.SetInt(int64(d))
		return err
	case v.Kind() == reflect.Int:
		text := n.Value
		if v.Type() == reflect.TypeFor[fileMode]() && strings.HasPrefix(text, "0") && !strings.HasPrefix(text, "0o") {
			text = "0o" + text
		}
		count, err := userfile.Count(text)
		v.SetInt(int64(count))
		return err
	case v.Kind() == reflect.Bool:
		flag, err := userfile.Bool(n.Value)
		v.SetBool(flag)
		return err
	case v.Kind() == reflect.Float64:
		seconds, err := userfile.Seconds(n.Value)
		v.SetFloat(seconds)
		return err
	case v.Kind() != reflect.String, n.Decode(v.Addr().Interface()) != nil, !utf8.ValidString(v.String()):
		return errors.New("must be " + describeType(v.Type()))
	}
	return nil
}

func describeType(t reflect.Type) string {
	if t == durationType {
		return "a duration with a unit, such as 30s"
	}
	return map[reflect.Kind]string{
		reflect.Struct: "a mapping", reflect.Map: "a mapping", reflect.Slice: "a list",
		reflect.String: "text", reflect.Bool: "true or false", reflect.Float64: "a number of seconds",
		reflect.Int: "a whole number from 0 to 2147483647",
	}[t.Kind()]
}

// encode is the inverse of decode. It omits empty fields.
func encode(v reflect.Value) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	switch v.Kind() {
	case reflect.Pointer:
		if m, ok := reflect.TypeAssert[proto.Message](v); ok {
			return encodeMessage(m.ProtoReflect())
		}
		return encode(v.Elem())
	case reflect.String:
		return encodeText(v.String())
	case reflect.Struct:
		for _, f := range fieldsOf(v.Type()) {
			if field := v.FieldByIndex(f.Index); f.Tag.Get("yaml") == qualifiedKeys {
				n.Content = append(n.Content, encode(field).Content...)
			} else if !field.IsZero() {
				if value := encode(field); field.Kind() == reflect.Pointer || !isEmpty(value) {
					n.Content = append(n.Content, encodeText(f.Tag.Get("yaml")), value)
				}
			}
		}
	case reflect.Map:
		m, _ := reflect.TypeAssert[map[string]string](v)
		for _, key := range slices.Sorted(maps.Keys(m)) {
			n.Content = append(n.Content, encodeText(key), encodeText(m[key]))
		}
	case reflect.Slice:
		n.Kind = yaml.SequenceNode
		for _, item := range v.Seq2() {
			n.Content = append(n.Content, encode(item))
		}
	default:
		if n.Kind, n.Value = yaml.ScalarNode, fmt.Sprint(v); v.Type() == durationType {
			n.Value = FormatDuration(time.Duration(v.Int()))
		}
	}
	return n
}

// FormatDuration formats d without trailing zero units: 48h instead of 48h0m0s.
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// olderScalar matches the text that readers of YAML 1.1, such as kubectl, take for a switch or a number.
var olderScalar = regexp.MustCompile(`^((?i:y|n|yes|no|on|off)|[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?)$`)

func encodeText(s string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: s}
	// Block styles do not preserve all leading white space.
	if strings.ContainsFunc(s, func(c rune) bool { return !unicode.IsPrint(c) }) || olderScalar.MatchString(s) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
