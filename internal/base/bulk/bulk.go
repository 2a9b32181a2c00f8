// Package bulk decodes the messages of a stream of data without allocating memory for each. Package proto allocates a
// copy of every bytes field, and at a gigabyte a second, collecting those costs more than the transfer.
package bulk

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Decoder decodes one message at a time. The zero value is ready for use.
type Decoder struct{ encoded []byte }

// Decode is like [proto.Unmarshal] for the size bytes that fill writes. The bytes fields of m are valid only until the next call.
func (d *Decoder) Decode(m proto.Message, size int, fill func([]byte) int) error {
	d.encoded = slices.Grow(d.encoded[:0], size)[:size]
	fill(d.encoded)
	proto.Reset(m)
	if setOnlyField(m.ProtoReflect(), d.encoded) {
		return nil
	}
	return proto.Unmarshal(d.encoded, m)
}

// maxDepth limits the messages that may enclose the data.
const maxDepth = 2

// setOnlyField reports whether encoded has nothing but one bytes field, perhaps within other messages. It then makes
// that field of m refer to it.
func setOnlyField(m protoreflect.Message, encoded []byte) bool {
	for range maxDepth {
		number, wireType, n := protowire.ConsumeTag(encoded)
		field := m.Descriptor().Fields().ByNumber(number)
		if n < 0 || wireType != protowire.BytesType || field == nil || field.Cardinality() == protoreflect.Repeated {
			return false
		}
		value, length := protowire.ConsumeBytes(encoded[n:])
		if n+length != len(encoded) || length < 0 {
			return false
		}
		switch field.Kind() {
		case protoreflect.BytesKind:
			m.Set(field, protoreflect.ValueOfBytes(value))
			return true
		case protoreflect.MessageKind:
			m, encoded = m.Mutable(field).Message(), value
		default:
			return false
		}
	}
	return false
}
