package manifest

import (
	"errors"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Assignment changes one field of a spec.
type Assignment struct {
	Path string // the names of the fields, and then perhaps the key of a map, joined by dots
	// Operator is "=", "+=" or "-=" for the elements of a list, or "-" to unset the field.
	Operator string
	// Value is YAML, except for a field that is text. A list may also be written with commas.
	Value string
	File  string // from which Value was read, if any
}

var assignment = regexp.MustCompile(`(?s)^([^=]+?)(?:([-+]?=)(.*)|(-))$`)

// ParseAssignment parses PATH=VALUE, PATH+=VALUE, PATH-=VALUE or PATH-.
func ParseAssignment(text string) (Assignment, error) {
	m := assignment.FindStringSubmatch(text)
	if m == nil {
		return Assignment{}, naming.Invalidf("use FIELD=VALUE, FIELD+=VALUE, FIELD-=VALUE or FIELD-", "an argument assigns no field")
	}
	return Assignment{Path: m[1], Operator: m[2] + m[4], Value: m[3]}, nil
}

// Apply changes spec. The error is a [*naming.InputError].
func (a Assignment) Apply(spec proto.Message) error {
	r := &report{lines: map[string]int{}}
	a.apply(r, spec.ProtoReflect(), "", a.Path)
	return r.err(a.File)
}

func (a Assignment) apply(r *report, m protoreflect.Message, parent, path string) {
	name, rest, nested := strings.Cut(path, ".")
	switch f := m.Descriptor().Fields().ByJSONName(name); {
	case f == nil:
		r.decodeMessage(parent, &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{encodeText(name), encodeText("x")}}, m.New())
	case nested && f.IsMap() && a.Operator == "-":
		m.Mutable(f).Map().Clear(protoreflect.ValueOf(rest).MapKey())
	case nested && f.IsMap() && a.Operator == "=":
		r.decodeField(a.Path, &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{encodeText(rest), encodeText(a.Value)}}, m, f)
	case nested && (!hasFields(f) || f.IsList() || f.IsMap()):
		r.add(Invalid, fieldPath(parent, name), "has no fields; assign all of it")
	case nested && a.Operator == "-" && !m.Has(f):
		a.apply(r, m.NewField(f).Message(), fieldPath(parent, name), rest) // only to check the path
	case nested:
		a.apply(r, m.Mutable(f).Message(), fieldPath(parent, name), rest)
	case a.Operator == "-":
		m.Clear(f)
	case a.Operator == "=":
		m.Clear(f)
		a.decode(r, m, f)
	case !f.IsList():
		r.add(Invalid, a.Path, "is not a list; use =")
	default:
		given := m.New()
		a.decode(r, given, f)
		a.editList(r, m.Mutable(f).List(), given.Get(f).List())
	}
}

// editList adds the given elements to list, or removes them.
func (a Assignment) editList(r *report, list, given protoreflect.List) {
	for i := range given.Len() {
		at := 0
		for at < list.Len() && !refersTo(given.Get(i), list.Get(at)) {
			at++
		}
		switch found := at < list.Len(); {
		case a.Operator == "+=" && !found:
			list.Append(given.Get(i))
		case a.Operator == "-=" && !found:
			r.add(Invalid, a.Path, "does not contain the element to remove")
		case a.Operator == "-=":
			for ; at+1 < list.Len(); at++ {
				list.Set(at, list.Get(at+1))
			}
			list.Truncate(at)
		}
	}
}

// refersTo reports whether given is a list's element, or names it. A service's source that was given as
// SOURCE/NAMESPACE is stored under the name SOURCE-NAMESPACE.
func refersTo(given, element protoreflect.Value) bool {
	if m, ok := given.Interface().(protoreflect.Message); ok {
		if s, ok := m.Interface().(*pb.ServiceSource); ok && proto.Equal(s, &pb.ServiceSource{Name: s.GetName()}) {
			name := element.Message().Interface().(*pb.ServiceSource).GetName()
			return name == s.GetName() || name == strings.ReplaceAll(s.GetName(), "/", "-")
		}
	}
	return given.Equal(element)
}

// decode stores a's value in the field f of m.
func (a Assignment) decode(r *report, m protoreflect.Message, f protoreflect.FieldDescriptor) {
	n, err := a.node(f)
	if err != nil {
		p := FileProblem(err)
		p.Path = a.Path
		r.problems = append(r.problems, p)
		return
	}
	r.lines[a.Path] = n.Line
	r.decodeField(a.Path, n, m, f)
}

// node parses a's value for the field f.
func (a Assignment) node(f protoreflect.FieldDescriptor) (*yaml.Node, error) {
	text := strings.TrimSpace(a.Value)
	structured := strings.HasPrefix(text, "{") || strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]") || strings.Contains(text, "\n") ||
		strings.Contains(text, ": ")
	n := encodeText(a.Value)
	switch {
	case f.Kind() == protoreflect.StringKind && !f.IsList():
	case structured:
		documents, err := userfile.Documents(a.File, []byte(a.Value))
		if err != nil {
			return nil, err
		}
		if len(documents) != 1 {
			return nil, errors.New("must be one YAML document; remove any ---")
		}
		if n = documents[0]; f.IsList() && n.Kind != yaml.SequenceNode {
			n = &yaml.Node{Kind: yaml.SequenceNode, Content: documents}
		}
	case f.IsList():
		n = &yaml.Node{Kind: yaml.SequenceNode}
		for item := range strings.FieldsFuncSeq(text, func(c rune) bool { return c == ',' }) {
			n.Content = append(n.Content, encodeText(item))
		}
	}
	return n, nil
}
