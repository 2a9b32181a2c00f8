package process

import (
	"os"
	"path/filepath"
	"testing"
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
		_, err := FindCommand(c.name, c.dir, c.path)
		if err == nil || err.Error() != c.want {
			t.Errorf("FindCommand(%q) = %v, want %q", c.name, err, c.want)
		}
	}
}
