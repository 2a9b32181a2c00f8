package process

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestFindCommand_Errors(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "data"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, dir, path, want string }{
		{"nope", "/", "/usr/bin:" + dir, `cannot find "nope" in PATH (/usr/bin, ` + dir + ")"},
		{"data", "/", dir, "cannot run " + dir + "/data: file is not executable"},
		{"./data", dir, "/usr/bin", "cannot run " + dir + "/data: file is not executable"},
		{dir, "/", "/usr/bin", "cannot run " + dir + ": is a directory"},
		{"", "/", "/usr/bin", "cannot run an empty command"},
	} {
		_, err := FindCommand(c.name, c.dir, c.path, nil)
		if err == nil || err.Error() != c.want {
			t.Errorf("FindCommand(%q) = %v, want %q", c.name, err, c.want)
		}
	}
}

func TestFindCommand_SkipsWhatTheUserCannotRun(t *testing.T) {
	private := t.TempDir()
	if err := errors.Join(os.Chmod(private, 0o700), os.WriteFile(private+"/sh", nil, 0o755)); err != nil {
		t.Fatal(err)
	}
	user := &syscall.Credential{Uid: 1900000000, Gid: 1900000000}
	if got, err := FindCommand("sh", "", private+":/bin", user); got != "/bin/sh" {
		t.Errorf("FindCommand = %q, %v; want /bin/sh", got, err)
	}
	if _, err := FindCommand("sh", "", private, user); !errors.Is(err, errcode.Invalid) {
		t.Errorf("with only a private directory, FindCommand = %v; want Invalid", err)
	}
}

func TestFindCommand_IgnoresUnusableDirectories(t *testing.T) {
	closed, loop := t.TempDir(), t.TempDir()+"/loop" // permissions alone would not stop root
	if err := errors.Join(os.Chmod(closed, 0), os.Symlink(loop, loop)); err != nil {
		t.Fatal(err)
	}
	if _, err := FindCommand("nope", "", closed+":"+loop+":/dev/null:/bin", nil); !errcode.HasReason(err, ReasonCommandNotFound) {
		t.Errorf("FindCommand = %v, want %s", err, ReasonCommandNotFound)
	}
}
