//go:build slow

package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// faultyBinary builds, once, a binary whose controller injects the faults listed in a file.
var faultyBinary = sync.OnceValues(func() (string, error) {
	path := filepath.Join(filepath.Dir(fairlead), "fairlead-faulty")
	if out, err := exec.Command("go", "build", raceFlag, "-tags", "crashpoints", "-o", path, "../cmd/fairlead").CombinedOutput(); err != nil {
		return "", fmt.Errorf("cannot build the binary with crash points: %w\n%s", err, out)
	}
	return path, nil
})

// faults manages the controller's fault rule file.
type faults struct {
	path  string
	mu    sync.Mutex
	next  int
	rules []crashpoints.Rule
}

// newFaultyCluster starts a cluster whose controller supports fault injection.
func newFaultyCluster(t *testing.T, controlArgs ...string) (*cluster, *faults) {
	t.Helper()
	binary, err := faultyBinary()
	if err != nil {
		t.Fatal(err)
	}
	f := &faults{path: filepath.Join(t.TempDir(), "faults")}
	return newCluster(t, clusterOptions{controlBinary: binary, controlArgs: controlArgs, controlEnv: []string{"FAIRLEAD_CRASHPOINTS=" + f.path}}), f
}

// rule is an installed fault rule.
type rule struct {
	t      *testing.T
	faults *faults
	crashpoints.Rule
}

// injectOnce injects the fault at the first call whose name contains all the given parts.
func (f *faults) injectOnce(t *testing.T, fault crashpoints.Fault, call ...string) rule {
	t.Helper()
	return f.set(t, crashpoints.Rule{Fault: fault, Call: call})
}

// injectAlways injects the fault at every matching call until the rule is removed.
func (f *faults) injectAlways(t *testing.T, fault crashpoints.Fault, call ...string) rule {
	t.Helper()
	return f.set(t, crashpoints.Rule{Fault: fault, Call: call, Always: true})
}

// delayOnce delays the first matching call.
func (f *faults) delayOnce(t *testing.T, delay time.Duration, call ...string) rule {
	t.Helper()
	return f.set(t, crashpoints.Rule{Fault: crashpoints.Late, Delay: delay, Call: call})
}

func (f *faults) set(t *testing.T, r crashpoints.Rule) rule {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next++
	r.ID = fmt.Sprintf("rule-%d", f.next)
	f.rules = append(f.rules, r)
	f.write(t)
	return rule{t, f, r}
}

func (f *faults) write(t *testing.T) {
	t.Helper()
	text, err := json.Marshal(f.rules)
	if err == nil {
		err = os.WriteFile(f.path+".new", text, 0o600)
	}
	if err == nil {
		err = os.Rename(f.path+".new", f.path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (r rule) remove() {
	r.t.Helper()
	r.faults.mu.Lock()
	defer r.faults.mu.Unlock()
	r.faults.rules = slices.DeleteFunc(r.faults.rules, func(x crashpoints.Rule) bool { return x.ID == r.ID })
	r.faults.write(r.t)
}

// hits returns how many times the rule has fired.
func (r rule) hits() int {
	text, err := os.ReadFile(r.faults.path + ".hit")
	if err != nil {
		return 0
	}
	return strings.Count("\n"+string(text), "\n"+r.ID+" ")
}

// waitHits waits until the rule has fired the given number of times.
func (r rule) waitHits(times int) {
	r.t.Helper()
	eventually(r.t, fmt.Sprintf("fault %q fires at %v", r.Fault, r.Call), func() bool { return r.hits() >= times })
}

func TestBuild_ExcludesCrashPointsByDefault(t *testing.T) {
	t.Parallel()
	with, err := faultyBinary()
	if err != nil {
		t.Fatal(err)
	}
	for binary, expected := range map[string]bool{fairlead: false, with: true} {
		text, err := os.ReadFile(binary)
		if err != nil {
			t.Fatal(err)
		}
		if got := bytes.Contains(text, []byte("testutil/crashpoints.")); got != expected {
			t.Errorf("%s contains crashpoints symbols: %v", filepath.Base(binary), got)
		}
		if got := bytes.Contains(text, []byte("FAIRLEAD_"+"CRASHPOINTS")); got != expected {
			t.Errorf("%s contains the crash point environment variable: %v", filepath.Base(binary), got)
		}
	}
	for _, tags := range []string{"", "crashpoints"} {
		deps, err := exec.Command("go", "list", "-tags", tags, "-deps", "../cmd/fairlead").Output()
		if err != nil {
			t.Fatal(err)
		}
		if got := bytes.Contains(deps, []byte("internal/testutil/crashpoints\n")); got != (tags != "") {
			t.Errorf("the build with tags %q depends on crashpoints: %v", tags, got)
		}
	}
}
