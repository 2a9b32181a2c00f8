package rules

import (
	"encoding/hex"
	"iter"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// decodePath returns the form in which paths are compared. It decodes every escape except that of a slash,
// which is part of its segment.
func decodePath(path string) string {
	if !strings.Contains(path, "%") {
		return path
	}
	out := make([]byte, 0, len(path))
	for i := 0; i < len(path); i++ {
		var b [1]byte
		if path[i] != '%' || i+3 > len(path) {
			out = append(out, path[i])
		} else if _, err := hex.Decode(b[:], []byte(path[i+1:i+3])); err != nil {
			out = append(out, '%')
		} else if i += 2; b[0] == '/' {
			out = append(out, "%2F"...)
		} else {
			out = append(out, b[0])
		}
	}
	return string(out)
}

// normalizations are the steps that some servers take before they route a path, in their usual order.
var normalizations = []func(string) string{
	func(p string) string {
		if end := strings.IndexAny(p, "#?\x00"); end >= 0 {
			return p[:end]
		}
		return p
	},
	func(p string) string { return strings.ReplaceAll(p, "%2F", "/") },
	func(p string) string { return strings.ReplaceAll(p, `\`, "/") },
	eachSegment(func(out []string, s string, _ bool) []string { // path parameters, as in /admin;v=1
		name, _, _ := strings.Cut(s, ";")
		return append(out, name)
	}),
	eachSegment(func(out []string, s string, last bool) []string { // repeated slashes
		if s == "" && !last {
			return out
		}
		return append(out, s)
	}),
	eachSegment(func(out []string, s string, last bool) []string { // RFC 3986, 5.2.4
		if !isDotSegment(s) {
			return append(out, s)
		}
		if s == ".." && len(out) > 0 {
			out = out[:len(out)-1]
		}
		if last {
			return append(out, "")
		}
		return out
	}),
}

func eachSegment(add func(out []string, segment string, last bool) []string) func(string) string {
	return func(path string) string {
		var out []string
		segments := strings.Split(strings.TrimPrefix(path, "/"), "/")
		for i, s := range segments {
			out = add(out, s, i == len(segments)-1)
		}
		return "/" + strings.Join(out, "/")
	}
}

func isDotSegment(s string) bool { return s == "." || s == ".." }

// otherReadings yields the paths that a server could take a decoded path to mean. Most paths have none.
func otherReadings(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if !strings.ContainsAny(path, "#?\x00%\\;") && !strings.Contains(path, "//") && !strings.Contains(path, "/.") {
			return
		}
		readings := []string{path}
		for _, normalize := range normalizations {
			for _, known := range readings {
				if next := normalize(known); !slices.Contains(readings, next) {
					if readings = append(readings, next); !yield(next) {
						return
					}
				}
			}
		}
	}
}

var (
	parentSegment = regexp.MustCompile(`(?:[/\\]|%2F)\.\.(?:$|[/\\;#?\x00]|%2F)`)
	oddAuthority  = regexp.MustCompile(`(?s)^/\\|^//.*[#?\x00%\\;]`)
)

// leavesPrefix reports whether a server could resolve a ".." in a decoded path.
func leavesPrefix(path string) bool {
	return strings.Contains(path, "..") && parentSegment.MatchString(path)
}

// isUnpredictable reports whether a decoded path may have readings besides [otherReadings]. What a ".." removes, or where
// an authority ends, depends on which steps a server takes before it decodes the path, and which after.
func isUnpredictable(path string) bool {
	return leavesPrefix(path) || len(path) > 1 && (path[1] == '/' || path[1] == '\\') && oddAuthority.MatchString(path)
}

// withoutAuthority returns what a URL parser takes for the path of //HOST/PATH. ok is false for any other path.
func withoutAuthority(path string) (_ string, ok bool) {
	if !strings.HasPrefix(path, "//") {
		return "", false
	}
	_, rest, _ := strings.Cut(strings.TrimLeft(path, "/"), "/")
	return "/" + rest, true
}

// trimSpace removes what some server takes for white space from the end of a path. Invalid UTF-8 may be a space in Latin-1.
func trimSpace(path string) string {
	return strings.TrimRightFunc(path, func(r rune) bool {
		return r <= ' ' || r == '/' || r == utf8.RuneError || r == '\uFEFF' || unicode.IsSpace(r)
	})
}

// replacePrefix returns an encoded path with a replacement for the segments that prefix matched.
func replacePrefix(path, prefix, replacement string) string {
	for range strings.Count(prefix, "/") {
		if next := strings.IndexByte(path[min(1, len(path)):], '/'); next >= 0 {
			path = path[next+1:]
		} else {
			path = ""
		}
	}
	if path = strings.TrimRight(replacement, "/") + path; path == "" {
		return "/"
	}
	return path
}
