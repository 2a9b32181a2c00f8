// Package cgroup enforces the memory, CPU, process and port limits of instances with Linux control groups.
// It supports cgroup v1 and v2.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/cgroups"
	"github.com/opencontainers/cgroups/fscommon"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	unifiedRoot = "/sys/fs/cgroup"
	cpuPeriod   = 100_000 // microseconds
	killTimeout = 10 * time.Second
)

var controllers = []string{"memory", "cpu", "pids"}

// Hierarchy is the part of the cgroup tree in which a host creates its instances' groups.
type Hierarchy struct {
	unified bool     // cgroup v2
	parents []string // one directory for v2; one for each of the controllers for v1
}

// Detect finds a hierarchy that this process may write to, or explains why there is none. It changes
// nothing.
func Detect() (*Hierarchy, error) {
	if cgroups.IsCgroup2UnifiedMode() {
		own, err := cgroups.ParseCgroupFile("/proc/self/cgroup")
		if err != nil {
			return nil, err
		}
		return detectUnified(unifiedRoot, own[""])
	}
	h := &Hierarchy{}
	for _, name := range controllers {
		dir, err := cgroups.GetOwnCgroupPath(name)
		if err == nil {
			err = unix.Access(dir, unix.W_OK)
		}
		if err != nil {
			return nil, fmt.Errorf("cannot use the cgroup v1 %s controller: %w", name, err)
		}
		h.parents = append(h.parents, dir)
	}
	return h, nil
}

// detectUnified picks the highest usable cgroup between the root and the process's own. That is the
// root itself for the superuser, and otherwise the cgroup that systemd delegated to the user.
func detectUnified(root, own string) (*Hierarchy, error) {
	dir := root
	for name := range strings.SplitSeq(own, "/") {
		if dir = filepath.Join(dir, name); canEnableControllers(dir) {
			return &Hierarchy{unified: true, parents: []string{filepath.Join(dir, "fairlead")}}, nil
		}
	}
	return nil, fmt.Errorf("no writable parent of cgroup %s has the memory, cpu and pids controllers", own)
}

func canEnableControllers(dir string) bool {
	read := func(file string) []string {
		text, _ := os.ReadFile(filepath.Join(dir, file)) // a missing file counts as empty
		return strings.Fields(string(text))
	}
	available := read("cgroup.controllers")
	missing := func(name string) bool { return !slices.Contains(available, name) }
	// Only the root cgroup, which has no type, can have both processes and limited children.
	occupied := len(read("cgroup.type")) > 0 && len(read("cgroup.procs")) > 0
	return !slices.ContainsFunc(controllers, missing) && !occupied &&
		unix.Access(filepath.Join(dir, "cgroup.procs"), unix.W_OK) == nil
}

// RemoveIfEmpty removes the cgroup that holds the instances' groups, if the host created it and no
// instance uses it. It does nothing if h is nil.
func (h *Hierarchy) RemoveIfEmpty() {
	if h != nil && h.unified {
		_ = unix.Rmdir(h.parents[0])
	}
}

// Group is the cgroup of one instance, as a list of directories. The first has the memory controller.
// A nil Group has no limits.
type Group []string

// Group returns the instance's group without creating it, so that it can be recorded first.
func (h *Hierarchy) Group(instanceID string) (g Group) {
	for _, parent := range h.parents {
		g = append(g, filepath.Join(parent, "fairlead-"+instanceID))
	}
	return g
}

// OfContainer returns the group, beside g, of the instance's named sidecar. For the name "", it is g itself.
func (g Group) OfContainer(name string) (own Group) {
	for _, dir := range g {
		own = append(own, strings.TrimSuffix(dir+"."+name, "."))
	}
	return own
}

// Create creates an empty group with the given limits. Swap counts toward the memory limit. The caller
// must remove the group, even after an error.
func (h *Hierarchy) Create(g Group, limits workload.Resources) error {
	if err := createDirs(slices.Concat(h.parents, g)...); err != nil {
		return err
	}
	settings := settingsV1
	if h.unified {
		settings = settingsV2
	}
	for _, s := range settings(g, limits) {
		err := cgroups.WriteFile(s.dir, s.file, s.value)
		if err != nil && !(s.optional && errors.Is(err, fs.ErrNotExist)) {
			return fmt.Errorf("cannot set a resource limit: %w", err)
		}
	}
	return nil
}

func createDirs(dirs ...string) error {
	for _, dir := range dirs {
		// Runtimes such as the JVM read their limits, so the umask must not hide them.
		if err := fsutil.MkdirExact(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("cannot create a cgroup: %w", err)
		}
	}
	return nil
}

// setting is a value to write to a cgroup file.
type setting struct {
	dir, file, value string
	optional         bool // the file exists only if the kernel accounts for swap
}

func settingsV1(g Group, limits workload.Resources) (out []setting) {
	memory, cpu, pids := g[0], g[1], g[2]
	if n := limits.MemoryBytes; n > 0 {
		out = append(out,
			setting{dir: memory, file: "memory.limit_in_bytes", value: decimal(n)},
			setting{dir: memory, file: "memory.memsw.limit_in_bytes", value: decimal(n), optional: true})
	}
	if n := limits.MilliCPU; n > 0 {
		out = append(out,
			setting{dir: cpu, file: "cpu.cfs_period_us", value: decimal(cpuPeriod)},
			setting{dir: cpu, file: "cpu.cfs_quota_us", value: cpuQuota(n)})
	}
	if n := limits.MaxProcesses; n > 0 {
		out = append(out, setting{dir: pids, file: "pids.max", value: decimal(n)})
	}
	return out
}

func settingsV2(g Group, limits workload.Resources) []setting {
	dir, parent := g[0], filepath.Dir(g[0])
	enable := "+" + strings.Join(controllers, " +")
	out := []setting{
		{dir: filepath.Dir(parent), file: "cgroup.subtree_control", value: enable},
		{dir: parent, file: "cgroup.subtree_control", value: enable},
	}
	if n := limits.MemoryBytes; n > 0 {
		out = append(out,
			setting{dir: dir, file: "memory.max", value: decimal(n)},
			setting{dir: dir, file: "memory.swap.max", value: "0", optional: true},
			setting{dir: dir, file: "memory.oom.group", value: "1"})
	}
	if n := limits.MilliCPU; n > 0 {
		out = append(out, setting{dir: dir, file: "cpu.max", value: cpuQuota(n) + " " + decimal(cpuPeriod)})
	}
	if n := limits.MaxProcesses; n > 0 {
		out = append(out, setting{dir: dir, file: "pids.max", value: decimal(n)})
	}
	return out
}

// cpuQuota returns the CPU time per period, in microseconds. The kernel's minimum is 1 ms.
func cpuQuota(milliCPU int64) string { return decimal(max(milliCPU*cpuPeriod/1000, 1000)) }

func decimal(n int64) string { return strconv.FormatInt(n, 10) }

// OOMKilled reports whether the kernel has killed a process of the group for lack of memory.
func (g Group) OOMKilled() (killed bool) {
	if len(g) == 0 {
		return false
	}
	// In v1, kills in child cgroups, such as the one that runc creates, are not added up.
	_ = filepath.WalkDir(g[0], func(path string, _ fs.DirEntry, _ error) error {
		if dir, file := filepath.Split(path); file == "memory.events" || file == "memory.oom_control" {
			n, _ := fscommon.GetValueByKey(dir, file, "oom_kill") // zero if the cgroup is gone
			killed = killed || n > 0
		}
		return nil
	})
	return killed
}

// Kill kills the processes in the group and its child cgroups, and waits for them to exit.
func (g Group) Kill() error {
	if len(g) == 0 {
		return nil
	}
	for deadline := time.Now().Add(killTimeout); ; time.Sleep(10 * time.Millisecond) {
		pids, err := cgroups.GetAllPids(g[0])
		if err != nil || len(pids) == 0 {
			return fsutil.IgnoreNotExist(err)
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("process %d in %s is still running after SIGKILL", pids[0], g[0])
		}
		if cgroups.WriteFile(g[0], "cgroup.kill", "1") != nil { // needs cgroup v2 and Linux 5.14
			g.killMembers(pids)
		}
	}
}

// killMembers opens the processes and then kills those that are still in the group, which is safe
// against PID reuse. The caller must check for survivors.
func (g Group) killMembers(pids []int) {
	opened := map[int]*os.Process{}
	for _, pid := range pids {
		opened[pid], _ = os.FindProcess(pid) // never fails on Unix
		defer opened[pid].Release()
	}
	members, _ := cgroups.GetAllPids(g[0])
	for _, pid := range members {
		if p := opened[pid]; p != nil {
			_ = p.Kill()
		}
	}
}

// Remove kills the group's processes and deletes it. It succeeds if the group does not exist.
func (g Group) Remove() error {
	err := g.Kill()
	for _, dir := range g {
		err = errors.Join(err, cgroups.RemovePath(dir))
	}
	return err
}
