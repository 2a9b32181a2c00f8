package compose

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// repeat joins n copies of format, in which %[1]d is the number of the copy and %[2]d the next.
func repeat(n int, format string) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format+"%.0[3]s", i, i+1, "")
	}
	return text.String()
}

// allocated returns the bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestTranslate_RefusesWhatIsBeyondALimitCheaply(t *testing.T) {
	const one = "services: {a: {image: a}}\n"
	large := strings.Repeat("x", 900_000)
	for name, c := range map[string]struct{ archive, want string }{
		"services": {"services:\n" + repeat(maxServices+1, "  s%[1]d: {image: a}\n"), "more than 200 services"},
		"services in included files": {
			"include:\n" + repeat(maxServices+1, "  - %[1]d.yaml\n") + repeat(maxServices+1, "-- %[1]d.yaml --\nservices: {s%[1]d: {image: a}}\n"),
			"more than 200 services",
		},
		"includes that double": {
			"include: [0.yaml]\n" + repeat(40, "-- %[1]d.yaml --\ninclude: [%[2]d.yaml, %[2]d.yaml]\n") + "-- 40.yaml --\n" + one,
			"more than 500 files",
		},
		"documents":           {repeat(maxDocuments+1, "---\n"+one), "more than 500 files"},
		"aliases that double": {one + "x-0: &a0 [a]\n" + repeat(40, "x-%[2]d: &a%[2]d [*a%[1]d, *a%[1]d]\n"), "aliases expanded"},
		"aliases in an extended file": {
			"services: {b: {extends: {file: a.yaml, service: a}}}\n-- a.yaml --\n" + one + "x-0: &a0 [a]\n" + repeat(40, "x-%[2]d: &a%[2]d [*a%[1]d, *a%[1]d]\n"),
			"aliases expanded",
		},
		"a repeated variable": {"services: {a: {image: a, command: '" + strings.Repeat("$A ", 100_000) + "'}}\n-- .env --\nA=" + large, "larger than 16 MiB"},
		"variables in a line": {"services: {a: {image: a, command: '" + strings.Repeat("${A:-b}", 20_000) + "'}}", "more than 200 variables"},
		"a shared env_file":   {"services:\n" + repeat(100, "  s%[1]d: {image: a, env_file: a.env}\n") + "-- a.env --\nA=" + large, "larger than 16 MiB"},
		"a shared file":       {"services:\n" + repeat(100, "  s%[1]d: {image: a, volumes: ['./a.ini:/a.ini:ro']}\n") + "-- a.ini --\n" + large, "larger than 16 MiB"},
		"ranges of ports":     {"services:\n" + repeat(100, "  s%[1]d: {image: a, ports: ['1-65535:1-65535/udp']}\n"), "more than 100000 ports"},
	} {
		file := writeProject(t, c.archive)
		bytes := allocated(func() {
			app, problems := Translate(t.Context(), []File{file}, Options{})
			if got := fmt.Sprint(problems); app != nil || !strings.Contains(got, c.want) {
				t.Errorf("%s: problems = %.300s, want %q", name, got, c.want)
			}
		})
		if bytes > 512<<20 {
			t.Errorf("%s: the refusal allocated %d MiB in all", name, bytes>>20)
		}
	}
}

// callingServices returns a project of n private services, each of which calls the next, on a network of the two.
func callingServices(n int) string {
	return "services:\n" + repeat(n, "  s%[1]d: {image: a, expose: [80], networks: [n%[1]d, n%[2]d], environment: {A: b, NEXT_URL: 'http://s%[2]d'}}\n") +
		"networks:\n" + repeat(n+1, "  n%[1]d:\n")
}

func TestTranslate_CostIsLinear(t *testing.T) {
	cost := func(services int) uint64 {
		file := writeProject(t, callingServices(services))
		return allocated(func() {
			if app, problems := Translate(t.Context(), []File{file}, Options{}); app == nil {
				t.Fatal(problems)
			}
		})
	}
	cost(1) // compiles the schema
	if usual, tenfold := cost(maxServices/10), cost(maxServices); tenfold > 15*usual {
		t.Errorf("ten times the services allocate %d bytes instead of %d", tenfold, usual)
	}
}
