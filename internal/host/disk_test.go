package host

import (
	"os"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/users"
)

func TestDiskCapacity_CountsTheInstanceDirectory(t *testing.T) {
	t.Parallel()
	l := idleHost(t).launcher
	l.userDir = users.InstancesDir(t.TempDir())
	l.dir.Ballast.FreeSpace = func(f *os.File) (int64, error) {
		return map[string]int64{l.dir.Root: 1 << 30, string(l.userDir): 5}[f.Name()], nil
	}
	if c := l.diskCapacity(); c.GetFreeBytes() != 5 || c.GetUnschedulableReason() == "" {
		t.Errorf("capacity = %v, want 5 bytes and unschedulable", c)
	}
}
