// Package canonical encodes values deterministically, for computing digests. The encoding is
// protobuf, with fields in ascending order, zero values omitted and maps sorted by key.
//
// A new field must take the highest number in its message. Older programs then compute the same
// digest by appending unknown fields as received. See docs/adr/0039.
package canonical

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// Message is a deterministic protobuf encoding. Each method appends to it and returns the result.
type Message []byte

func (m Message) appendVarint(n uint64) Message { return binary.AppendUvarint(m, n) }

func (m Message) appendDelimited(field uint64, s string) Message {
	return append(m.appendVarint(field<<3|2).appendVarint(uint64(len(s))), s...)
}

// Int appends an integer or enum field.
func (m Message) Int(field uint64, n int64) Message {
	if n == 0 {
		return m
	}
	return m.appendVarint(field << 3).appendVarint(uint64(n))
}

// Bool appends a bool field.
func (m Message) Bool(field uint64, b bool) Message {
	if !b {
		return m
	}
	return m.Int(field, 1)
}

// Text appends a string field.
func (m Message) Text(field uint64, s string) Message {
	if s == "" {
		return m
	}
	return m.appendDelimited(field, s)
}

// List appends a repeated string field.
func (m Message) List(field uint64, list []string) Message {
	for _, s := range list {
		m = m.appendDelimited(field, s)
	}
	return m
}

// Packed appends a repeated uint32 field.
func (m Message) Packed(field uint64, list []uint32) Message {
	var values Message
	for _, n := range list {
		values = values.appendVarint(uint64(n))
	}
	return m.Optional(field, values)
}

// Map appends a map<string, string> field.
func (m Message) Map(field uint64, entries map[string]string) Message {
	if len(entries) == 0 {
		return m
	}
	for _, k := range slices.Sorted(maps.Keys(entries)) {
		m = m.Nested(field, Message{}.appendDelimited(1, k).appendDelimited(2, entries[k]))
	}
	return m
}

// Duration appends a google.protobuf.Duration field.
func (m Message) Duration(field uint64, d time.Duration) Message {
	return m.Text(field, string(Message{}.Int(1, int64(d/time.Second)).Int(2, int64(d%time.Second))))
}

// Nested appends a message field, even if the message is empty.
func (m Message) Nested(field uint64, sub Message) Message {
	return m.appendDelimited(field, string(sub))
}

// Optional appends a message field, unless the message is empty.
func (m Message) Optional(field uint64, sub Message) Message { return m.Text(field, string(sub)) }

// Raw appends already encoded fields that this program does not recognize. It must be called last.
func (m Message) Raw(f view.RawFields) Message { return append(m, f...) }
