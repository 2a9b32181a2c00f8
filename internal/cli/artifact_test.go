package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestArtifact_RejectsFileChangedDuringRead(t *testing.T) {
	for name, change := range map[string]func(path string) error{
		"appended": func(path string) error {
			f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				return err
			}
			_, err = f.WriteString("more")
			return errors.Join(err, f.Close())
		},
		"truncated": func(path string) error { return os.Truncate(path, 10) },
		"replaced with the same content": func(path string) error {
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			return errors.Join(os.WriteFile(path+".new", b, 0o755), os.Rename(path+".new", path))
		},
		"removed": os.Remove,
	} {
		path := filepath.Join(t.TempDir(), "program")
		if err := os.WriteFile(path, make([]byte, 3*uploadChunkBytes), 0o755); err != nil {
			t.Fatal(err)
		}
		a := &artifact{path: path}
		first := true
		_, err := a.readChunks(func([]byte) error {
			if !first {
				return nil
			}
			first = false
			return change(path)
		})
		if !errors.Is(err, errcode.Invalid) || !strings.Contains(err.Error(), "changed while it was being read; nothing was deployed") {
			t.Errorf("%s: %v", name, err)
		}
		if a.path = filepath.Join(t.TempDir(), "unchanged"); os.WriteFile(a.path, []byte("#!/bin/sh\n"), 0o755) != nil {
			t.Fatal("cannot write the test file")
		}
		if _, err := a.readChunks(func([]byte) error { return nil }); err != nil {
			t.Errorf("reading an unchanged file: %v", err)
		}
	}
}

func TestArtifact_RejectsProgramsForOtherSystems(t *testing.T) {
	for content, valid := range map[string]bool{
		"\x7fELF": true, "#!/bin/sh\necho '\r'\n": true,
		"MZ\x90\x00": false, "\xcf\xfa\xed\xfe\x0c": false, "#!/bin/sh\r\n": false,
	} {
		path := filepath.Join(t.TempDir(), "program")
		if err := os.WriteFile(path, []byte(content), 0o755); err != nil {
			t.Fatal(err)
		}
		if _, err := localArtifact([]string{path}); (err == nil) != valid || !valid && !errors.Is(err, errcode.Invalid) {
			t.Errorf("%q: error %v, want valid = %t", content, err, valid)
		}
	}
}
