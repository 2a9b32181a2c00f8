package process

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
)

// Environment variables that identify the processes of an instance, even without its record.
const (
	EnvInstance = "FAIRLEAD_INSTANCE"
	EnvHost     = "FAIRLEAD_HOST"
)

// Found is a running process that descends from an instance of any host on this machine.
type Found struct {
	Info
	Env           map[string]string
	SessionLeader bool
}

// Discover returns the other running processes that have EnvHost set, oldest first.
func Discover() ([]Found, error) {
	all, err := List()
	var found []Found
	for _, p := range all {
		if env := readEnviron(p.PID); env[EnvHost] != "" && !p.Exited() && p.PID != os.Getpid() {
			found = append(found, Found{p, env, p.session == p.PID})
		}
	}
	slices.SortFunc(found, func(a, b Found) int { return cmp.Compare(a.Start, b.Start) })
	return found, err
}

// Command returns the process's arguments and working directory. Each is empty if unreadable.
func (p Info) Command() (args []string, dir string) {
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID)); err == nil {
		args = strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
	}
	dir, _ = os.Readlink(fmt.Sprintf("/proc/%d/cwd", p.PID))
	return args, dir
}
