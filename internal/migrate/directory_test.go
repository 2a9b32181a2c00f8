package migrate_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

const hostDir = "host/host-default"

// readTree returns the content of each file below dir, by relative path.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	tree := map[string]string{}
	check(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			tree[path] = string(must(os.ReadFile(filepath.Join(dir, path))))
		}
		return err
	}))
	return tree
}

func TestCheckDataDir(t *testing.T) {
	for name, tc := range map[string]struct {
		files fstest.MapFS
		want  error
	}{
		"empty":             {nil, nil},
		"unrelated files":   {fstest.MapFS{"lost+found/x": {}, "operator.key": {}, "ca/lock": {}, "agent/key.pem": {}}, nil},
		"supplied identity": {fstest.MapFS{"host/a/identity.key": {}}, nil},
		"current":           {fstest.MapFS{"host/a/format": {Data: []byte("3\n")}, "host/a/lock": {}}, nil},
		"older":             {fstest.MapFS{"control/format": {Data: []byte("2\n")}}, nil},
		"newer":             {fstest.MapFS{"host/a/format": {Data: []byte("99\n")}}, dataformat.ErrIncompatible},
		"no such format":    {fstest.MapFS{"host/a/format": {Data: []byte("0\n")}}, dataformat.ErrIncompatible},
		"corrupt marker":    {fstest.MapFS{"host/a/format": {}}, dataformat.ErrIncompatible},
		"lost marker":       {fstest.MapFS{"gateway/a/gateway.lock": {}}, dataformat.ErrIncompatible},
	} {
		data := filepath.Join(t.TempDir(), "[data]")
		check(t, os.CopyFS(data, tc.files))
		if err := migrate.CheckDataDir(data); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
	}
}

func TestDirectory_KeepsWhatItReplaces(t *testing.T) {
	for format := 1; format < dataformat.Version; format++ {
		data := extract(t, format)
		check(t, migrate.CheckDataDir(data))
		for _, name := range dataformat.RoleDirs(data) {
			role, _, _ := strings.Cut(name, "/")
			dir := filepath.Join(data, name)
			before := readTree(t, dir)
			moved := must(migrate.Directory(role, dir))
			if want := (migrate.Moved{From: format, Copy: filepath.Join(dir, fmt.Sprint("format-", format))}); moved != want {
				t.Errorf("%s: got %+v, want %+v", name, moved, want)
			}
			after, kept := readTree(t, dir), readTree(t, moved.Copy)
			for path, content := range before {
				if after[path] != content && kept[path] != content {
					t.Errorf("format %d: %s/%s is lost", format, name, path)
				}
			}
			check(t, dataformat.InitRoleDir(dir))
			if again := must(migrate.Directory(role, dir)); again != (migrate.Moved{}) || !cmp.Equal(after, readTree(t, dir)) {
				t.Errorf("%s was migrated twice", name)
			}
			// A directory that loses its marker now must not pass for one of format 1.
			check(t, os.Remove(filepath.Join(dir, dataformat.MarkerFile)))
			if _, err := migrate.Directory(role, dir); !errors.Is(err, dataformat.ErrNoMarker) {
				t.Errorf("%s without its marker: got %v", name, err)
			}
		}
	}
}

func TestDirectory_RelayKeepsItsRevocations(t *testing.T) {
	dir := filepath.Join(extract(t, 1), "relay/recorded")
	must(migrate.Directory("relay", dir))
	if all, _ := must(identity.OpenRevocationList(filepath.Join(dir, "revoked.json"))).List(); !cmp.Equal(all, []string{"caller/leaked"}) {
		t.Errorf("the relay refuses %q", all)
	}
}

func TestDirectory_LeavesACorruptRecordCorrupt(t *testing.T) {
	dir := filepath.Join(extract(t, 1), hostDir)
	corrupt := strings.Replace(readTree(t, dir)["fence.json"], `"number":`, `"number":9`, 1)
	check(t, os.WriteFile(filepath.Join(dir, "fence.json"), []byte(corrupt), 0o600))
	must(migrate.Directory("host", dir))
	if after := readTree(t, dir); after["fence.json"] != corrupt || !strings.Contains(after["fence.json.1"], `"current"`) {
		t.Errorf("the fence is %s, and its copy %s", after["fence.json"], after["fence.json.1"])
	}
}

func TestDirectory_RefusesUnchanged(t *testing.T) {
	// startInstance runs a process, and writes the record that its host would have.
	startInstance := func(t *testing.T, dir string, recordHasPID bool) {
		process := exec.Command("sleep", "1000")
		id := "recorded-" + filepath.Base(filepath.Dir(t.TempDir()))
		if !recordHasPID {
			process.Env = []string{"FAIRLEAD_INSTANCE=" + id}
		}
		check(t, process.Start())
		t.Cleanup(func() { _, _ = process.Process.Kill(), process.Wait() })
		for len(must(os.ReadFile(fmt.Sprintf("/proc/%d/environ", process.Process.Pid)))) == 0 { // it is still being loaded
			time.Sleep(time.Millisecond)
		}
		record := "{}"
		if recordHasPID {
			boot := must(os.ReadFile("/proc/sys/kernel/random/boot_id"))
			record = fmt.Sprintf(`{"boot":%q,"pid":%d}`, strings.TrimSpace(string(boot)), process.Process.Pid)
		}
		check(t, os.WriteFile(filepath.Join(dir, "instances", id+".json"), []byte(record), 0o600))
	}
	for name, tc := range map[string]struct {
		arrange func(t *testing.T, dir string)
		want    string
	}{
		"newer": {func(t *testing.T, dir string) {
			check(t, os.WriteFile(filepath.Join(dir, dataformat.MarkerFile), []byte("99\n"), 0o600))
		}, "a newer Fairlead"},
		"earlier host still runs": {func(t *testing.T, dir string) {
			lock := must(fsutil.LockPIDFile(filepath.Join(dir, "lock")))
			t.Cleanup(func() { lock.Close() })
		}, "in use by another process"},
		"instance still runs":  {func(t *testing.T, dir string) { startInstance(t, dir, true) }, "still run"},
		"instance is starting": {func(t *testing.T, dir string) { startInstance(t, dir, false) }, "still run"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			data := extract(t, 1)
			dir := filepath.Join(data, hostDir)
			tc.arrange(t, dir)
			before := readTree(t, dir)
			if err := migrate.CheckDataDir(data); tc.want == "still run" && err == nil {
				t.Error("the other roles would migrate first")
			}
			if _, err := migrate.Directory("host", dir); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
			if diff := cmp.Diff(before, readTree(t, dir)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestCA_NeverReplacesAnother(t *testing.T) {
	data := extract(t, 1)
	dir := filepath.Join(data, "ca")
	check(t, os.CopyFS(dir, fstest.MapFS{"ca.key": {Data: []byte("another")}}))
	if _, err := migrate.CA(data, dir); err == nil || readTree(t, dir)["ca.key"] != "another" {
		t.Errorf("got %v", err)
	}
}
