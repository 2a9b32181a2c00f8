package logs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestRetainedLogs_AreBounded(t *testing.T) {
	dir, log := Retained(t.TempDir()), filepath.Join(t.TempDir(), "log")
	id := 0
	add := func(name string, size int) []Source {
		id++
		if err := os.WriteFile(log, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := dir.Add(Source{ID: fmt.Sprintf("%04d", id), Service: name, File: &File{Path: log}}); err != nil {
			t.Fatal(err)
		}
		all, err := dir.list()
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	all := add("web", 2*maxRetainedBytes)
	if st, err := os.Stat(all[0].File.Path); err != nil || st.Size() != maxRetainedBytes {
		t.Errorf("retained file = %v, %v; want %d bytes", st, err, maxRetainedBytes)
	}
	for range maxRetainedPerService {
		all = add("web", 1)
	}
	if len(all) != maxRetainedPerService || all[0].ID != "0002" {
		t.Errorf("retained %d logs from %s, want the newest %d", len(all), all[0].ID, maxRetainedPerService)
	}
	for i := range maxRetainedPerHost {
		all = add(fmt.Sprint("web", i), 1)
	}
	if len(all) != maxRetainedPerHost {
		t.Errorf("retained %d logs, want %d", len(all), maxRetainedPerHost)
	}
}
