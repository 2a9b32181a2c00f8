// Package reaper kills the processes that a test binary leaves behind, even if the binary is killed
// or times out. This is necessary because instances run in their own sessions and outlive their host.
package reaper

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"syscall"
	"time"
)

// envDir is the environment variable that marks a process as a descendant of the test binary. Its
// value is the binary's temporary directory.
const envDir = "FAIRLEAD_TEST_REAPER_DIR"

// reaperArg is the argument that makes a test binary kill leftover processes instead of testing.
const reaperArg = "test-reaper"

// Start points TMPDIR at a new directory and starts the reaper. When the test binary exits, the
// reaper kills every process whose environment or command line contains that directory. Call Start
// first in TestMain.
func Start() {
	if len(os.Args) == 3 && os.Args[1] == reaperArg {
		reap(os.Args[2])
		os.Exit(0)
	}
	if os.Getenv(envDir) != "" {
		return // a descendant of the test binary
	}
	if err := setUpTempDirAndReaper(); err != nil {
		fmt.Fprintln(os.Stderr, "cannot start the test process reaper:", err)
		os.Exit(1)
	}
}

func setUpTempDirAndReaper() error {
	dir, err := os.MkdirTemp("", "flt")
	if err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o755); err != nil { // instances may run as other users
		return err
	}
	if _, err := startReaper(dir); err != nil {
		return err
	}
	if err := os.Setenv(envDir, dir); err != nil {
		return err
	}
	return os.Setenv("TMPDIR", dir)
}

// startReaper starts a process that waits for fd to be closed, and then kills the leftover processes
// that refer to tempDir. fd is not an *os.File, which the garbage collector could close early.
func startReaper(tempDir string) (fd int, err error) {
	self, err := os.Executable()
	if err != nil {
		return -1, err
	}
	var pipe [2]int
	if err := syscall.Pipe2(pipe[:], syscall.O_CLOEXEC); err != nil {
		return -1, fmt.Errorf("cannot create a pipe: %w", err)
	}
	r := os.NewFile(uintptr(pipe[0]), "reaper pipe")
	defer r.Close()
	cmd := exec.Command(self, reaperArg, tempDir)
	cmd.Stdin, cmd.Env = r, []string{}                   // hide it from other reapers
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // survive signals to the tests' process group
	if err := cmd.Start(); err != nil {
		return -1, errors.Join(err, syscall.Close(pipe[1]))
	}
	return pipe[1], nil
}

// reap waits for the test binary to exit, then kills every process whose environment or command line
// contains tempDir, the tests' temporary directory.
func reap(tempDir string) {
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		fmt.Fprintln(os.Stderr, "reaper:", err)
	}
	for emptyScans := 0; emptyScans < 3; emptyScans++ { // processes may fork during a scan
		if killMatching(tempDir) > 0 {
			emptyScans = -1
		}
		time.Sleep(50 * time.Millisecond)
	}
	_ = os.Remove(tempDir) // fails if files remain, which preserves them for debugging
}

// killMatching kills the processes whose environment or command line contains dir.
func killMatching(dir string) (killed int) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		for _, file := range []string{"environ", "cmdline"} {
			b, err := os.ReadFile(filepath.Join("/proc", e.Name(), file))
			if err == nil && bytes.Contains(b, []byte(dir)) && Kill(pid) == nil {
				killed++
				break
			}
		}
	}
	return killed
}

// instanceCgroup matches a line of /proc/PID/cgroup that names the cgroup of an instance or container.
var instanceCgroup = regexp.MustCompile(`(?m)^\d+:(?:name=)?([^:]*):(/(?:.*/)?fairlead-[0-9A-Z]{26})$`)

// Kill sends SIGKILL to a process. If it was the last in an instance's cgroup, Kill removes that too, as
// its host would have done.
func Kill(pid int) error {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return err
	}
	deadline := time.Now().Add(time.Second)
	for _, m := range instanceCgroup.FindAllStringSubmatch(string(text), -1) {
		// With cgroup v2 beside v1, its controllers have an empty name and are mounted at "unified".
		for _, mount := range []string{m[1], "unified"} {
			for syscall.Rmdir(filepath.Join("/sys/fs/cgroup", mount, m[2])) == syscall.EBUSY && time.Now().Before(deadline) {
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
	return nil
}
