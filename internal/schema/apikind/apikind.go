// Package apikind describes the kinds of configuration that resource.proto declares. The control plane,
// the manifest format and the CLI all derive their handling of a kind from it.
package apikind

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Singleton is the name of the only resource of a singleton kind.
const Singleton = "default"

// Hidden stands for the value of a credential. In a request, it keeps the stored value.
const Hidden = "(hidden)"

// ReasonStaleVersion is the reason of the conflict that a write with an old version causes.
const ReasonStaleVersion = "StaleVersion"

// ReasonSetReapplied is the reason of the conflict for a deferred prune that a later apply has canceled.
const ReasonSetReapplied = "SetReapplied"

// ReasonGatewaysPending is the reason of the note on a change that is stored, but that some gateways have not confirmed.
const ReasonGatewaysPending = "GatewaysPending"

// Kind is one kind of resource.
type Kind struct {
	*pb.KindRule
	field protoreflect.FieldDescriptor // in Resource
}

func oneof(name protoreflect.Name) protoreflect.OneofDescriptor {
	return (*pb.Resource)(nil).ProtoReflect().Descriptor().Oneofs().ByName(name)
}

// All returns the kinds in the order in which they are applied.
var All = sync.OnceValue(func() (all []*Kind) {
	for fields, i := oneof("spec").Fields(), 0; i < fields.Len(); i++ {
		all = append(all, &Kind{proto.GetExtension(fields.Get(i).Options(), pb.E_Kind).(*pb.KindRule), fields.Get(i)})
	}
	return all
})

func find(match func(*Kind) bool) *Kind {
	if i := slices.IndexFunc(All(), match); i >= 0 {
		return All()[i]
	}
	return nil
}

// Lookup returns the kind with a name or alias, or nil. It ignores case, hyphens and a plural's s.
func Lookup(name string) *Kind {
	name = strings.ReplaceAll(name, "-", "")
	return find(func(k *Kind) bool {
		return slices.ContainsFunc(append([]string{k.GetName()}, k.GetAliases()...), func(known string) bool {
			return strings.EqualFold(name, known) || strings.EqualFold(name, known+"s")
		})
	})
}

// Parse is like [Lookup], but returns a [*naming.InputError] for an unknown kind.
func Parse(name string) (*Kind, error) {
	if k := Lookup(name); k != nil {
		return k, nil
	}
	var names []string
	for _, k := range All() {
		names = append(names, k.String())
	}
	return nil, naming.Invalidf("the kinds are "+strings.Join(names, ", "), "unknown kind %q", name)
}

// For returns the kind whose spec has the type of m, or nil.
func For(m proto.Message) *Kind {
	return find(func(k *Kind) bool { return k.Spec() == m.ProtoReflect().Descriptor() })
}

// SpecOf returns the kind and spec of r. Both are nil if it has no spec.
func SpecOf(r *pb.Resource) (*Kind, proto.Message) {
	if m := member(r, "spec"); m != nil {
		return For(m), m
	}
	return nil, nil
}

// StatusOf returns the status of r, or nil.
func StatusOf(r *pb.Resource) proto.Message { return member(r, "status") }

func member(r *pb.Resource, name protoreflect.Name) proto.Message {
	if f := r.ProtoReflect().WhichOneof(oneof(name)); f != nil {
		return r.ProtoReflect().Get(f).Message().Interface()
	}
	return nil
}

// New returns a resource with the given spec.
func New(name string, spec proto.Message) *pb.Resource {
	r := &pb.Resource{Name: name}
	r.ProtoReflect().Set(For(spec).field, protoreflect.ValueOf(spec.ProtoReflect()))
	return r
}

// SetStatus sets the member of r's status that has the type of status.
func SetStatus(r *pb.Resource, status proto.Message) {
	for fields, i := oneof("status").Fields(), 0; i < fields.Len(); i++ {
		if f := fields.Get(i); f.Message() == status.ProtoReflect().Descriptor() {
			r.ProtoReflect().Set(f, protoreflect.ValueOf(status.ProtoReflect()))
		}
	}
}

var wordStart = regexp.MustCompile(`(.)([A-Z][a-z])`)

// String returns the kind as it is written on the command line, such as "alert-receiver". Gateway API's kinds
// are written as for kubectl.
func (k *Kind) String() string {
	if strings.HasSuffix(k.GetName(), "Route") {
		return strings.ToLower(k.GetName())
	}
	return strings.ToLower(wordStart.ReplaceAllString(k.GetName(), "$1-$2"))
}

// Ref returns KIND/NAME, or only the kind for a singleton.
func (k *Kind) Ref(name string) string {
	if k.GetSingleton() {
		return k.String()
	}
	return k.String() + "/" + name
}

// Spec describes the kind's spec.
func (k *Kind) Spec() protoreflect.MessageDescriptor { return k.field.Message() }

// NewSpec returns an empty spec.
func (k *Kind) NewSpec() proto.Message {
	return (&pb.Resource{}).ProtoReflect().NewField(k.field).Message().Interface()
}

// EditCredentials replaces each credential that is set in spec with the result of edit. path joins the
// fields' JSON names with dots. An element of a list is identified by its first field, or else by its index.
func EditCredentials(spec proto.Message, edit func(path, value string) string) {
	m := spec.ProtoReflect()
	for _, f := range credentialFields(m.Descriptor()) {
		switch v := m.Get(f); {
		case !m.Has(f):
		case f.Message() == nil:
			if edited := edit(f.JSONName(), v.String()); edited != v.String() {
				m.Set(f, protoreflect.ValueOf(edited))
			}
		case f.IsList():
			for i := range v.List().Len() {
				element, key := v.List().Get(i).Message(), "#"+strconv.Itoa(i)
				if fields := element.Descriptor().Fields(); fields.Len() > 0 && fields.Get(0).Kind() == protoreflect.StringKind {
					key = cmp.Or(element.Get(fields.Get(0)).String(), key)
				}
				EditCredentials(element.Interface(), func(path, value string) string { return edit(f.JSONName()+"["+key+"]."+path, value) })
			}
		default:
			EditCredentials(v.Message().Interface(), func(path, value string) string { return edit(f.JSONName()+"."+path, value) })
		}
	}
}

// Credentials returns the credentials that are set in spec, by path.
func Credentials(spec proto.Message) map[string]string {
	all := map[string]string{}
	EditCredentials(spec, func(path, value string) string {
		all[path] = value
		return value
	})
	return all
}

// Fields returns the values that are set in m by path, as JSON, except that text is not quoted. A list
// counts as one value.
func Fields(m proto.Message) map[string]string {
	all := map[string]string{}
	var add func(path string, value any)
	add = func(path string, value any) {
		if fields, ok := value.(map[string]any); ok && (len(fields) > 0 || path == "") {
			for name, v := range fields {
				add(strings.TrimPrefix(path+"."+name, "."), v)
			}
		} else if all[path], ok = value.(string); !ok {
			text, _ := json.Marshal(value) // it was decoded from JSON
			all[path] = string(text)
		}
	}
	var root map[string]any
	if text, err := protojson.Marshal(m); err == nil && json.Unmarshal(text, &root) == nil {
		add("", root)
	}
	return all
}

// Declared returns KIND/NAME for each resource, secret and workload in req. Every resource must have a spec.
func Declared(req *pb.ApplyResourcesRequest) (keys []string) {
	for _, r := range req.GetResources() {
		if k, _ := SpecOf(r); k.GetSingleton() {
			keys = append(keys, k.GetName()+"/"+cmp.Or(r.GetName(), Singleton))
		} else {
			keys = append(keys, k.GetName()+"/"+r.GetName())
		}
	}
	for _, s := range req.GetSecrets() {
		keys = append(keys, "Secret/"+s.GetName())
	}
	for _, name := range req.GetKeptSecrets() {
		keys = append(keys, "Secret/"+name)
	}
	for _, j := range req.GetJobs() {
		keys = append(keys, "Workload/"+j.GetJob())
	}
	for _, d := range req.GetDeploys() {
		keys = append(keys, "Workload/"+d.GetService())
	}
	return keys
}

var credentialFieldCache sync.Map // by message descriptor

// credentialFields returns the fields of a message that are credentials, or may contain some. No spec is recursive.
func credentialFields(d protoreflect.MessageDescriptor) (fields []protoreflect.FieldDescriptor) {
	if known, ok := credentialFieldCache.Load(d); ok {
		return known.([]protoreflect.FieldDescriptor)
	}
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		if proto.GetExtension(f.Options(), pb.E_Credential).(bool) || f.Message() != nil && !f.IsMap() &&
			f.Message().ParentFile().Package() == d.ParentFile().Package() && len(credentialFields(f.Message())) > 0 {
			fields = append(fields, f)
		}
	}
	credentialFieldCache.Store(d, fields)
	return fields
}
