package backupfile

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestCheckReplaceable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := CheckReplaceable(path); err != nil {
		t.Errorf("missing file: %v", err)
	}
	for content, want := range map[string]string{"": "", agePrefix + "X25519": "", "a long passphrase\n": ReasonNotBackup} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := CheckReplaceable(path); errcode.ReasonOf(err) != want {
			t.Errorf("content %q: got %v, want reason %q", content, err, want)
		}
	}
}

// hookReader calls a function instead of returning data.
type hookReader func()

func (f hookReader) Read([]byte) (int, error) { f(); return 0, io.EOF }

func TestSave_RemovesOnlyAbandonedBackups(t *testing.T) {
	dir := t.TempDir()
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	write := func(path, content string) {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(filepath.Join(dir, ".new-killed"), agePrefix)
	write(filepath.Join(dir, ".new-notes"), "other content")
	write(filepath.Join(dir, "earlier"), agePrefix)
	_, _ = Save(t.Context(), filepath.Join(dir, "backup"), hookReader(func() {
		running, _ := filepath.Glob(filepath.Join(dir, ".new-[0-9]*"))
		write(running[0], agePrefix)
		removeAbandoned(dir)
		for name, want := range map[string]bool{filepath.Base(running[0]): true, ".new-notes": true, "earlier": true, ".new-killed": false} {
			if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != want {
				t.Errorf("%s: %v; want it to exist: %v", name, err, want)
			}
		}
	}), key, nil, key.Recipient())
}
