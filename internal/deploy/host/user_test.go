package host_test

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestUser_UnknownIsRejected(t *testing.T) {
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "nobody-by-this-name"
	r.assign(t, tmpl)
	r.awaitDetail(t, "there is no such user on this host")
}

func TestUser_RootRequiresARootHost(t *testing.T) {
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.UserDir = t.TempDir() })
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "root"
	r.assign(t, tmpl)
	if os.Geteuid() == 0 {
		r.awaitLive(t)
	} else {
		r.awaitDetail(t, "the host is not running as root")
	}
}

func TestUserDir_LinkIsNotFollowed(t *testing.T) {
	victim, link := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "link")
	if err := cmp.Or(os.WriteFile(victim, nil, 0o600), os.Symlink(filepath.Dir(victim), link)); err != nil {
		t.Fatal(err)
	}
	startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.UserDir = link })
	if _, err := os.Stat(victim); err != nil {
		t.Errorf("the host deleted a file behind the link: %v", err)
	}
}

func TestUserDir_IsLockedAgainstTemporaryFileCleaners(t *testing.T) {
	dir, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.UserDir = dir.Name() })
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("Flock = %v, want EWOULDBLOCK", err)
	}
}
