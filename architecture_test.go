// Package architecture checks the repository's import rules and documentation coverage.
package architecture

import (
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/fairlead-platform/fairlead/"

// forbidden lists, for each subtree, the subtrees that its non-test code must not depend on,
// directly or indirectly. The "internal/" prefix is omitted. Every subtree must have an entry.
var forbidden = map[string]string{
	"view":      "api platform model control dataplane resolver discovery deploy server daemon cli",
	"platform":  "model control dataplane resolver discovery deploy server daemon cli",
	"model":     "platform/store control dataplane resolver discovery deploy server daemon cli",
	"control":   "dataplane resolver discovery deploy server daemon cli",
	"dataplane": "platform/store control discovery deploy server daemon cli",
	"resolver":  "platform/store control discovery deploy server daemon cli",
	"mtls":      "platform/store model control dataplane resolver discovery deploy server daemon cli",
	"discovery": "dataplane resolver deploy server daemon cli",
	"deploy":    "dataplane resolver discovery server daemon cli",
	"console":   "platform/store model control dataplane resolver discovery deploy server daemon cli",
	"server":    "daemon cli",
	"daemon":    "cli",
	"cli":       "platform/store control server",

	"api": "", "cmd": "", "e2e": "", "examples": "", "scripts": "", "testutil": "",
}

// pure packages hold the core rules. They depend on no third-party module.
var pure = []string{
	"view", "model/routetable", "model/routing", "model/slo", "model/fleet", "model/policy",
	"deploy/saga", "deploy/rollout", "deploy/workload/service", "deploy/explain", "deploy/exposure",
	"discovery/assemble", "discovery/eligibility", "discovery/registry",
	"dataplane/admission", "dataplane/gateway/dispatch", "dataplane/outlier", "dataplane/viewcache",
}

type goPackage struct {
	ImportPath, Dir, Doc                     string
	Deps, GoFiles, TestGoFiles, XTestGoFiles []string
}

func shortName(importPath string) string {
	return strings.TrimPrefix(strings.TrimPrefix(importPath, module), "internal/")
}

func listPackages(t *testing.T) []goPackage {
	t.Helper()
	return listPackagesWithTags(t, "integration,slow,privileged,cloud,xds")
}

func listPackagesWithTags(t *testing.T, tags string) (all []goPackage) {
	t.Helper()
	out, err := exec.Command("go", "list", "-tags="+tags,
		"-json=ImportPath,Dir,Doc,Deps,GoFiles,TestGoFiles,XTestGoFiles", "./...").Output()
	if err != nil {
		t.Fatalf("cannot list packages: %v", err)
	}
	for dec := json.NewDecoder(strings.NewReader(string(out))); dec.More(); {
		var p goPackage
		if err := dec.Decode(&p); err != nil {
			t.Fatal(err)
		}
		if p.ImportPath+"/" != module {
			all = append(all, p)
		}
		// Reading the directory invalidates the cached test result when a file changes.
		if _, err := os.ReadDir(p.Dir); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func (p goPackage) testSource(t *testing.T) (text string) {
	for _, f := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
		text += readFile(t, filepath.Join(p.Dir, f))
	}
	return text
}

func TestImportRules(t *testing.T) {
	purePackages := 0
	for _, p := range listPackages(t) {
		name := shortName(p.ImportPath)
		area, _, _ := strings.Cut(name, "/")
		rule, ok := forbidden[area]
		if !ok {
			t.Errorf("%s has no import rule", name)
		}
		if area != "testutil" && !strings.HasSuffix(name, "test") {
			rule += " testutil"
		}
		isPure := slices.Contains(pure, name)
		if isPure {
			purePackages++
		}
		for _, dep := range p.Deps {
			if !strings.HasPrefix(dep, module) {
				if domain, _, _ := strings.Cut(dep, "/"); isPure && strings.Contains(domain, ".") {
					t.Errorf("pure package %s depends on %s", name, dep)
					break
				}
				continue
			}
			for subtree := range strings.FieldsSeq(rule) {
				if strings.HasPrefix(shortName(dep)+"/", subtree+"/") {
					t.Errorf("%s must not depend on %s", name, shortName(dep))
				}
			}
		}
	}
	if purePackages != len(pure) {
		t.Errorf("found %d pure packages, want %d", purePackages, len(pure))
	}
}

// TestClientIsPortable catches the usual reasons why the client stops compiling for macOS and Windows,
// without the minutes that compiling takes. Put system-specific code in a file such as x_linux.go.
func TestClientIsPortable(t *testing.T) {
	list := exec.Command("go", "list", "-deps", "-f",
		`{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}`, "./cmd/fairlead")
	list.Env, list.Stderr = append(os.Environ(), "GOOS=windows"), t.Output()
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("cannot list the client's files: %v", err)
	}
	systemCall := regexp.MustCompile(`"golang.org/x/sys/unix"|\bsyscall\.\w+`)
	portable := regexp.MustCompile(`^syscall\.(E[A-Z]+|Errno|RawConn|SIGHUP|SIGINT|SIGTERM)$`)
	for line := range strings.Lines(string(out)) {
		file := strings.TrimSpace(line)
		for _, use := range systemCall.FindAllString(readFile(t, file), -1) {
			if !portable.MatchString(use) && !strings.HasSuffix(file, "_windows.go") {
				t.Errorf("%s is part of the Windows client, but uses %s", file, use)
			}
		}
	}
}

func TestPackagesAreDocumented(t *testing.T) {
	architecture := readFile(t, "ARCHITECTURE.md")
	for _, p := range listPackages(t) {
		name := shortName(p.ImportPath)
		if strings.HasPrefix(name, "api/") || len(p.GoFiles) == 0 {
			continue
		}
		if p.Doc == "" {
			t.Errorf("%s has no package comment", name)
		}
		listed := regexp.MustCompile("[`/]" + path.Base(name) + "`").MatchString(architecture)
		if !listed && !strings.Contains(name, "test") {
			t.Errorf("ARCHITECTURE.md does not list %s", name)
		}
	}
}

func TestNoSkippedTests(t *testing.T) {
	skip := regexp.MustCompile(`\b[tf]\.Skip`)
	for _, p := range listPackages(t) {
		if skip.MatchString(p.testSource(t)) {
			t.Errorf("%s skips a test: use a tier's build tag instead", p.ImportPath)
		}
	}
}

// See telemetry.GaugeFunc for the deadlock that this prevents.
func TestNoPrometheusValueFuncs(t *testing.T) {
	call := regexp.MustCompile(`prometheus\.New(Gauge|Counter|Untyped)Func\(`)
	for _, p := range listPackages(t) {
		for _, f := range p.GoFiles {
			if call.MatchString(readFile(t, filepath.Join(p.Dir, f))) {
				t.Errorf("%s/%s: use telemetry.GaugeFunc or telemetry.CounterFunc", p.ImportPath, f)
			}
		}
	}
}

// TestRaceExemptionsRunInFastTier checks that scripts/race-exempt.txt removes no test from CI.
func TestRaceExemptionsRunInFastTier(t *testing.T) {
	testFunc := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	// count returns the number of tests for each name and for each package.
	count := func(tags string) map[string]int {
		n := map[string]int{}
		for _, p := range listPackagesWithTags(t, tags) {
			for _, m := range testFunc.FindAllStringSubmatch(p.testSource(t), -1) {
				n[m[1]]++
				n["./"+strings.TrimPrefix(p.ImportPath, module)]++
			}
		}
		return n
	}
	fast, integration := count(""), count("integration")
	for line := range strings.Lines(readFile(t, "scripts/race-exempt.txt")) {
		switch entry := strings.TrimSuffix(line, "\n"); {
		case entry == "" || entry[0] == '#':
		case entry == ".": // this package, which listPackages omits
		case fast[entry] == 0:
			t.Errorf("%q matches no test that `make test` runs", entry)
		case integration[entry] != fast[entry]:
			t.Errorf("%s also matches a test with the tag integration, which would not run in CI", entry)
		case entry[0] != '.' && fast[entry] > 1:
			t.Errorf("%s matches tests in several packages: rename one", entry)
		}
	}
}

// TestDocReferences checks that the tests, packages and links in the documentation exist.
func TestDocReferences(t *testing.T) {
	testName := regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w+`)
	repoPath := regexp.MustCompile("`((?:internal|docs)/[\\w/.-]+)`")
	link := regexp.MustCompile(`\]\(([\w/.-]+)[#)]`)
	source := readFile(t, "architecture_test.go")
	for _, p := range listPackages(t) {
		source += p.testSource(t)
	}
	for _, pattern := range []string{"*.md", "*/*.md", "docs/*/*.md"} {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			text := readFile(t, file)
			for _, name := range testName.FindAllString(text, -1) {
				if !strings.Contains(source, "func "+name+"(") {
					t.Errorf("%s refers to unknown test %s", file, name)
				}
			}
			for re, dir := range map[*regexp.Regexp]string{repoPath: ".", link: filepath.Dir(file)} {
				for _, m := range re.FindAllStringSubmatch(text, -1) {
					if _, err := os.Stat(filepath.Join(dir, m[1])); err != nil {
						t.Errorf("%s refers to missing file %s", file, m[1])
					}
				}
			}
		}
	}
}

// Every row of a "Cannot" table in the threat model must name a test that exists.
func TestSecurityClaimsHaveTests(t *testing.T) {
	var source strings.Builder
	for _, p := range listPackages(t) {
		source.WriteString(p.testSource(t))
	}
	testName := regexp.MustCompile("`(Test\\w+)`")
	claims := 0
	for line := range strings.Lines(readFile(t, "SECURITY.md")) {
		if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| Cannot |") {
			continue
		}
		claims++
		names := testName.FindAllStringSubmatch(line, -1)
		if len(names) == 0 {
			t.Errorf("this claim names no test: %s", line)
		}
		for _, name := range names {
			if !strings.Contains(source.String(), "func "+name[1]+"(") {
				t.Errorf("the test %s does not exist", name[1])
			}
		}
	}
	if claims == 0 {
		t.Error("SECURITY.md has no claims")
	}
}
