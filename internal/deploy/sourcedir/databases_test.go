package sourcedir

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPack_RefusesADatabaseThatWouldLoseItsWrites(t *testing.T) {
	for _, c := range []struct {
		name, content, ignore string
		refused               bool
	}{
		{"db.sqlite3", "", "", true},
		{"var/app.db", sqliteHeader, "", true},
		{"var/app.db", sqliteHeader, "!var/app.db", false},
		{"var/app.db", sqliteHeader, "*.db", false},
		{"Thumbs.db", "other", "", false},
		{".mypy_cache/cache.db", sqliteHeader, "", false},
		{"node_modules/zones/zones.db", sqliteHeader, "", false},
	} {
		dir := t.TempDir()
		for name, content := range map[string]string{c.name: c.content, IgnoreFile: c.ignore} {
			file := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		_, err := Pack(t.Context(), io.Discard, dir, func(string) bool { return false })
		if refused := err != nil && strings.Contains(err.Error(), "is a database"); refused != c.refused || !refused && err != nil {
			t.Errorf("%s with %q: %v", c.name, c.ignore, err)
		}
	}
}
