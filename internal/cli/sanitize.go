package cli

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// sanitize escapes control characters other than newline and tab, so that untrusted text cannot
// manipulate the terminal.
func sanitize(text string) string {
	if strings.IndexFunc(text, needsEscape) < 0 {
		return text
	}
	var out strings.Builder
	for _, r := range text {
		switch {
		case !needsEscape(r):
			out.WriteRune(r)
		case r < 0x80:
			fmt.Fprintf(&out, `\x%02x`, r)
		default:
			fmt.Fprintf(&out, `\u%04x`, r)
		}
	}
	return out.String()
}

// needsEscape reports whether r is an unsafe control character or a bidirectional override.
func needsEscape(r rune) bool {
	if r == '\n' || r == '\t' {
		return false
	}
	return unicode.IsControl(r) || r >= 0x202a && r <= 0x202e || r >= 0x2066 && r <= 0x2069
}

// sanitizeKeepColor is like sanitize but preserves ANSI color sequences.
func sanitizeKeepColor(text string) string {
	colors := regexp.MustCompile("\x1b\\[[0-9;]*m")
	at := colors.FindAllStringIndex(text, -1)
	if len(at) == 0 {
		return sanitize(text)
	}
	var out strings.Builder
	from := 0
	for _, span := range at {
		out.WriteString(sanitize(text[from:span[0]]) + text[span[0]:span[1]])
		from = span[1]
	}
	return out.String() + sanitize(text[from:]) + "\x1b[0m"
}

// sanitizeFields escapes the control characters in the string fields of msg, in place.
func sanitizeFields(msg proto.Message) {
	m := msg.ProtoReflect()
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsList():
			for i := range v.List().Len() {
				if p, changed := sanitizeValue(f, v.List().Get(i)); changed {
					v.List().Set(i, p)
				}
			}
		case f.IsMap():
			v.Map().Range(func(k protoreflect.MapKey, x protoreflect.Value) bool {
				if p, changed := sanitizeValue(f.MapValue(), x); changed {
					v.Map().Set(k, p)
				}
				return true
			})
		default:
			if p, changed := sanitizeValue(f, v); changed {
				m.Set(f, p)
			}
		}
		return true
	})
}

// sanitizeValue escapes the control characters in v, a value of field f. A string is returned as an
// escaped copy. A nested message is modified in place.
func sanitizeValue(f protoreflect.FieldDescriptor, v protoreflect.Value) (escaped protoreflect.Value, isString bool) {
	switch f.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(sanitize(v.String())), true
	case protoreflect.MessageKind:
		sanitizeFields(v.Message().Interface())
	}
	return v, false
}
