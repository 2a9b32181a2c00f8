package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// machine describes the benchmark environment. It deliberately omits the host name.
type machine struct {
	cores             int
	kernel, goVersion string
}

func thisMachine() machine {
	m := machine{cores: runtime.NumCPU(), goVersion: runtime.Version()}
	var u syscall.Utsname
	if err := syscall.Uname(&u); err == nil {
		var b []byte
		for _, c := range u.Release {
			if c == 0 {
				break
			}
			b = append(b, byte(c))
		}
		m.kernel, _, _ = strings.Cut(string(b), "-")
	}
	return m
}

func (m machine) String() string {
	return fmt.Sprintf("%d cores, Linux %s, %s", m.cores, m.kernel, m.goVersion)
}

// describeCommit describes the current Git commit, noting uncommitted changes.
func describeCommit() string {
	out, err := exec.Command("git", "describe", "--always", "--dirty=, changed").Output()
	if err != nil {
		return "an unknown commit"
	}
	return "commit " + strings.TrimSpace(string(out))
}

// memoryKiB returns a memory field of /proc/PID/status.
func memoryKiB(pid int, field string) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, field+":"); ok {
			return strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
		}
	}
	return 0, fmt.Errorf("process %d has no %s", pid, field)
}
