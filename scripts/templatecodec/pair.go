package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// readStructs returns the structs of the package in dir, by name. It reads the source, because a package with
// outdated generated code may not compile.
func readStructs(dir string) (map[string]*ast.StructType, error) {
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return nil, err
	}
	structs := map[string]*ast.StructType{}
	for _, name := range names {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for n := range ast.Preorder(file) {
			if spec, ok := n.(*ast.TypeSpec); ok {
				if s, ok := spec.Type.(*ast.StructType); ok {
					structs[spec.Name.Name] = s
				}
			}
		}
	}
	return structs, nil
}

// message is a struct and its protobuf message.
type message struct {
	goName, protoName string
	optional          bool    // it is omitted when it is empty, which an element of a list is not
	fields            []field // by number
}

// field is a struct's field and its partner.
type field struct {
	path, goType string // such as Probes.Startup and fleet.Probe
	key          string // its name in lower case, without underscores
	proto        protoreflect.FieldDescriptor
	codec        codec
}

func keyOf(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", "")) }

type pairing struct {
	structs  map[string]*ast.StructType
	messages []*message
}

// add pairs a struct with a message, and likewise the structs that it contains.
func (p *pairing) add(goName string, desc protoreflect.MessageDescriptor, optional bool) error {
	for _, m := range p.messages {
		if m.goName != goName {
			continue
		}
		if m.optional != optional {
			return fmt.Errorf("%s is used both alone and in a list", goName)
		}
		return nil
	}
	m := &message{goName: goName, protoName: string(desc.Name()), optional: optional}
	p.messages = append(p.messages, m)
	unpaired := p.fieldsOf(goName, "")
	for n := range desc.Fields().Len() {
		partner := desc.Fields().Get(n)
		i := slices.IndexFunc(unpaired, func(f field) bool { return f.key == keyOf(string(partner.Name())) })
		if i < 0 {
			return fmt.Errorf("%s has no field in workload.%s", partner.FullName(), goName)
		}
		f := unpaired[i]
		unpaired = slices.Delete(unpaired, i, i+1)
		f.proto = partner
		var err error
		if f.codec, err = p.codecOf(f); err != nil {
			return err
		}
		m.fields = append(m.fields, f)
	}
	if len(unpaired) > 0 {
		return fmt.Errorf("workload.%s.%s has no field in %s", goName, unpaired[0].path, desc.FullName())
	}
	slices.SortFunc(m.fields, func(a, b field) int { return cmp.Compare(a.proto.Number(), b.proto.Number()) })
	return nil
}

func (p *pairing) fieldsOf(goName, prefix string) (fields []field) {
	for _, f := range p.structs[goName].Fields.List {
		goType, tag := types.ExprString(f.Type), ""
		if f.Tag != nil {
			tag = reflect.StructTag(strings.Trim(f.Tag.Value, "`")).Get("proto")
		}
		if len(f.Names) == 0 {
			fields = append(fields, p.fieldsOf(goType, prefix)...)
		}
		for _, name := range f.Names {
			if tag == "inline" {
				fields = append(fields, p.fieldsOf(goType, prefix+name.Name+".")...)
			} else {
				fields = append(fields, field{path: prefix + name.Name, goType: goType, key: keyOf(cmp.Or(tag, name.Name))})
			}
		}
	}
	return fields
}

func (p *pairing) codecOf(f field) (codec, error) {
	if c, ok := codecs[[2]string{f.goType, protoType(f.proto)}]; ok {
		return c, nil
	}
	element, isList := strings.CutPrefix(f.goType, "[]")
	if p.structs[element] == nil || f.proto.Message() == nil || isList != f.proto.IsList() {
		return codec{}, fmt.Errorf("%s: no codec pairs %s with %s", f.proto.FullName(), f.goType, protoType(f.proto))
	}
	return structCodec(element, isList), p.add(element, f.proto.Message(), !isList)
}

// protoType returns a field's type as it is declared, without a package.
func protoType(f protoreflect.FieldDescriptor) string {
	if f.IsMap() {
		return fmt.Sprintf("map<%s, %s>", protoType(f.MapKey()), protoType(f.MapValue()))
	}
	name := f.Kind().String()
	if f.Message() != nil {
		name = string(f.Message().Name())
	}
	if f.IsList() {
		return "repeated " + name
	}
	return name
}
