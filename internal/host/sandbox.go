package host

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/users"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// sandbox chooses the user and the cgroup that confine each instance.
type sandbox struct {
	users          *users.Allocator  // nil if processes run as the host's user
	cgroups        *cgroup.Hierarchy // nil if limits cannot be enforced
	noLimitsReason string
	memoryBytes    int64
	runsContainers bool
	oomKills       prometheus.Counter

	host            string
	trustsDeployers bool
	adminsOnly      bool // processes run as the host's user, and deployers are not trusted
	refusesLimits   bool
}

func newSandbox(cfg Config, usersDir string, metrics promauto.Factory) *sandbox {
	s := &sandbox{
		host:            cfg.Name,
		trustsDeployers: cfg.TrustDeployers,
		memoryBytes:     cmp.Or(cfg.MemoryBytes, physicalMemory()),
		runsContainers:  cmp.Or(container.CheckRuntime(), container.CheckNetwork()) == nil,
		oomKills: metrics.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_host_oom_kills_total",
			Help: "Instances that were killed for exceeding their memory limit.",
		}),
	}
	if cfg.Kubernetes != nil { // the cluster schedules and confines pods
		s.memoryBytes, s.runsContainers = 0, true
		return s
	}
	var err error
	if s.cgroups, err = cgroup.Detect(); err != nil {
		s.noLimitsReason = err.Error()
		s.refusesLimits = !cfg.IgnoreLimits
	}
	if cfg.UIDFirst == 0 {
		s.adminsOnly = !cfg.TrustDeployers
		return s
	}
	s.users = &users.Allocator{Dir: usersDir, MachineDir: cfg.PortDir, First: cfg.UIDFirst, Last: cfg.UIDLast}
	return s
}

// HasIsolated reports whether the host with the given directory has ever given a process its own user.
func HasIsolated(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, dirUsers))
	return err == nil
}

// physicalMemory returns the size of the machine's memory in bytes, or zero if it is unknown.
func physicalMemory() int64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info)
	return int64(info.Totalram) * int64(info.Unit)
}

// confine sets the user and the cgroup of a new instance.
func (s *sandbox) confine(r *instanceRecord) (err error) {
	t := r.Assignment.Template
	if t.Limited() && s.cgroups != nil {
		r.Cgroup = s.cgroups.Group(r.ID)
	}
	switch {
	case t.IsContainer(): // the user is one of the image's accounts
	case s.assignsUser(t):
		r.User, err = s.users.ForService(r.Assignment.Service, r.Assignment.UserNumber)
	default:
		r.User, err = process.LookupUser(t.User)
	}
	if err == nil && r.Assignment.UserNumber.NeedsIsolation {
		err = s.checkIsolated(*r)
	}
	return err
}

// checkIsolated returns an error if code that no administrator chose must not run in the instance. That depends on the
// instance, which an earlier host process may have started with other settings.
func (s *sandbox) checkIsolated(r instanceRecord) error {
	runsAsHost := r.User == nil && r.Assignment.Template.HostChoosesUser()
	if runsAsHost && !s.trustsDeployers {
		return errcode.Wrap(errcode.Forbidden, workload.IsolationHint, workload.NotIsolatedError(s.host))
	}
	return nil
}

// assignsUser reports whether the processes of t run as their service's own user.
func (s *sandbox) assignsUser(t workload.Template) bool { return t.User == "" && s.users != nil }

// createCgroups creates the cgroups that confine chose, if any.
func (s *sandbox) createCgroups(r instanceRecord) error {
	for name, limits := range r.limits() {
		if err := s.cgroups.Create(r.Cgroup.OfContainer(name), limits); err != nil {
			return err
		}
	}
	return nil
}

// checkOOM marks exit as an out-of-memory kill if one of the instance's cgroups recorded one.
func (s *sandbox) checkOOM(r *instanceRecord, exit driver.Exit) driver.Exit {
	container, limit, found := r.outOfMemory()
	if !found && exit.OutOfMemory { // a pod's
		s.oomKills.Inc()
	}
	if !found {
		return exit
	}
	s.oomKills.Inc()
	exit.OutOfMemory, exit.Detail, exit.Container = true, "", container
	switch {
	case container != "" && limit > 0:
		exit.Detail = fmt.Sprintf("container %s: out of memory (limit %s; raise it in the manifest)", container, workload.FormatMemory(limit))
	case container != "":
		exit.Detail = fmt.Sprintf("container %s: out of memory", container)
	case limit > 0:
		exit.Detail = fmt.Sprintf("out of memory (limit %s; raise it with --memory)", workload.FormatMemory(limit))
	}
	return exit
}

// killAfterOOM kills each instance that has lost a process to the kernel's out-of-memory killer. With
// cgroup v2, the kernel has already done so. With v1, the instance would go on without that process.
func (sv *supervisor) killAfterOOM() {
	sv.table.mu.Lock()
	var limited []*instance
	for _, inst := range sv.table.instances {
		if inst.running() && hasMemoryLimit(inst.rec.Assignment.Template) {
			limited = append(limited, inst)
		}
	}
	sv.table.mu.Unlock()
	for _, inst := range limited {
		if _, _, found := inst.rec.outOfMemory(); !found {
			continue
		}
		if err := inst.proc.Kill(); err != nil && !notify.IsClosed(inst.done) {
			sv.log.Error("cannot kill an instance that ran out of memory", "instance", inst.rec.ID, "error", err)
		}
	}
}
