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

func TestCheckDataDir(t *testing.T) {
	for name, tc := range map[string]struct {
		files fstest.MapFS
		want  error
	}{
		"empty":               {nil, nil},
		"unrelated files":     {fstest.MapFS{"lost+found/x": {}, "operator.key": {}, "ca/lock": {}, "agent/key.pem": {}}, nil},
		"supplied identity":   {fstest.MapFS{"host/a/identity.key": {}}, nil},
		"restored database":   {fstest.MapFS{"control/store.db": {}}, nil},
		"crash before marker": {fstest.MapFS{"host/a/.new-1": {}}, nil},
		"current":             {fstest.MapFS{"host/a/format": {Data: []byte("3\n")}, "host/a/lock": {}}, nil},
		"old control":         {fstest.MapFS{"control/format": {Data: []byte("2\n")}}, ErrIncompatible},
		"old gateway":         {fstest.MapFS{"gateway/a/gateway.lock": {}}, ErrIncompatible},
		"old host":            {fstest.MapFS{"host/a/lock": {}}, ErrIncompatible},
		"old relay":           {fstest.MapFS{"relay/a/lock": {}}, ErrIncompatible},
		"old agent":           {fstest.MapFS{"agent/a/lock": {}}, ErrIncompatible},
		"old prober":          {fstest.MapFS{"prober/a/lock": {}}, ErrIncompatible},
		"newer":               {fstest.MapFS{"host/a/format": {Data: []byte("99\n")}}, ErrIncompatible},
		"corrupt marker":      {fstest.MapFS{"host/a/format": {}}, ErrIncompatible},
	} {
		data := filepath.Join(t.TempDir(), "[data]")
		if err := os.CopyFS(data, tc.files); err != nil {
			t.Fatal(err)
		}
		err := CheckDataDir(data)
		if tc.want == nil {
			err = errors.Join(err, InitRoleDir(filepath.Join(data, "host/a")), InitRoleDir(filepath.Join(data, "control")))
		}
		if !errors.Is(err, tc.want) {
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
			err := errors.Join(CheckDataDir(data), InitRoleDir(dir),
				os.WriteFile(filepath.Join(dir, "lock"), nil, 0o600), CheckDataDir(data))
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
