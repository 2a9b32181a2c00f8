package cli

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// checkShape reports the mistakes in a document for which protojson does not name the field: a value in
// place of a list or mapping, and a number that is not finite. prefix is the document's path.
func checkShape(doc map[string]any, message protoreflect.MessageDescriptor, prefix string) error {
	for _, key := range slices.Sorted(maps.Keys(doc)) {
		field := message.Fields().ByJSONName(key)
		if field == nil {
			field = message.Fields().ByTextName(key)
		}
		if field == nil || doc[key] == nil {
			continue
		}
		values, isList := doc[key].([]any)
		if !field.IsList() {
			values = []any{doc[key]}
		} else if !isList {
			return wrongType(prefix+key, "a list", doc[key])
		}
		for _, value := range values {
			if err := checkValueShape(value, field, prefix+key); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkValueShape(value any, field protoreflect.FieldDescriptor, path string) error {
	if field.Kind() == protoreflect.DoubleKind && (value == "NaN" || value == "Infinity" || value == "-Infinity") {
		return wrongType(path, "a finite number", value)
	}
	message := field.Message()
	if message == nil || strings.HasPrefix(string(message.FullName()), "google.protobuf.") { // these have their own JSON forms
		return nil
	}
	doc, isMapping := value.(map[string]any)
	switch {
	case !isMapping && field.IsList():
		return wrongType("each entry of "+path, "a mapping", value)
	case !isMapping:
		return wrongType(path, "a mapping", value)
	case field.IsMap():
		return nil
	}
	return checkShape(doc, message, path+".")
}

func wrongType(path, want string, got any) error {
	text, _ := json.Marshal(got) // it was decoded from JSON
	return fmt.Errorf("%s must be %s, got %s", path, want, text)
}
