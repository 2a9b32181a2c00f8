//go:build integration

package routeclient

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A power loss can undo anything that was not synced. Before reporting success, the child must write,
// sync and rename the new file, and then sync the directory. A new base file must be durable first.
func TestTableFile_IsSyncedBeforeWriteReturns(t *testing.T) {
	strace, err := exec.LookPath("strace")
	if err != nil {
		t.Fatal("this test needs strace (Debian: apt-get install strace)")
	}
	dir := t.TempDir()
	path, record := filepath.Join(dir, "routes"), filepath.Join(t.TempDir(), "record")
	cmd := exec.Command(strace, "-f", "-qq", "-y", "-o", record, "-e", "signal=none",
		"-e", "trace=write,fsync,fdatasync,rename,renameat,renameat2", os.Args[0])
	cmd.Env = append(os.Environ(), "RESOLVER_TEST_WRITES="+path, "RESOLVER_TEST_COUNT=3")
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "..." {
		t.Fatalf("child output %q: %v", out, err)
	}
	got := calls(t, record, path)
	const base, table = "sync-base rename-base sync-dir ", "write-new sync-new rename sync-dir done "
	want := strings.TrimSpace(base + table + table + base + table)
	if got != want {
		t.Errorf("system calls:\n%s\nwant\n%s", got, want)
	}
}

// calls returns the operations on path in an strace log, merging consecutive writes.
func calls(t *testing.T, record, path string) string {
	t.Helper()
	f, err := os.Open(record)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	of := func(call, file string) *regexp.Regexp {
		return regexp.MustCompile(`(^|\s)` + call + `\(\d+<` + regexp.QuoteMeta(file) + `>`)
	}
	named := []struct {
		name  string
		shape *regexp.Regexp
	}{
		{"sync-base", regexp.MustCompile(`f(?:data)?sync\(\d+<` + regexp.QuoteMeta(path) + `-base-\w+\.tmp>`)},
		{"rename-base", regexp.MustCompile(`rename\w*\(.*"` + regexp.QuoteMeta(path) + `-base-\w+\.tmp"`)},
		{"write-new", of("write", path+".tmp")},
		{"sync-new", of("f(?:data)?sync", path+".tmp")},
		{"rename", regexp.MustCompile(`rename\w*\(.*"` + regexp.QuoteMeta(path) + `.tmp".*"` + regexp.QuoteMeta(path) + `"`)},
		{"sync-dir", of("f(?:data)?sync", filepath.Dir(path))},
		{"write-in-place", of("write", path)},
		{"done", regexp.MustCompile(`write\(1<[^>]*>, "\.", 1`)},
	}
	var out []string
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		for _, n := range named {
			if n.shape.MatchString(lines.Text()) && !(n.name == "write-new" && len(out) > 0 && out[len(out)-1] == n.name) {
				out = append(out, n.name)
			}
		}
	}
	if err := lines.Err(); err != nil {
		t.Fatal(err)
	}
	return strings.Join(out, " ")
}
