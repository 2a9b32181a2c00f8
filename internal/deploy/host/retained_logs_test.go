package host

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestRetainedLogs_AreBounded(t *testing.T) {
	dir, log := retainedLogs(t.TempDir()), filepath.Join(t.TempDir(), "log")
	id := 0
	add := func(name string, size int) []*instance {
		id++
		if err := os.WriteFile(log, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		rec := record{ID: fmt.Sprintf("%04d", id), Assignment: service.Assignment{Service: name}}
		if err := dir.add(&instance{rec: rec, journal: &journal{path: log}}); err != nil {
			t.Fatal(err)
		}
		all, err := dir.list()
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	all := add("web", 2*maxRetainedBytes)
	if st, err := os.Stat(all[0].journal.path); err != nil || st.Size() != maxRetainedBytes {
		t.Errorf("retained file = %v, %v; want %d bytes", st, err, maxRetainedBytes)
	}
	for range maxRetainedPerService {
		all = add("web", 1)
	}
	if len(all) != maxRetainedPerService || all[0].rec.ID != "0002" {
		t.Errorf("retained %d logs from %s, want the newest %d", len(all), all[0].rec.ID, maxRetainedPerService)
	}
	for i := range maxRetainedPerHost {
		all = add(fmt.Sprint("web", i), 1)
	}
	if len(all) != maxRetainedPerHost {
		t.Errorf("retained %d logs, want %d", len(all), maxRetainedPerHost)
	}
}
