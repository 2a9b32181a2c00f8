package host

import (
	"net/url"
	"strings"
)

const (
	placeholder = "[redacted]"
	// minSecretBytes is the length below which a value is too likely to occur by chance.
	minSecretBytes = 4
	// minFragmentBytes is the length from which the start of a value is redacted without the rest.
	minFragmentBytes = 16
)

// redactor removes secret values from text that an instance produced. It cannot recognize values that
// the instance has encoded. The zero value removes nothing.
type redactor struct {
	byPrefix map[string][]string // values, by their first minSecretBytes bytes
}

// add registers each line of a value, because output is quoted line by line.
func (r *redactor) add(value string) {
	for line := range strings.Lines(value) {
		if line = strings.TrimSpace(line); len(line) < minSecretBytes {
			continue
		}
		if r.byPrefix == nil {
			r.byPrefix = map[string][]string{}
		}
		prefix := line[:minSecretBytes]
		r.byPrefix[prefix] = append(r.byPrefix[prefix], line)
		if u, err := url.Parse(line); err == nil {
			password, _ := u.User.Password()
			r.add(password)
		}
	}
}

// Redact returns text with each secret replaced by a placeholder.
func (r redactor) Redact(text string) string {
	if r.byPrefix == nil {
		return text
	}
	var out strings.Builder
	hiddenUntil := 0
	for i := range len(text) {
		n := r.matchLength(text[i:])
		switch {
		case i < hiddenUntil:
		case n > 0:
			out.WriteString(placeholder)
		default:
			out.WriteByte(text[i])
		}
		hiddenUntil = max(hiddenUntil, i+n)
	}
	return strings.ToValidUTF8(out.String(), "?")
}

// RedactLines returns a redacted copy of lines.
func (r redactor) RedactLines(lines []string) (out []string) {
	for _, line := range lines {
		out = append(out, r.Redact(line))
	}
	return out
}

// matchLength returns the length of the longest secret at the start of text, or zero. The secret may
// be incomplete, because long lines are truncated.
func (r redactor) matchLength(text string) (longest int) {
	for _, value := range r.byPrefix[text[:min(len(text), minSecretBytes)]] {
		n := 0
		for n < len(value) && n < len(text) && value[n] == text[n] {
			n++
		}
		if n == len(value) || n == len(text) || n >= minFragmentBytes {
			longest = max(longest, n)
		}
	}
	return longest
}
