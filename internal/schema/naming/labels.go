package naming

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
)

const (
	maxLabels          = 32
	maxAnnotationBytes = 256 << 10 // all keys and values together
	labelName          = `[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?`
	labelHint          = "use up to 63 letters, digits, '-', '_' or '.', starting and ending with a letter or digit"
	keyHint            = labelHint + ", optionally prefixed by DOMAIN/"
)

// Labels follow the Kubernetes syntax, so that they can be imported unchanged.
var (
	labelKey   = LazyRegexp(`^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?` + labelName + `$`)
	labelValue = LazyRegexp(`^(` + labelName + `)?$`)
)

// LazyRegexp compiles pattern on first use, which keeps the cost out of every process's startup.
func LazyRegexp(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

// CheckLabels returns an error if there are too many labels, or one is not a Kubernetes label.
func CheckLabels(labels map[string]string) error {
	if len(labels) > maxLabels {
		return Invalidf("", "labels has %d entries: use at most %d", len(labels), maxLabels)
	}
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if !labelKey().MatchString(k) {
			return Invalidf("", "invalid label key %q: %s", k, keyHint)
		}
		if !labelValue().MatchString(labels[k]) {
			return Invalidf("", "invalid value %q for label %s: %s", labels[k], k, labelHint)
		}
	}
	return nil
}

// CheckAnnotations returns an error if a key is invalid or the annotations exceed 256 KiB.
func CheckAnnotations(annotations map[string]string) error {
	size := 0
	for _, k := range slices.Sorted(maps.Keys(annotations)) {
		if !labelKey().MatchString(strings.ToLower(k)) {
			return Invalidf("", "invalid annotation key %q: %s", k, keyHint)
		}
		size += len(k) + len(annotations[k])
	}
	if size > maxAnnotationBytes {
		return Invalidf("", "the annotations are too large: %d bytes (the limit is %d)", size, maxAnnotationBytes)
	}
	return nil
}

// Selector selects services by their labels. An empty Selector matches all.
type Selector []requirement

type requirement struct {
	key, value        string
	hasValue, negated bool
}

// ParseSelector parses terms of the forms KEY=VALUE, KEY!=VALUE, KEY and !KEY.
func ParseSelector(terms []string) (Selector, error) {
	var s Selector
	for _, term := range terms {
		var r requirement
		if r.key, r.value, r.hasValue = strings.Cut(strings.TrimSpace(term), "="); r.hasValue {
			r.key, r.negated = strings.CutSuffix(r.key, "!")
			r.value = strings.TrimPrefix(r.value, "=")
		} else {
			r.key, r.negated = strings.CutPrefix(r.key, "!")
		}
		if !labelKey().MatchString(r.key) || !labelValue().MatchString(r.value) {
			return nil, Invalidf("use KEY=VALUE, KEY!=VALUE, KEY or !KEY", "invalid label selector %q", term)
		}
		s = append(s, r)
	}
	return s, nil
}

// Matches reports whether labels satisfies every term.
func (s Selector) Matches(labels map[string]string) bool {
	for _, r := range s {
		value, ok := labels[r.key]
		if found := ok && (!r.hasValue || value == r.value); found == r.negated {
			return false
		}
	}
	return true
}
