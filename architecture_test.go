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

	"github.com/fairlead-platform/fairlead/internal/testutil/testcache"
)

const module = "github.com/fairlead-platform/fairlead/"

func TestMain(m *testing.M) {
	testcache.Disable() // go list reads the source
	m.Run()
}

// allowed lists, for each area, the subtrees that its non-test code may depend on, directly or indirectly,
// besides itself and the public view and api packages. The "internal/" prefix is omitted.
var allowed = map[string]string{
	"view": "", "api/fairlead": "", "base": "", "mtls": "base", "console": "base", "schema": "base", "store": "base", "bucket": "base",

	// Its steps must not follow the current types of the records that they convert.
	"migrate": "base bucket schema",

	// The data plane. The region signal may be read from a bucket.
	"stream":   "base schema bucket",
	"resolver": "base schema stream gateway/rescue",
	"gateway":  "base schema stream",
	"agent":    "base schema stream prober/netprobe gateway host/instancenet host/sockdiag",
	"relay":    "base schema stream agent/downstream",
	"prober":   "base schema discovery/eligibility",
	"host":     "base schema migrate/earlierlogs prober/netprobe deploy/image deploy/sourcedir",

	// The control plane.
	"control":   "base schema store bucket",
	"deploy":    framework,
	"discovery": framework + " stream " + deployRecords,
	"region":    framework + " stream deploy",
	"access":    framework + " stream deploy discovery",
	"external":  framework + " stream deploy discovery",
	"backup":    framework + " stream deploy discovery access region migrate",
	"api":       framework + " stream deploy discovery access region external migrate backup",
	"daemon":    framework + " stream deploy discovery access region external migrate backup api kubecontrol console gateway agent relay prober host",

	// A client of the API, inside the leader.
	"kubecontrol": framework + " stream deploy discovery access",

	"cli": "base schema bucket stream agent host prober/netprobe console migrate backup/backupfile backup/backupset backup/restic daemon/options " +
		"deploy/manifest deploy/compose deploy/exposure deploy/image deploy/sourcedir " + deployRecords,
}

const (
	framework     = "base schema store bucket control"
	deployRecords = "deploy/service deploy/volume deploy/placement deploy/health deploy/job deploy/workloadpb deploy/saga deploy/autoscale"
)

// unrestricted lists the areas that are not part of a role.
var unrestricted = []string{"cmd", "e2e", "examples", "scripts", "testutil"}

func within(name string, subtrees string) bool {
	return slices.ContainsFunc(strings.Fields(subtrees), func(s string) bool { return strings.HasPrefix(name+"/", s+"/") })
}

// pure packages hold the core rules. They depend on no third-party module.
var pure = []string{
	"view", "schema/routing", "schema/rules", "schema/slo", "schema/fleet", "schema/workload", "schema/condition", "schema/paging",
	"deploy/saga", "deploy/judge", "deploy/rollout", "deploy/service", "deploy/volume", "deploy/placement", "deploy/health", "deploy/planner", "deploy/explain",
	"discovery/assemble", "discovery/eligibility", "discovery/registry",
	"stream/admission", "stream/outlier", "stream/retrypolicy", "gateway/dispatch", "schema/policy", "deploy/exposure",
}

type goPackage struct {
	ImportPath, Dir, Doc                     string
	Deps, GoFiles, TestGoFiles, XTestGoFiles []string
	Imports                                  []string
}

func shortName(importPath string) string {
	return strings.TrimPrefix(strings.TrimPrefix(importPath, module), "internal/")
}

func listPackages(t *testing.T) (all []goPackage) {
	t.Helper()
	out, err := exec.Command("go", "list", "-tags=integration,slow,privileged,cloud,xds",
		"-json=ImportPath,Dir,Doc,Deps,Imports,GoFiles,TestGoFiles,XTestGoFiles", "./...").Output()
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

// Templates call methods by name, so the linker would keep every method, and the client would exceed its size limit.
func TestClientUsesNoTemplates(t *testing.T) {
	all := listPackages(t)
	cli := all[slices.IndexFunc(all, func(p goPackage) bool { return p.ImportPath == module+"internal/cli" })]
	for _, p := range all {
		inClient := p.ImportPath == cli.ImportPath || slices.Contains(cli.Deps, p.ImportPath)
		for _, name := range []string{"text/template", "html/template"} {
			if inClient && slices.Contains(p.Imports, name) {
				t.Errorf("%s imports %s", shortName(p.ImportPath), name)
			}
		}
	}
}

func TestImportRules(t *testing.T) {
	purePackages := 0
	for _, p := range listPackages(t) {
		name := shortName(p.ImportPath)
		area, _, _ := strings.Cut(name, "/")
		if strings.HasPrefix(name, "api/fairlead") {
			area = "api/fairlead"
		}
		rule, restricted := allowed[area]
		if !restricted && !slices.Contains(unrestricted, area) {
			t.Errorf("%s has no import rule", name)
		}
		if area == "testutil" || strings.HasSuffix(name, "test") && path.Base(name) != "attest" {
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
			if dep = shortName(dep); (restricted || within(dep, "testutil")) && !within(dep, area+" view api/fairlead "+rule) {
				t.Errorf("%s must not depend on %s", name, dep)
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

// TestFallbacksMatch finds a function that was renamed for Linux, but not in its x_other.go.
func TestFallbacksMatch(t *testing.T) {
	function := regexp.MustCompile(`(?m)^func \w+\(`)
	for _, pattern := range []string{"internal/*/*_other.go", "internal/*/*/*_other.go"} {
		fallbacks, _ := filepath.Glob(pattern)
		for _, fallback := range fallbacks {
			variants, _ := filepath.Glob(strings.TrimSuffix(fallback, "other.go") + "*.go")
			var all string
			for _, file := range variants {
				all += readFile(t, file)
			}
			for _, declaration := range function.FindAllString(readFile(t, fallback), -1) {
				if strings.Count(all, declaration) < 2 {
					t.Errorf("%s has %s...), but no file for another system does", fallback, declaration)
				}
			}
		}
	}
}

func TestPackagesAreDocumented(t *testing.T) {
	architecture := readFile(t, "ARCHITECTURE.md")
	for _, p := range listPackages(t) {
		name := shortName(p.ImportPath)
		if strings.HasPrefix(name, "api/fairlead") || len(p.GoFiles) == 0 {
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
				isReason := name == "TestAlert" // of the alert that tests a receiver
				if !isReason && !strings.Contains(source, "func "+name+"(") {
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

// Every row of a table in the threat model must have a number of its own, under which
// docs/contributing/guarantee-tests.md names tests that exist.
func TestSecurityClaimsHaveTests(t *testing.T) {
	const testsPage = "docs/contributing/guarantee-tests.md"
	var source strings.Builder
	for _, p := range listPackages(t) {
		source.WriteString(p.testSource(t))
	}
	row := regexp.MustCompile(`^\| (S\d+) \|`)
	testName := regexp.MustCompile("`(Test\\w+)`")
	tests := map[string][]string{} // by claim
	for line := range strings.Lines(readFile(t, testsPage)) {
		if m := row.FindStringSubmatch(line); m != nil {
			for _, name := range testName.FindAllStringSubmatch(line, -1) {
				tests[m[1]] = append(tests[m[1]], name[1])
			}
		}
	}
	claims := map[string]bool{}
	for line := range strings.Lines(readFile(t, "SECURITY.md")) {
		if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| No. |") {
			continue
		}
		m := row.FindStringSubmatch(line)
		if m == nil || claims[m[1]] {
			t.Errorf("this claim needs a number of its own: %s", line)
			continue
		}
		claim := m[1]
		claims[claim] = true
		if len(tests[claim]) == 0 {
			t.Errorf("%s names no test for %s", testsPage, claim)
		}
		for _, name := range tests[claim] {
			if !strings.Contains(source.String(), "func "+name+"(") {
				t.Errorf("the test %s of %s does not exist", name, claim)
			}
		}
	}
	if len(claims) == 0 {
		t.Error("SECURITY.md has no claims")
	}
	for claim := range tests {
		if !claims[claim] {
			t.Errorf("%s has tests for %s, which SECURITY.md does not claim", testsPage, claim)
		}
	}
}
