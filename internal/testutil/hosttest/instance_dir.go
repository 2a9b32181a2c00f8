package hosttest

import (
	"crypto/rand"
	"os"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// InstanceDir returns a temporary directory for instances that run as other users, which hosts refuse
// to keep under /tmp. It needs root.
func InstanceDir(t testing.TB) string {
	t.Helper()
	dir := "/var/lib/fairlead-test-" + rand.Text()
	if err := fsutil.MkdirExact(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
