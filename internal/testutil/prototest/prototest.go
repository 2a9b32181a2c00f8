// Package prototest simulates the messages of a newer server.
package prototest

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
)

// knownMaps names the map fields that every client knows.
var knownMaps = []string{"labels", "annotations", "env", "headers", "service_aliases", "host_selector", "empty_dir_names", "extended_resources"}

// FillAsNewerServer fills m as a later version of the server might, and returns m. It sets every
// field, uses undefined enum values and adds unknown fields. It fails the test if m has a field with
// no stable encoding order, such as a oneof.
func FillAsNewerServer[M proto.Message](t testing.TB, m M) M {
	r := m.ProtoReflect()
	for i := range r.Descriptor().Fields().Len() {
		switch f := r.Descriptor().Fields().Get(i); {
		case f.IsMap() && slices.Contains(knownMaps, string(f.Name())):
			for _, k := range []string{"b", "", "a"} {
				value := protoreflect.ValueOf(k)
				if f.MapValue().Kind() == protoreflect.Int64Kind {
					value = protoreflect.ValueOf(int64(len(k) + 1))
				}
				r.Mutable(f).Map().Set(protoreflect.ValueOf(k).MapKey(), value)
			}
		case f.IsMap() || f.ContainingOneof() != nil || int(f.Number()) > r.Descriptor().Fields().Len():
			t.Fatalf("%s: a new field must take the next number and not be a map or oneof", f.FullName())
		case f.IsList():
			list := r.Mutable(f).List()
			list.Append(sampleValue(t, f, list.NewElement()))
		default:
			r.Set(f, sampleValue(t, f, r.NewField(f)))
		}
	}
	if r.Descriptor().ParentFile().Package() == "fairlead.v1" {
		r.SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 100, protowire.BytesType), "\xff"))
	}
	return m
}

// sampleValue returns a non-default value for field f. For a message field, it fills in emptyValue.
func sampleValue(t testing.TB, f protoreflect.FieldDescriptor, emptyValue protoreflect.Value) protoreflect.Value {
	if f.Message() != nil {
		FillAsNewerServer(t, emptyValue.Message().Interface())
		return emptyValue
	}
	n := f.Number()
	return protoreflect.ValueOf(map[string]any{
		"string": string(f.Name()), "bool": true, "enum": protoreflect.EnumNumber(99),
		"int32": int32(-n), "int64": int64(-n), "uint32": uint32(n), "uint64": uint64(n),
	}[f.Kind().String()])
}

// Bytes returns the deterministic encoding of m.
func Bytes(t testing.TB, m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// NewerView returns a view as a later version of the server might send it. Its digest is computed
// from the protobuf library's encoding, so tests can use it to check Fairlead's own encoder.
func NewerView(t testing.TB, service string) *pb.ViewChange {
	e, z, a := FillAsNewerServer(t, &pb.Endpoint{}), FillAsNewerServer(t, &pb.ZoneStatus{}), FillAsNewerServer(t, &pb.ViewAttributes{})
	a.AllowedCallers, a.CallersWithPaths = []string{"caller/*"}, []string{"caller/*", "relay/*"}
	p := &pb.ViewChange{Service: service}
	var d viewdiff.Digest
	for prefix, m := range map[byte]proto.Message{'s': p, 'e': e, 'z': z, 'a': a} {
		d = d.Add(viewdiff.Hash(append([]byte{prefix}, Bytes(t, m)...)))
	}
	p.Counter, p.Put, p.Zones, p.Attributes, p.Digest = 1, []*pb.Endpoint{e}, []*pb.ZoneStatus{z}, a, d.Bytes()
	return p
}
