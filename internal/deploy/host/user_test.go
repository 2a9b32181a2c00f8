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

func TestUser_UnknownIsRejected(t *testing.T) {
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "nobody-by-this-name"
	r.assign(t, tmpl)
	r.awaitDetail(t, "there is no such user on this host")
}

func TestRecovery_StopsUnrecordedProcess(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	hostID := r.Marker()
	r.shutdown(t)
	stray := exec.Command("sleep", "600") // as if the host had crashed before recording it
	stray.Env = []string{"FAIRLEAD_HOST=" + hostID, "FAIRLEAD_INSTANCE=unrecorded"}
	stray.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	other := exec.Command("sleep", "600")
	other.Env = []string{"FAIRLEAD_HOST=another-cluster", "FAIRLEAD_INSTANCE=theirs"}
	for _, c := range []*exec.Cmd{stray, other} {
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
	}
	startHostIn(t, dir, nil)
	if err := stray.Wait(); err == nil || !strings.Contains(fmt.Sprint(err), "terminated") {
		t.Errorf("stray process exit = %v, want SIGTERM", err)
	}
	if err := other.Process.Signal(syscall.Signal(0)); err != nil {
		t.Errorf("another cluster's process was stopped: %v", err)
	}
	if err := other.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = other.Wait() // reports the kill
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
