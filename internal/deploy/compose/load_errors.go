package compose

import (
	"reflect"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file gives compose-go's errors a field, a line and a fix. Their fields are private, so it reads their text.

var (
	schemaError        = naming.LazyRegexp(`validating (.+?): (\S*) (.+)`)
	decodingError      = naming.LazyRegexp(`(?m)^'([^'\s]+)':? (.+)`)
	interpolationError = naming.LazyRegexp(`error while interpolating (\S+): (.+)`)
	unknownProperty    = naming.LazyRegexp(`^additional properties '([^']*)'`)
)

// addLoadError reports an error from loading the project.
func (t *translator) addLoadError(err error) {
	text := err.Error()
	if m := schemaError().FindStringSubmatch(text); m != nil {
		inOtherFile := func(d sourceDocument) bool { return absolute(d.file) != m[1] }
		t.addFieldError(slices.DeleteFunc(slices.Clone(t.documents), inOtherFile), m[2], m[3])
		return
	}
	fields := append(decodingError().FindAllStringSubmatch(text, -1), interpolationError().FindAllStringSubmatch(text, -1)...)
	for _, m := range fields {
		t.addFieldError(t.documents, strings.ReplaceAll(m[1], ".[]", ".*"), m[2])
	}
	if len(fields) == 0 {
		t.add(manifest.Invalid, "", "%s", text)
	}
}

// addFieldError reports compose-go's message about a field, which is in one of the documents.
func (t *translator) addFieldError(documents []sourceDocument, path, message string) {
	path = dotted(path)
	steps := strings.FieldsFunc(path, func(r rune) bool { return r == '.' })
	isUnknown := message == "false schema" && len(steps) > 0
	if m := unknownProperty().FindStringSubmatch(message); m != nil {
		isUnknown, steps = true, append(steps, m[1])
		path = strings.Join(steps, ".")
	}
	if isUnknown {
		t.addAt(locate(documents, path), manifest.UnknownField, path, "%s", describeUnknown(steps))
		return
	}
	t.addAt(locate(documents, path), manifest.Invalid, path, "%s", describeInvalid(typeAt(steps), message))
}

func describeUnknown(path fieldPath) string {
	name, parent := path[len(path)-1], typeAt(path[:len(path)-1])
	if parent != nil && parent.Kind() == reflect.Map {
		return "invalid name; use letters, digits, dots, hyphens and underscores"
	}
	known := []string{extensionKey}
	for field := range fieldTypes(parent) {
		known = append(known, field)
	}
	slices.Sort(known)
	if near := naming.Closest(name, known); near != "" && near != name {
		return "unknown field; did you mean " + near + "?"
	}
	return "unknown field; check its spelling and indentation, or begin it with x- if it is your own"
}

// describeInvalid returns the message for a field of the given type, which is nil if unknown.
func describeInvalid(field reflect.Type, message string) string {
	switch {
	case strings.Contains(message, "variable"), strings.Contains(message, "interpolation"): // the fault is not in the value
		return message
	case field == reflect.TypeFor[types.Duration]():
		return "must be a duration with a unit, such as 30s or 1m30s"
	case field == reflect.TypeFor[types.UnitBytes]():
		return "must be a size such as 512m or 2g"
	case message == "must be a array":
		return `must be a list; put each item on its own line, after "- "`
	case message == "must be a mapping":
		return "must be a mapping; write NAME: VALUE on each line below it"
	case message == "must be a string" && field == reflect.TypeFor[string]():
		return "must be a string; quote it"
	}
	return message
}

// typeAt returns the type of the field of a project at path, without its pointer, or nil if there is no such field.
func typeAt(path fieldPath) reflect.Type {
	current := reflect.TypeFor[types.Project]()
	for _, step := range path {
		if kind := current.Kind(); kind == reflect.Map || kind == reflect.Slice {
			current = current.Elem()
		} else if current = fieldTypes(current)[step]; current == nil {
			return nil
		}
		if current.Kind() == reflect.Pointer {
			current = current.Elem()
		}
	}
	return current
}

// fieldTypes returns a struct's fields, by their names in a file. It returns nil for anything else.
func fieldTypes(parent reflect.Type) map[string]reflect.Type {
	if parent == nil || parent.Kind() != reflect.Struct {
		return nil
	}
	fields := map[string]reflect.Type{}
	for _, f := range reflect.VisibleFields(parent) {
		if name := yamlName(f); name != "" {
			fields[name] = f.Type
		}
	}
	return fields
}

// yamlName returns the name of f in a file, or "" if it has none.
func yamlName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
	if name == "-" || strings.HasPrefix(name, "#") {
		return ""
	}
	return name
}
