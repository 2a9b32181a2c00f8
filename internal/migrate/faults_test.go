//go:build integration

package migrate_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/migrate"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// A child process migrates the part of a data directory that these variables name.
const dataEnv, partEnv = "FAIRLEAD_TEST_MIGRATE_DATA", "FAIRLEAD_TEST_MIGRATE_PART"

func init() {
	if data := os.Getenv(dataEnv); data != "" {
		runtime.LockOSThread() // strace follows only the first thread
		if err := parts[os.Getenv(partEnv)].migrate(data); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// part is something that is migrated atomically.
type part struct {
	dirs    []string // in the data directory
	migrate func(data string) error
	// state returns what a binary would find, and its format. It ignores leftovers that nothing reads.
	state func(t *testing.T, data string) (state any, format int)
}

var parts = map[string]part{
	"store": {[]string{"control"}, migrateStore, storeState},
	"host":  {[]string{hostDir}, migrateHost, hostState},
	"ca":    {[]string{"control", "authority"}, migrateCA, caState},
}

func migrateStore(data string) error {
	_, err := sqlite.Migrate(context.Background(), filepath.Join(data, "control/store.db"),
		func(format int, incarnation string, docs []store.Document) (out []store.Document, _ error) {
			s := migrate.Store{Format: format, Incarnation: incarnation}
			for _, d := range docs {
				s.Documents = append(s.Documents, migrate.Document{Kind: d.Kind, Name: d.Name, Version: d.Version, Body: d.Body})
			}
			r, err := migrate.Documents(s)
			for _, d := range r.Documents {
				out = append(out, store.Document{Key: store.Key{Kind: d.Kind, Name: d.Name}, Version: d.Version, Body: d.Body})
			}
			return out, err
		})
	return err
}

func storeState(t *testing.T, data string) (any, int) {
	s := readDatabase(t, filepath.Join(data, "control/store.db"))
	if s.Format == dataformat.Version {
		return []migrate.Store{s, readDatabase(t, filepath.Join(data, "control/store.db.format-1"))}, s.Format
	}
	return s, s.Format
}

func migrateHost(data string) error {
	_, err := migrate.Directory("host", filepath.Join(data, hostDir))
	return err
}

func hostState(t *testing.T, data string) (any, int) {
	return treeWithout(t, filepath.Join(data, hostDir), "migrating/")
}

func migrateCA(data string) error {
	_, err := migrate.CA(data, filepath.Join(data, "ca"))
	if err == nil {
		_, err = migrate.Directory("control", filepath.Join(data, "control"))
	}
	return err
}

// caState ignores the new directory until the marker says that it is in use.
func caState(t *testing.T, data string) (any, int) {
	control, format := treeWithout(t, filepath.Join(data, "control"), "migrating/")
	state := []any{control, readTree(t, filepath.Join(data, "authority"))}
	if format == dataformat.Version {
		ca, _ := treeWithout(t, filepath.Join(data, "ca"), ".new-")
		state = append(state, ca)
	}
	return state, format
}

func treeWithout(t *testing.T, dir, prefix string) (tree map[string]string, format int) {
	tree = readTree(t, dir)
	for path := range tree {
		if strings.HasPrefix(path, prefix) {
			delete(tree, path)
		}
	}
	if tree[dataformat.MarkerFile] == fmt.Sprintln(dataformat.Version) {
		return tree, dataformat.Version
	}
	return tree, 1
}

// A migration is killed before each of its calls that change a file, or finds the disk full from that call on. The
// earlier release must then find its data as it was, unless that is marked as newer. Another start must reach the
// same result as an undisturbed one.
func TestFaults_LoseNothing(t *testing.T) {
	recorded := extract(t, 1)
	const changes = "write pwrite64 fsync mkdirat renameat renameat2"
	for name, p := range parts {
		for fault, injection := range map[string]struct{ calls, action string }{
			"killed":    {changes + " unlink unlinkat ftruncate", "signal=KILL:when=%d"},
			"disk full": {changes, "error=ENOSPC:when=%d+"},
		} {
			t.Run(name+"/"+fault, func(t *testing.T) {
				t.Parallel()
				undisturbed := p.copyOf(t, recorded)
				before, _ := p.state(t, undisturbed)
				check(t, p.migrate(undisturbed))
				want, _ := p.state(t, undisturbed)
				formats := map[int]int{}
				for call := range strings.FieldsSeq(injection.calls) {
					for n := 1; ; n = nextCall(n) {
						data := p.copyOf(t, recorded)
						if !runWithFault(t, data, name, call, fmt.Sprintf(injection.action, n)) {
							break
						}
						// Reading a database recovers it, so the next start gets one that has not been read.
						got, format := p.state(t, p.copyOf(t, data))
						if formats[format]++; format != dataformat.Version && !reflect.DeepEqual(got, before) {
							t.Fatalf("%s %d changed the earlier data:\n%s", call, n, cmp.Diff(before, got))
						}
						check(t, p.migrate(data))
						if got, _ := p.state(t, data); !reflect.DeepEqual(got, want) {
							t.Fatalf("after %s %d, another start has a different result:\n%s", call, n, cmp.Diff(want, got))
						}
					}
				}
				if t.Logf("faults by the format that they left: %v", formats); len(formats) != 2 {
					t.Error("want faults both before and after the commit")
				}
			})
		}
	}
}

// nextCall skips some of the hundreds of pages that SQLite writes.
func nextCall(n int) int { return n + 1 + n/12 }

func (p part) copyOf(t *testing.T, data string) string {
	to := t.TempDir()
	for _, dir := range append([]string{"ca"}, p.dirs...) {
		if err := os.CopyFS(filepath.Join(to, dir), os.DirFS(filepath.Join(data, dir))); !errors.Is(err, os.ErrNotExist) {
			check(t, err)
		}
	}
	return to
}

// runWithFault migrates in a child process, and reports whether that got as far as the fault.
func runWithFault(t *testing.T, data, part, call, action string) bool {
	trace := filepath.Join(t.TempDir(), "trace")
	// The question mark accepts a call that this architecture lacks.
	child := exec.Command("strace", "-o", trace, "-e", "trace=?"+call, "-e", "inject=?"+call+":"+action, os.Args[0])
	child.Env = append(os.Environ(), dataEnv+"="+data, partEnv+"="+part)
	out, err := child.CombinedOutput()
	calls, _ := os.ReadFile(trace) // missing if strace could not start
	injected := strings.Contains(string(calls), "(INJECTED)") || strings.Contains(string(calls), "killed by SIGKILL")
	if err != nil && !injected {
		t.Fatalf("the migration failed without a fault: %v\n%s", err, out)
	}
	return injected
}
