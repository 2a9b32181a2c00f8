// Package netns runs a test in a network namespace of its own, so that the test can use addresses
// that look like those of pods and virtual machines. It needs root and the ip program.
package netns

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

const marker = "FAIRLEAD_TEST_NETNS"

// Inside reports whether this process was started by Enter.
func Inside() bool { return os.Getenv(marker) != "" }

// Enter runs the top-level test t again in a child process with a new network namespace, and returns
// false when the child has finished. In the child it returns true. Use it as the test's first line:
//
//	if !netns.Enter(t) {
//		return
//	}
//
// The child runs in parallel with other tests, but may itself change the environment.
// In the namespace, every address in 10.0.0.0/8 is local, and no other machine is reachable.
func Enter(t *testing.T) bool {
	t.Helper()
	return enter(t, 0)
}

// EnterWithNameServer is like [Enter]. The child also has its own mounts, in which /etc/resolv.conf names only the
// server at an IP address.
func EnterWithNameServer(t *testing.T, ip string) bool {
	t.Helper()
	if !enter(t, syscall.CLONE_NEWNS) {
		return false
	}
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte("nameserver "+ip+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount(file, "/etc/resolv.conf", "", syscall.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	return true
}

func enter(t *testing.T, unshare uintptr) bool {
	t.Helper()
	if Inside() {
		if err := Configure(); err != nil {
			t.Fatal(err)
		}
		return true
	}
	t.Parallel()
	run := "^" + regexp.QuoteMeta(t.Name()) + "$"
	if _, subtests, ok := strings.Cut(flag.Lookup("test.run").Value.String(), "/"); ok {
		run += "/" + subtests
	}
	cmd := Command("-test.run="+run, "-test.v", "-test.timeout="+flag.Lookup("test.timeout").Value.String())
	cmd.SysProcAttr.Unshareflags = unshare // for mounts, package syscall also stops their propagation
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Run(); err != nil {
		t.Errorf("the test failed in its network namespace: %v", err)
	}
	return false
}

// Command runs this program again in a new network namespace. The child must call Configure.
func Command(args ...string) *exec.Cmd {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), marker+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Sandbox is like Command, but the child also has its own mounts and process IDs. When it exits or is
// killed, the kernel removes every process and mount that it created.
func Sandbox(args ...string) *exec.Cmd {
	// The shell stays as process 1, where it reaps orphans.
	cmd := exec.Command("unshare", append([]string{
		"--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", `"$@"; exit`, "sh", os.Args[0],
	}, args...)...)
	cmd.Env = append(os.Environ(), marker+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Configure sets up the loopback interface of a new network namespace. Call it only inside one.
func Configure() error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin, cmd.Stderr = strings.NewReader("link set lo up\nroute replace local 10.0.0.0/8 dev lo\n"), os.Stderr
	return cmd.Run()
}
