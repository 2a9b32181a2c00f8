package cli

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/fairlead-platform/fairlead/internal/base/safetext"
)

// sanitize escapes control characters other than newline and tab, so that untrusted text cannot
// manipulate the terminal.
func sanitize(text string) string { return safetext.Lines(text) }

// colorParameter matches the SGR parameters for colors and emphasis, but not those that hide text or
// make it blink.
const colorParameter = `(?:[34]8;5;\d+|[34]8;2;\d+;\d+;\d+|0?[0-479]|2[1-9]|[34][0-79]|9[0-7]|10[0-7])?`

var colorSequence = regexp.MustCompile(`\x1b\[` + colorParameter + `(?:;` + colorParameter + `)*m`)

// sanitizeKeepColor is like sanitize but preserves ANSI color sequences, whose effect ends with text.
func sanitizeKeepColor(text string) string {
	if colorSequence.MatchString(text) {
		text += "\x1b[0m"
	}
	return sanitizeAroundColors(text)
}

func sanitizeAroundColors(text string) string { return escapeAroundColors(text, sanitize) }

func escapeAroundColors(text string, escape func(string) string) string {
	var out strings.Builder
	from := 0
	for _, span := range colorSequence.FindAllStringIndex(text, -1) {
		out.WriteString(escape(text[from:span[0]]) + text[span[0]:span[1]])
		from = span[1]
	}
	return out.String() + escape(text[from:])
}

// escape escapes text, except for the colors that p may have added to it.
func (p *printer) escape(text string, escape func(string) string) string {
	if p.color {
		return escapeAroundColors(text, escape)
	}
	return escape(text)
}

// terminalWriter escapes everything but colors on its way to a terminal, so that no command can forget to.
type terminalWriter struct{ raw io.Writer }

// protectTerminal returns a terminalWriter if w is a terminal, and otherwise w.
func protectTerminal(w io.Writer) io.Writer {
	if isTerminal(w) {
		return terminalWriter{w}
	}
	return w
}

func (t terminalWriter) Write(p []byte) (int, error) {
	if _, err := io.WriteString(t.raw, sanitizeAroundColors(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeControl writes a control sequence of the CLI's own.
func writeControl(w io.Writer, sequence string) { fmt.Fprint(unprotected(w), sequence) }

// unprotected undoes [protectTerminal].
func unprotected(w io.Writer) io.Writer {
	if t, ok := w.(terminalWriter); ok {
		return t.raw
	}
	return w
}

// sanitizeFields escapes the control characters in the string fields of msg, in place.
func sanitizeFields(msg proto.Message) {
	m := msg.ProtoReflect()
	for f, v := range m.Range {
		m.Set(f, sanitizeValue(v))
	}
}

// sanitizeValue returns an escaped copy of a string. It modifies a message, list or map in place.
func sanitizeValue(v protoreflect.Value) protoreflect.Value {
	switch x := v.Interface().(type) {
	case string:
		return protoreflect.ValueOfString(sanitize(x))
	case protoreflect.Message:
		sanitizeFields(x.Interface())
	case protoreflect.List:
		for i := range x.Len() {
			x.Set(i, sanitizeValue(x.Get(i)))
		}
	case protoreflect.Map:
		for key, value := range x.Range {
			x.Set(key, sanitizeValue(value))
		}
	}
	return v
}
