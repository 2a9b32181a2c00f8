// Package house holds the rules of the tree that a machine checks: which room
// may import which, that each has a package doc, and that ARCHITECTURE.md names
// every directory. Read [arrow] first.
package house

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/fairlead-platform/fairlead/"

// arrow says which of our packages a package may import, by longest matching
// prefix of its path. A trailing "/..." allows the whole subtree. A core room
// may, beyond these, import the standard library only.
var arrow = map[string]struct {
	core    bool
	imports []string
}{
	"view":                                {core: true},
	"internal/deploy/saga":                {core: true},
	"internal/dataplane/gateway/dispatch": {core: true, imports: []string{"view", "internal/dataplane/outlier"}},
	"internal/dataplane/outlier":          {core: true},
	"internal/model/routing":              {core: true, imports: []string{"view"}},
	"internal/deploy/service":             {core: true, imports: []string{"view", "internal/deploy/saga", "internal/model/routing"}},
	"internal/discovery/eligibility":      {core: true},
	"internal/discovery/registry":         {core: true},
	"internal/model/slo":                  {core: true, imports: []string{"view"}},
	"internal/server/drill":               {core: true, imports: []string{"view", "internal/model/routing", "internal/dataplane/admission"}},
	"internal/dataplane/admission":        {core: true},
	"internal/discovery/evidence":         {imports: []string{"internal/discovery/eligibility", "internal/platform/bucket"}},
	"internal/discovery/evaluate":         {imports: []string{"view", "internal/discovery/eligibility", "internal/discovery/evidence", "internal/discovery/registry"}},
	"internal/discovery/engine":           {imports: []string{"internal/model/routing", "view", "internal/model/slo", "internal/discovery/eligibility", "internal/discovery/evidence", "internal/discovery/evaluate", "internal/discovery/registry", "internal/deploy/service", "internal/platform/store", "internal/platform/bucket", "internal/platform/telemetry", "internal/platform/errcode", "internal/platform/authz"}},
	"internal/deploy/explain":             {core: true, imports: []string{"internal/model/routing", "view", "internal/deploy/service", "internal/deploy/saga"}},
	"api":                                 {},
	"internal/platform/errcode":           {},
	"internal/platform/validate":          {imports: []string{"internal/platform/errcode"}},
	"internal/platform/fsutil":            {},
	"internal/testutil/reaper":            {},
	"internal/platform/telemetry":         {imports: []string{"internal/platform/logthrottle"}},
	"internal/model/wire":                 {imports: []string{"view", "internal/deploy/service", "api/..."}},
	"internal/platform/store":             {imports: []string{"internal/platform/store/..."}},
	"internal/platform/bucket":            {imports: []string{"internal/platform/bucket/..."}},
	"internal/platform/identity":          {imports: []string{"api/...", "internal/platform/errcode"}},
	"internal/platform/credential":        {core: true},
	"internal/platform/authz":             {core: true},
	"internal/platform/logthrottle":       {},
	"resolver":                            {imports: []string{"view", "api/...", "internal/model/wire", "internal/platform/logthrottle", "internal/dataplane/outlier", "internal/platform/credential"}},
	"resolver/resolvertest":               {imports: []string{"resolver", "view", "api/...", "internal/platform/identity", "internal/platform/credential", "internal/dataplane/viewstream"}},
	"internal/dataplane/routestream":      {imports: []string{"view", "internal/deploy/service", "internal/model/wire", "api/...", "internal/platform/identity", "internal/platform/telemetry", "internal/platform/errcode"}},
	"internal/server/hostrpc":             {imports: []string{"view", "internal/deploy/service", "internal/model/wire", "api/...", "internal/platform/identity", "internal/platform/telemetry", "internal/platform/errcode"}},
	"internal/dataplane/viewstream":       {imports: []string{"internal/platform/validate", "internal/model/routing", "view", "internal/model/slo", "internal/platform/authz", "internal/deploy/service", "internal/model/wire", "api/...", "internal/dataplane/admission"}},
	"internal/dataplane/ingest":           {imports: []string{"api/...", "internal/discovery/eligibility", "internal/discovery/evidence"}},
	"internal/server/api":                 {imports: []string{"internal/platform/validate", "internal/model/routing", "internal/deploy/explain", "internal/discovery/engine", "internal/discovery/registry", "internal/model/slo", "internal/server/drill", "internal/discovery/eligibility", "view", "internal/deploy/service", "internal/deploy/saga", "internal/platform/store", "internal/platform/bucket", "internal/model/wire", "api/...", "internal/platform/identity", "internal/platform/telemetry", "internal/platform/errcode", "internal/platform/authz"}},
	"internal/deploy/controller":          {imports: []string{"internal/model/routing", "internal/model/slo", "view", "internal/deploy/service", "internal/deploy/saga", "internal/platform/store", "internal/platform/errcode", "internal/platform/telemetry"}},
	"internal/deploy/host":                {imports: []string{"view", "internal/deploy/service", "internal/model/wire", "api/...", "internal/platform/errcode", "internal/platform/fsutil", "internal/platform/telemetry", "internal/platform/logthrottle", "internal/platform/credential"}},
	"internal/dataplane/gateway":          {imports: []string{"view", "internal/deploy/service", "internal/dataplane/gateway/dispatch", "internal/model/wire", "api/...", "internal/platform/errcode", "internal/platform/telemetry"}},
	"internal/dataplane/agent":            {imports: []string{"view", "resolver", "api/...", "internal/model/wire", "internal/platform/authz", "internal/deploy/service", "internal/platform/errcode"}},
	"internal/dataplane/relay":            {imports: []string{"view", "resolver", "internal/dataplane/admission", "internal/discovery/evidence", "internal/platform/authz", "internal/dataplane/viewstream", "internal/dataplane/ingest", "api/..."}},
	"internal/discovery/probe/prober":     {imports: []string{"view", "internal/discovery/eligibility", "internal/model/wire", "internal/platform/logthrottle", "api/..."}},
	"internal/testutil/hosttest":          {imports: []string{"view", "internal/deploy/service", "internal/deploy/controller", "internal/deploy/host", "internal/platform/errcode"}},
	"internal/testutil/gatewaytest":       {imports: []string{"view", "internal/deploy/service", "internal/deploy/controller", "internal/dataplane/gateway/dispatch"}},
	"internal/testutil/porttest":          {},
	"internal/testutil/grpctest":          {},
	"internal/testutil/historytest":       {imports: []string{"internal/deploy/service"}},
	"scripts/mutants":                     {},
	"internal/cli":                        {imports: []string{"api/...", "internal/platform/errcode", "internal/daemon", "internal/deploy/service", "internal/platform/identity", "internal/platform/credential", "internal/platform/telemetry"}},
	"internal/daemon":                     {imports: []string{"..."}},
	"cmd/fairlead":                        {imports: []string{"internal/cli", "internal/daemon"}},
	"examples/hello":                      {},
	"e2e/testcaller":                      {imports: []string{"resolver", "resolver/httpresolver"}},
	"e2e":                                 {imports: []string{"api/...", "internal/testutil/historytest", "internal/testutil/reaper"}},
}

type listed struct {
	ImportPath                string
	Dir                       string
	Doc                       string
	Imports                   []string
	GoFiles                   []string
	TestGoFiles, XTestGoFiles []string
}

func packages(t *testing.T) []listed {
	t.Helper()
	out, err := exec.Command("go", "list", "-tags=integration,slow,privileged", "-json=ImportPath,Dir,Doc,Imports,GoFiles,TestGoFiles,XTestGoFiles", "./...").Output()
	if err != nil {
		t.Fatalf("cannot list packages: %v", err)
	}
	var all []listed
	dec := json.NewDecoder(bytes.NewReader(out))
	for {
		var p listed
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		if p.ImportPath+"/" != module {
			all = append(all, p)
		}
	}
}

func ruleFor(name string) (string, bool) {
	for at := name; at != "."; at = path.Dir(at) {
		if _, ok := arrow[at]; ok {
			return at, true
		}
	}
	return "", false
}

func allowed(rule string, imported string) bool {
	return slices.ContainsFunc(arrow[rule].imports, func(pattern string) bool {
		if prefix, subtree := strings.CutSuffix(pattern, "..."); subtree {
			return strings.HasPrefix(imported+"/", prefix)
		}
		return pattern == imported
	})
}

func TestARoomImportsOnlyAlongTheArrow(t *testing.T) {
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		rule, ok := ruleFor(name)
		if !ok {
			t.Errorf("%s is in no row of the arrow's table: add one that says what it may import", name)
			continue
		}
		for _, i := range p.Imports {
			ours, isOurs := strings.CutPrefix(i, module)
			switch {
			case isOurs && !strings.HasPrefix(ours, rule+"/") && ours != rule && !allowed(rule, ours):
				t.Errorf("%s imports %s, which the row %q does not allow", name, ours, rule)
			case !isOurs && arrow[rule].core && strings.Contains(strings.SplitN(i, "/", 2)[0], "."):
				t.Errorf("%s is a core room and imports %s, which is not of the standard library", name, i)
			}
		}
	}
}

func TestEveryPackageHasADoc(t *testing.T) {
	for _, p := range packages(t) {
		if len(p.GoFiles) > 0 && p.Doc == "" && !strings.HasSuffix(p.ImportPath, "connect") {
			t.Errorf("%s has no package doc: say what it holds, what it never does, and the type to read first", p.ImportPath)
		}
	}
}

func TestArchitectureNamesEveryDirectory(t *testing.T) {
	text, err := os.ReadFile("ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		if strings.Contains(name, "testdata") || strings.HasPrefix(name, "api/") {
			continue
		}
		if !bytes.Contains(text, []byte("`"+name+"`")) {
			t.Errorf("ARCHITECTURE.md does not name `%s`", name)
		}
	}
}

func TestNoTestIsSkipped(t *testing.T) {
	for _, p := range packages(t) {
		for _, f := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			text, err := os.ReadFile(p.Dir + "/" + f)
			if err != nil {
				t.Fatal(err)
			}
			if bytes.Contains(text, []byte("t.Skip")) {
				t.Errorf("%s/%s skips a test: use a tier's build tag instead", p.ImportPath, f)
			}
		}
	}
}

// A row of the reference that names a test which is no more shows nothing.
func TestEveryTestThatAReferenceNamesExists(t *testing.T) {
	written := map[string]bool{} // :: test → is there
	test := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	err := fs.WalkDir(os.DirFS("."), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(name, "_test.go") {
			return err
		}
		text, err := os.ReadFile(name)
		for _, m := range test.FindAllSubmatch(text, -1) {
			written[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w+`)
	for _, name := range []string{"scenarios", "field", "invariants"} {
		text, err := os.ReadFile("docs/reference/" + name + ".md")
		if err != nil {
			t.Fatal(err)
		}
		all := named.FindAllString(string(text), -1)
		if len(all) == 0 {
			t.Errorf("docs/reference/%s.md names no test", name)
		}
		for _, n := range all {
			if !written[n] {
				t.Errorf("docs/reference/%s.md names %s, which there is not", name, n)
			}
		}
	}
}
