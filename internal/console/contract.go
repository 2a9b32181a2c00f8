package console

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
)

// setContract is the only form in which pages can call ApplyResources, which could otherwise deploy.
const setContract = "Console/SetContract"

type object = map[string]any

// contractRequest converts the body of a setContract call to an ApplyResourcesRequest that writes only the changed
// fields of a health contract, and only if the service's settings still have the version that the page read.
func contractRequest(body io.Reader) ([]byte, error) {
	var in struct {
		Service string
		Version string
		Changes object // by a path in the contract, such as latency.ratio
	}
	if err := json.NewDecoder(io.LimitReader(body, 64<<10)).Decode(&in); err != nil {
		return nil, err
	}
	if in.Version == "" || len(in.Changes) == 0 {
		return nil, errors.New("a version and at least one change are required")
	}
	spec := object{}
	var fields []string
	for _, path := range slices.Sorted(maps.Keys(in.Changes)) {
		field := "health." + path
		setPath(spec, field, in.Changes[path])
		fields = append(fields, field)
	}
	return json.Marshal(object{"resources": []object{{"name": in.Service, "version": in.Version, "service": spec}}, "fields": fields})
}

// setPath stores a value under names that are separated by dots.
func setPath(o object, path string, value any) {
	name, rest, nested := strings.Cut(path, ".")
	if !nested {
		o[name] = value
		return
	}
	child, ok := o[name].(object)
	if !ok {
		child = object{}
		o[name] = child
	}
	setPath(child, rest, value)
}
