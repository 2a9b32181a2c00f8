package dataformat

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
)

func TestInitRoleDir(t *testing.T) {
	for name, tc := range map[string]struct {
		files fstest.MapFS
		want  error
	}{
		"empty":               {nil, nil},
		"supplied identity":   {fstest.MapFS{"identity.key": {}}, nil},
		"restored database":   {fstest.MapFS{"store.db": {}}, nil},
		"crash before marker": {fstest.MapFS{".new-1": {}}, nil},
		"current":             {fstest.MapFS{"format": {Data: []byte("3\n")}, "lock": {}}, nil},
		"older":               {fstest.MapFS{"format": {Data: []byte("2\n")}}, ErrIncompatible},
		"newer":               {fstest.MapFS{"format": {Data: []byte("99\n")}}, ErrIncompatible},
		"corrupt marker":      {fstest.MapFS{"format": {}}, ErrIncompatible},
		"lost marker":         {fstest.MapFS{"lock": {}}, ErrNoMarker},
		"gateway's marker":    {fstest.MapFS{"gateway.lock": {}}, ErrNoMarker},
	} {
		dir := filepath.Join(t.TempDir(), "role")
		if err := os.CopyFS(dir, tc.files); err != nil {
			t.Fatal(err)
		}
		if err := InitRoleDir(dir); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
	}
}

func TestInitRoleDir_ConcurrentFirstStarts(t *testing.T) {
	data := filepath.Join(t.TempDir(), "data")
	var wg sync.WaitGroup
	for i := range 16 {
		dir := filepath.Join(data, []string{"control", "host/a"}[i%2])
		wg.Go(func() {
			err := errors.Join(InitRoleDir(dir), os.WriteFile(filepath.Join(dir, "lock"), nil, 0o600), InitRoleDir(dir))
			if err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

func TestInitRoleDir_ExplainsCorruptMarker(t *testing.T) {
	dir := t.TempDir()
	marker := filepath.Join(dir, MarkerFile)
	if err := os.WriteFile(marker, []byte("garbage"), 0o600); err != nil {
		t.Fatal(err)
	}
	want := marker + " should contain only the format version number (3 "
	if err := InitRoleDir(dir); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("InitRoleDir = %v, want %q", err, want)
	}
}
