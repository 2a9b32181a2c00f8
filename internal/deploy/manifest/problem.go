package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Reason classifies a [Problem].
type Reason string

// Reasons for refusing a manifest.
const (
	Invalid      Reason = "Invalid"      // malformed YAML, or a missing or invalid value
	UnknownField Reason = "UnknownField" // a field that neither Fairlead nor Knative defines
	Unsupported  Reason = "Unsupported"  // a feature or restriction that Fairlead lacks
)

// Reasons for warnings.
const (
	NoEffect        Reason = "NoEffect"
	Differs         Reason = "Differs"         // the field takes effect, but not quite as on its own platform
	NeedsImage      Reason = "NeedsImage"      // the image's name looks like an example
	NeedsVolume     Reason = "NeedsVolume"     // a host must provide the storage
	NotEnforced     Reason = "NotEnforced"     // a label or annotation may be meant to restrict access
	Unauthenticated Reason = "Unauthenticated" // Cloud Run may have required credentials
)

// Problem is an error or a warning about one field.
type Problem struct {
	Line    int    // zero if unknown
	Path    string // such as "spec.traffic[0].tag"; empty for a whole document
	Reason  Reason
	Message string
}

// FileProblem converts an error of package userfile.
func FileProblem(err error) Problem {
	if e, ok := errors.AsType[*userfile.Error](err); ok {
		return Problem{Line: e.Line, Reason: Invalid, Message: e.Message}
	}
	return Problem{Reason: Invalid, Message: err.Error()}
}

// IsError reports whether the problem prevents the file from being applied.
func (p Problem) IsError() bool {
	return p.Reason == Invalid || p.Reason == UnknownField || p.Reason == Unsupported
}

// Describe formats the problem as "FILE:LINE: error: PATH: MESSAGE".
func (p Problem) Describe(file string) string {
	if p.Line > 0 {
		file = fmt.Sprintf("%s:%d", file, p.Line)
	}
	severity := "warning"
	if p.IsError() {
		severity = "error"
	}
	return file + ": " + severity + ": " + strings.TrimPrefix(p.Path+": ", ": ") + p.Message
}

func compareProblems(a, b Problem) int {
	return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Path, b.Path))
}

// report collects the problems of one document.
type report struct {
	lines    map[string]int // by path, for every field that the document sets
	problems []Problem
	set      *setState // nil unless the document is a manifest
	// configMapUses are checked once the whole file has been read.
	configMapUses []configMapUse
}

// configMapUse is a field that refers to the ConfigMap that is stored as secret.
type configMapUse struct{ path, secret string }

// add records a problem at the line of path, or of its closest ancestor if the field is absent.
func (r *report) add(reason Reason, path, format string, args ...any) {
	at := path
	for at != "" && r.lines[at] == 0 {
		at = at[:max(strings.LastIndexAny(at, ".["), 0)]
	}
	r.problems = append(r.problems, Problem{r.lines[at], path, reason, fmt.Sprintf(format, args...)})
}

// check records err, if any, with its hint.
func (r *report) check(path string, err error) {
	if input, ok := errors.AsType[*naming.InputError](err); ok && input.Hint != "" {
		r.add(Invalid, path, "%v; %s", err, input.Hint)
	} else if err != nil {
		r.add(Invalid, path, "%v", err)
	}
}

func (r *report) failed() bool { return slices.ContainsFunc(r.problems, Problem.IsError) }

// exactlyOne reports whether exactly one of the named alternatives is set, and records an error if not.
func (r *report) exactlyOne(path, names string, set ...bool) bool {
	first := slices.Index(set, true)
	ok := first >= 0 && !slices.Contains(set[first+1:], true)
	if !ok {
		r.add(Invalid, path, "set exactly one of %s", names)
	}
	return ok
}

func fieldPath(parent, name string) string { return strings.TrimPrefix(parent+"."+name, ".") }

func elementPath(parent string, key any) string { return fmt.Sprintf("%s[%v]", parent, key) }
