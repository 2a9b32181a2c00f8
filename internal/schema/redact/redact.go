// Package redact removes secret values from text that others will read, such as logs and audit records.
package redact

import (
	"encoding/json"
	"net/url"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	placeholder = "[redacted]"
	// minSecretBytes is the length below which a value is too likely to occur by chance.
	minSecretBytes = 4
	// minFragmentBytes is the length from which the start of a value is redacted without the rest.
	minFragmentBytes = 16
)

// Redactor removes secret values from text. It recognizes them in JSON and in
// URLs, but in no other encoding. The zero value removes nothing.
type Redactor struct {
	byPrefix map[string][]string // values, by their first minSecretBytes bytes
	starts   *[1 << 16]bool      // has their first two bytes, which spares most of a log the map
	// TokenPrefix, if set, begins the instance's token for the host's API. That needs no table, which most instances lack.
	TokenPrefix string
}

// commonWords are settings that often share a secret with credentials. Hiding them would only garble logs.
var commonWords = strings.Fields("true false null none debug info warn warning error production staging development localhost")

// Add registers each line of a value, because output is quoted line by line.
func (r *Redactor) Add(value string) {
	for line := range strings.Lines(value) {
		line = strings.TrimSpace(line)
		if len(line) < minSecretBytes || slices.Contains(commonWords, strings.ToLower(line)) {
			continue
		}
		quoted, _ := json.Marshal(line) // a string can always be encoded
		for _, form := range []string{line, string(quoted[1 : len(quoted)-1]), url.QueryEscape(line)} {
			r.register(form)
		}
		if u, err := url.Parse(line); err == nil {
			password, _ := u.User.Password()
			r.Add(password)
		}
	}
}

func (r *Redactor) register(text string) {
	if r.byPrefix == nil {
		r.byPrefix, r.starts = map[string][]string{}, new([1 << 16]bool)
	}
	r.starts[firstTwoBytes(text)] = true
	if prefix := text[:minSecretBytes]; !slices.Contains(r.byPrefix[prefix], text) {
		r.byPrefix[prefix] = append(r.byPrefix[prefix], text)
	}
}

func firstTwoBytes(text string) uint16 { return uint16(text[0])<<8 | uint16(text[1]) }

// assignment matches a line such as `NAME=VALUE`, `"name": "value",` or `name value;`.
var assignment = naming.LazyRegexp(`(?m)^[ \t]*(?:export )?"?([\w.-]+)"?(?:[ \t]*[=:][ \t]*|[ \t]+)["']?([^\s"']+?)["']?[,;]?[ \t\r]*$`)

// jsonField matches a field with a string anywhere in a line.
var jsonField = naming.LazyRegexp(`"([\w.-]+)"\s*:\s*"([^"]+)"`)

// AddAssignedCredentials parses a settings file and redacts each credential's value, because a program may log it
// without its key.
func (r *Redactor) AddAssignedCredentials(file string) {
	for _, m := range append(assignment().FindAllStringSubmatch(file, -1), jsonField().FindAllStringSubmatch(file, -1)...) {
		if workload.IsCredential(m[1], m[2]) {
			r.Add(m[2])
		}
	}
}

// AddProbeCredentials registers the credentials in a probe's query and headers. A program may log them with each request.
func (r *Redactor) AddProbeCredentials(p fleet.Probe) {
	for name, value := range p.Headers {
		if workload.IsCredential(name, value) {
			r.Add(value)
		}
	}
	for _, value := range slices.Concat(workload.QueryCredentials(p.Path), workload.CredentialsIn(p.Command)) {
		r.Add(value)
	}
}

// ForLogs returns the function that redacts a line of a log, or nil if there is nothing to hide.
func (r Redactor) ForLogs() func(string) string {
	if r.hidesNothing() {
		return nil
	}
	return r.hide
}

// Redact returns text as valid UTF-8, with each secret replaced by a placeholder.
func (r Redactor) Redact(text string) string {
	if r.hidesNothing() {
		return text
	}
	return strings.ToValidUTF8(r.hide(text), "?")
}

func (r Redactor) hidesNothing() bool { return r.byPrefix == nil && r.TokenPrefix == "" }

// signature matches the end of an instance's token.
var signature = naming.LazyRegexp(`\.[0-9a-f]{32}\b`)

func (r Redactor) hide(text string) string {
	if r.TokenPrefix != "" && strings.Contains(text, r.TokenPrefix) {
		text = signature().ReplaceAllLiteralString(text, "."+placeholder)
	}
	if r.byPrefix == nil {
		return text
	}
	var out strings.Builder
	hiddenUntil := 0
	for i := 0; i+minSecretBytes <= len(text); i++ {
		if !r.starts[firstTwoBytes(text[i:])] {
			continue
		}
		n := r.matchLength(text[i:])
		if n == 0 {
			continue
		}
		if i >= hiddenUntil {
			out.WriteString(text[hiddenUntil:i])
			out.WriteString(placeholder)
		}
		hiddenUntil = max(hiddenUntil, i+n)
	}
	if hiddenUntil == 0 {
		return text
	}
	return out.String() + text[hiddenUntil:]
}

// RedactLines returns a redacted copy of lines.
func (r Redactor) RedactLines(lines []string) (out []string) {
	for _, line := range lines {
		out = append(out, r.Redact(line))
	}
	return out
}

// matchLength returns the length of the longest secret at the start of text, or zero. The secret may
// be incomplete, because long lines are truncated.
func (r Redactor) matchLength(text string) (longest int) {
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
