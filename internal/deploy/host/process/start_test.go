package process

import (
	"os"
	"path/filepath"
	"testing"
)

func TestACommandThatIsNotFoundSaysWhereItWasLookedFor(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "data"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, dir, path, want string }{
		{"nope", "/", "/usr/bin:" + dir, `cannot find "nope": looked in /usr/bin, ` + dir},
		{"data", "/", dir, "cannot run " + dir + "/data: it is not executable"},
		{"./data", dir, "/usr/bin", "cannot run " + dir + "/data: it is not executable"},
		{dir, "/", "/usr/bin", "cannot run " + dir + ": it is a folder"},
		{"", "/", "/usr/bin", "cannot run an empty command"},
	} {
		_, err := FindCommand(c.name, c.dir, c.path)
		if err == nil || err.Error() != c.want {
			t.Errorf("findCommand(%q): %v, want %q", c.name, err, c.want)
		}
	}
}
