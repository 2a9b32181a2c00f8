package audit

import (
	"encoding/json"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const (
	// Redacted replaces a sensitive value in a recorded request.
	Redacted = "[redacted]"
	// MaxRequestBytes limits the result of [Redact].
	MaxRequestBytes = 4096
)

// Redact returns a request as JSON. It replaces bytes and the values of fields that have the option
// debug_redact or credential, but keeps the keys of maps. It shortens long strings, lists and maps until the result
// fits, so that padding one field cannot hide the others.
func Redact(request proto.Message) json.RawMessage {
	for _, l := range []limits{{1024, 32}, {256, 8}, {64, 2}, {16, 0}} {
		if out, err := json.Marshal(l.message(request.ProtoReflect())); err == nil && len(out) <= MaxRequestBytes {
			return out
		}
	}
	return json.RawMessage(`{"...":"too large"}`)
}

// limits bounds the length of each string, and of each list or map.
type limits struct{ bytes, elements int }

func (l limits) message(m protoreflect.Message) any {
	switch known := m.Interface().(type) {
	case *durationpb.Duration:
		return known.AsDuration().String()
	case *timestamppb.Timestamp:
		return known.AsTime().Format(time.RFC3339)
	}
	out := map[string]any{}
	for f, v := range m.Range {
		out[f.JSONName()] = l.field(f, v)
	}
	return out
}

func (l limits) field(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	options, _ := f.Options().(*descriptorpb.FieldOptions)
	switch sensitive := options.GetDebugRedact() || proto.GetExtension(options, pb.E_Credential).(bool); {
	case f.IsMap():
		out, n := map[string]any{}, 0
		for key, value := range v.Map().Range {
			if n++; n > l.elements {
				out["..."] = fmt.Sprintf("%d more", v.Map().Len()-l.elements)
				break
			}
			var shown any = Redacted
			if !sensitive {
				shown = l.value(f.MapValue(), value)
			}
			out[truncate(key.String(), l.bytes)] = shown
		}
		return out
	case sensitive:
		return Redacted
	case f.IsList():
		var out []any
		for i := range min(v.List().Len(), l.elements) {
			out = append(out, l.value(f, v.List().Get(i)))
		}
		if more := v.List().Len() - len(out); more > 0 {
			out = append(out, fmt.Sprintf("... %d more", more))
		}
		return out
	}
	return l.value(f, v)
}

func (l limits) value(f protoreflect.FieldDescriptor, v protoreflect.Value) any {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return l.message(v.Message())
	case protoreflect.BytesKind:
		return Redacted
	case protoreflect.StringKind:
		return truncate(v.String(), l.bytes)
	case protoreflect.EnumKind:
		if known := f.Enum().Values().ByNumber(v.Enum()); known != nil {
			return known.Name()
		}
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		if math.IsNaN(v.Float()) || math.IsInf(v.Float(), 0) { // not valid in JSON
			return v.String()
		}
	}
	return v.Interface()
}
