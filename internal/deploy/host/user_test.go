package host_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestAUserThatDoesNotExistIsRefused(t *testing.T) {
	r := start(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "nobody-by-this-name"
	r.assign(t, tmpl)
	r.awaitDetail(t, "there is no such user on this host")
}

func TestAStrayThatNoRecordKnowsIsEnded(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "host")
	r := startIn(t, dir, nil)
	marker := r.Marker()
	r.end(t)
	stray := exec.Command("sleep", "600") // made by a host that died before it could record it
	stray.Env = []string{"FAIRLEAD_HOST=" + marker, "FAIRLEAD_INSTANCE=unrecorded"}
	stray.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	other := exec.Command("sleep", "600")
	other.Env = []string{"FAIRLEAD_HOST=another-installation", "FAIRLEAD_INSTANCE=theirs"}
	for _, c := range []*exec.Cmd{stray, other} {
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
	}
	startIn(t, dir, nil)
	if err := stray.Wait(); err == nil || !strings.Contains(fmt.Sprint(err), "terminated") {
		t.Errorf("the stray ended with %v", err)
	}
	if err := other.Process.Signal(syscall.Signal(0)); err != nil {
		t.Errorf("another installation's process: %v", err)
	}
	if err := other.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = other.Wait() // killed, as it should be
}

func TestUser_RootRequiresARootHost(t *testing.T) {
	r := startIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.UserDir = t.TempDir() })
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "root"
	r.assign(t, tmpl)
	if os.Geteuid() == 0 {
		r.awaitLive(t)
	} else {
		r.awaitDetail(t, "this host does not run as root")
	}
}
