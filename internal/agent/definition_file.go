package agent

import (
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// parseFile converts the contents of the --register file.
func parseFile(ctx context.Context, file string, content []byte) (out []*registration, _ error) {
	nodes, err := listedServices(file, content)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		var d definition
		if err := decodeNode(file, "service", n, reflect.ValueOf(&d).Elem()); err != nil {
			return nil, err
		}
		if d.ID == "" && slices.ContainsFunc(out, func(e *registration) bool { return e.ID == d.Name }) {
			port, _, _ := d.Ports.resolve(d.Port) // registration reports the error
			d.ID = fmt.Sprint(d.Name, "-", port)
		}
		e, err := d.registration(ctx)
		switch {
		case err != nil:
			return nil, userfile.Errorf(file, n.Line, "service %s: %v", d.Name, err)
		case slices.ContainsFunc(out, e.collides):
			return nil, userfile.Errorf(file, n.Line, "service %s repeats the id, or the name and port, of another; give each its own id and address", d.Name)
		case slices.ContainsFunc(e.Checks, func(c *check) bool { return c.Type == checkTTL }):
			return nil, userfile.Errorf(file, n.Line, "service %s has a TTL check, which only a program that registers itself can update; use another kind", d.Name)
		}
		out = append(out, e)
	}
	return out, nil
}

// listedServices returns the definitions under the keys services and service.
func listedServices(file string, content []byte) ([]*yaml.Node, error) {
	root, err := userfile.Mapping(file, content)
	if err != nil {
		return nil, err
	}
	var listed, single []*yaml.Node
	hasList := false
	for key, value := range userfile.Entries(root) {
		switch name := strings.ToLower(key.Value); {
		case name != "service" && name != "services":
			return nil, userfile.Errorf(file, key.Line, "unknown field %q; list the programs under services", key.Value)
		case userfile.IsNull(value):
		case name == "service":
			single = append(single, value)
		case value.Kind == yaml.SequenceNode:
			listed, hasList = value.Content, true
		default:
			return nil, userfile.Errorf(file, key.Line, "services must be a list; begin each service with a dash")
		}
	}
	all := slices.Concat(listed, single)
	switch {
	case len(all) == 0 && !hasList: // the file may have been truncated
		return nil, userfile.Errorf(file, 0, "there is no list of services; to register nothing, write `services: []`")
	case len(all) > maxRegistrations:
		return nil, userfile.Errorf(file, 0, "there are %d services; use at most %d", len(all), maxRegistrations)
	}
	return all, nil
}

// decodeNode stores the value of the named field in v. As in Consul, the names of fields may have any case, and underscores.
func decodeNode(file, name string, n *yaml.Node, v reflect.Value) error {
	n = userfile.Resolve(n)
	if ports, ok := v.Addr().Interface().(*portsDefinition); ok {
		v = reflect.ValueOf(&ports.further).Elem()
		if n.Kind == yaml.SequenceNode {
			v = reflect.ValueOf(&ports.listed).Elem()
		}
	}
	switch kind := v.Kind(); {
	case userfile.IsNull(n):
	case kind == reflect.Interface: // only its presence matters
		v.Set(reflect.ValueOf(true))
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return decodeNode(file, name, n, v.Elem())
	case kind == reflect.Struct && n.Kind == yaml.MappingNode:
		return decodeFields(file, n, v)
	case kind == reflect.Map && n.Kind == yaml.MappingNode:
		v.Set(reflect.MakeMap(v.Type()))
		for key, value := range userfile.Entries(n) {
			element := reflect.New(v.Type().Elem()).Elem()
			if err := decodeNode(file, key.Value, value, element); err != nil {
				return err
			}
			v.SetMapIndex(reflect.ValueOf(key.Value), element)
		}
	case kind == reflect.Slice && n.Kind == yaml.SequenceNode:
		v.Set(reflect.MakeSlice(v.Type(), len(n.Content), len(n.Content)))
		for i, item := range n.Content {
			if err := decodeNode(file, name, item, v.Index(i)); err != nil {
				return err
			}
		}
	default:
		if err := decodeScalar(n, v); err != nil {
			return userfile.Errorf(file, n.Line, "%s: %v", name, err)
		}
	}
	return nil
}

func decodeFields(file string, mapping *yaml.Node, v reflect.Value) error {
	var names []string
	for field := range v.Type().Fields() {
		names = append(names, strings.ToLower(field.Name))
	}
	for key, value := range userfile.Entries(mapping) {
		name := strings.ToLower(strings.ReplaceAll(key.Value, "_", ""))
		i := slices.Index(names, name)
		if i < 0 {
			hint := "remove it"
			if near := naming.Closest(name, names); near != "" {
				hint = "did you mean " + near + "?"
			}
			return userfile.Errorf(file, key.Line, "unknown field %q; %s", key.Value, hint)
		}
		if err := decodeNode(file, key.Value, value, v.Field(i)); err != nil {
			return err
		}
	}
	return nil
}

func decodeScalar(n *yaml.Node, v reflect.Value) (err error) {
	switch {
	case v.Kind() == reflect.Struct, v.Kind() == reflect.Map:
		return errors.New("must be a mapping")
	case v.Kind() == reflect.Slice:
		return errors.New("must be a list")
	case n.Kind != yaml.ScalarNode:
		return errors.New("must be one value")
	case v.Kind() == reflect.String:
		v.SetString(n.Value)
		return nil
	}
	switch field := v.Addr().Interface().(type) {
	case *duration:
		return field.UnmarshalText([]byte(n.Value))
	case *bool:
		*field, err = userfile.Bool(n.Value)
		return err
	}
	count, err := userfile.Count(n.Value)
	if v.Kind() == reflect.Uint16 && count > math.MaxUint16 {
		return errors.New("must be a port from 1 to 65535")
	}
	v.Set(reflect.ValueOf(count).Convert(v.Type()))
	return err
}
