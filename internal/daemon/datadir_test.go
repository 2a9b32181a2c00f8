package daemon

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// snapshotTree returns the mode, modification time and content of everything under root.
func snapshotTree(t *testing.T, root string) map[string]string {
	t.Helper()
	tree := map[string]string{}
	err := filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			content, _ := os.ReadFile(path) // fails for directories
			tree[path] = fmt.Sprint(info.Mode(), info.ModTime(), string(content))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

func requireRejectedUnchanged(t *testing.T, start func(context.Context, options.Process) error, data string) {
	t.Helper()
	before := snapshotTree(t, data)
	err := run(t, start, data).wait()
	if !errors.Is(err, dataformat.ErrIncompatible) || !errors.Is(err, errcode.Invalid) || errcode.HintOf(err) == "" {
		t.Errorf("got %v, want an incompatible format error with a hint", err)
	}
	if diff := cmp.Diff(before, snapshotTree(t, data)); diff != "" {
		t.Errorf("the data directory changed:\n%s", diff)
	}
}

func TestRoles_RejectIncompatibleDataDirUnchanged(t *testing.T) {
	t.Parallel()
	j := options.Join{Name: "a", Control: []string{"127.0.0.1:1"}}
	for name, start := range map[string]func(context.Context, options.Process) error{
		"up": upRunner(nil), "control": controlRunner(options.ControlPlane{}),
		"gateway": gatewayRunner(j), "host": hostRunner(j), "prober": proberRunner(j),
		"relay": func(ctx context.Context, p options.Process) error {
			return Roles{}.Relay(ctx, options.Relay{Process: p, Join: j})
		},
		"agent": func(ctx context.Context, p options.Process) error {
			return Roles{}.Agent(ctx, options.Agent{Process: p, Join: j})
		},
	} {
		t.Run(name, func(t *testing.T) {
			for path, content := range map[string]string{"control/format": "0\n", "host/a/lock": "", "relay/a/format": "99\n"} {
				data := tempDataDir(t)
				if err := os.CopyFS(data, fstest.MapFS{path: {Data: []byte(content)}}); err != nil {
					t.Fatal(err)
				}
				requireRejectedUnchanged(t, start, data)
			}
		})
	}
}

func TestControl_ChecksFormatOfRestoredDatabase(t *testing.T) {
	t.Parallel()
	for _, version := range []int{dataformat.Version - 1, dataformat.Version, dataformat.Version + 1} {
		data := tempDataDir(t)
		path := filepath.Join(data, dirControl, fileStore)
		s, err := sqlite.Open(sqlite.Options{Path: path})
		if err != nil {
			t.Fatal(err)
		}
		db, err := sql.Open("sqlite", path)
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		_, err = db.Exec(fmt.Sprint("PRAGMA user_version = ", version))
		if err := errors.Join(err, db.Close()); err != nil {
			t.Fatal(err)
		}
		if version <= dataformat.Version {
			run(t, controlRunner(options.ControlPlane{}), data).waitFor("control is up")
		} else {
			requireRejectedUnchanged(t, controlRunner(options.ControlPlane{}), data)
		}
	}
}

func TestIdentityRenew_FindsControlThroughDataDir(t *testing.T) {
	t.Parallel()
	data, dir := tempDataDir(t), t.TempDir()
	run(t, controlRunner(options.ControlPlane{}), data).waitFor("control is up")
	for _, args := range [][]string{{"identity", "caller", "batch", "--out", dir}, {"identity", "renew", dir}} {
		if code, _, stderr := fairlead(t, data, args...); code != 0 {
			t.Fatalf("%v: exit code %d: %s", args, code, stderr)
		}
	}
}
