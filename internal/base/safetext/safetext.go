// Package safetext escapes the characters with which a user's text could command a terminal, break a line, or change the order in
// which a reader sees what surrounds it.
package safetext

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// isUnsafe reports whether r is a control character, sets the direction of text, or separates lines.
func isUnsafe(r rune) bool {
	if r < utf8.RuneSelf {
		return unicode.IsControl(r)
	}
	return unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

func isUnsafeInLines(r rune) bool { return r != '\n' && r != '\t' && isUnsafe(r) }

// Lines escapes text that may have several lines, and tabs.
func Lines(text string) string { return escape(text, isUnsafeInLines) }

// Line escapes text that must stay within one line, or one cell of a table.
func Line(text string) string { return escape(text, isUnsafe) }

func escape(text string, unsafe func(rune) bool) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, unsafe) { // some terminals obey a lone byte
		return text
	}
	var out strings.Builder
	for _, r := range text {
		switch {
		case !unsafe(r):
			out.WriteRune(r)
		case r == '\n':
			out.WriteString(`\n`)
		case r == '\t':
			out.WriteString(`\t`)
		case r < utf8.RuneSelf:
			fmt.Fprintf(&out, `\x%02x`, r)
		default:
			fmt.Fprintf(&out, `\u%04x`, r)
		}
	}
	return out.String()
}

// JSON escapes what encoders leave as it is. The result has the same value as encoded.
func JSON(encoded []byte) []byte {
	needsEscape := func(r rune) bool { return r > '~' && isUnsafe(r) } // only strings can have these
	if !bytes.ContainsFunc(encoded, needsEscape) {
		return encoded
	}
	var out []byte
	for _, r := range string(encoded) {
		if needsEscape(r) {
			out = fmt.Appendf(out, `\u%04x`, r)
		} else {
			out = utf8.AppendRune(out, r)
		}
	}
	return out
}

// JSONWriter applies [JSON] to each write, which must end between characters.
type JSONWriter struct{ To io.Writer }

func (w JSONWriter) Write(p []byte) (int, error) {
	if _, err := w.To.Write(JSON(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}
