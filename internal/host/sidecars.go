package host

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/container/pid1"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// addSidecars adds the environment, secret files and cgroup of each of an instance's sidecars to spec.
func (l *launcher) addSidecars(ctx context.Context, spec *driver.Spec, inst *instance) error {
	r := inst.rec
	spec.Sidecars = map[string]driver.Sidecar{}
	for _, s := range r.Assignment.Template.Sidecars {
		t := s.Template(r.Assignment.Template.Kind)
		secrets, err := l.secrets.Load(ctx, t)
		if err != nil {
			return workload.InContainer(s.Name, err)
		}
		inst.redactor = l.redactorFor(r) // Load may have fetched more values
		own := r
		own.Assignment.Template.Env = t.Env
		out := driver.Sidecar{Env: l.environment(own, secrets.Env), Cgroups: r.Cgroup.OfContainer(s.Name)}
		if out.Env[envPort] = t.Env[envPort]; t.Env[envPort] == "" { // the instance's port is the main container's
			delete(out.Env, envPort)
		}
		if l.certs.Enabled() {
			out.SharedMounts = []driver.Mount{{Source: r.certRecipient().CertDir(), Target: r.identityDir()}}
		}
		dir := filepath.Join(spec.StateDir, "secrets-"+s.Name)
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		if out.Mounts, err = writeSecretMounts(dir, t, secrets.Files); err != nil {
			return workload.InContainer(s.Name, err)
		}
		spec.Sidecars[s.Name] = out
	}
	return nil
}

// limits iterates over the limits of an instance's containers by name, if it has cgroups.
func (r *instanceRecord) limits() iter.Seq2[string, workload.Resources] {
	return func(yield func(string, workload.Resources) bool) {
		t := r.Assignment.Template
		for name, c := range t.Containers() {
			c.Resources.MaxProcesses = cmp.Or(c.Resources.MaxProcesses, t.Resources.MaxProcesses)
			if c.Container.Init && c.Resources.MaxProcesses > 0 {
				c.Resources.MaxProcesses += pid1.Threads
			}
			if r.Cgroup == nil || !yield(name, c.Resources) {
				return
			}
		}
	}
}

// eachCgroup calls f with the cgroup of each of an instance's containers.
func (r *instanceRecord) eachCgroup(f func(cgroup.Group) error) (err error) {
	for name := range r.limits() {
		err = errors.Join(err, f(r.Cgroup.OfContainer(name)))
	}
	return err
}

// outOfMemory returns the name and memory limit of a container that has lost a process for lack of memory.
func (r *instanceRecord) outOfMemory() (name string, limit int64, found bool) {
	for name, limits := range r.limits() {
		if r.Cgroup.OfContainer(name).OOMKilled() {
			return name, limits.MemoryBytes, true
		}
	}
	return "", 0, false
}

func hasMemoryLimit(t workload.Template) bool {
	return t.Resources.MemoryBytes > 0 || slices.ContainsFunc(t.Sidecars, func(s workload.Sidecar) bool { return s.Resources.MemoryBytes > 0 })
}

// startTaskContainers starts the containers of a task or one-off instance that has sidecars. Nothing restarts such an
// instance, so a startup probe that fails kills it.
func (sv *supervisor) startTaskContainers(ctx context.Context, inst *instance) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	probes.Run(ctx, probes.Config{
		Instance: inst.proc, Template: inst.rec.Assignment.Template,
		SocketInterval: sv.cfg.Timing.CheckInterval, Metrics: sv.probeMetrics,
		Report: func(status probes.Status, _ bool) {
			if status.Ready || status.Restart != "" {
				cancel()
			}
			if status.Restart == "" {
				return
			}
			sv.table.mu.Lock()
			if inst.running() {
				inst.failedCheck, inst.detail = status.Restart, status.Detail
			}
			sv.table.mu.Unlock()
			if err := inst.proc.Kill(); err != nil {
				sv.log.Error("cannot kill a task whose sidecar did not start", "instance", inst.rec.ID, "error", err)
			}
		},
	})
}

// lastLinesOf returns the end of one container's output, which the others may have followed with their own. If
// there is none, it returns the end of the whole log.
func (inst *instance) lastLinesOf(container string, n int) []string {
	all := inst.output.LastLines(math.MaxInt)
	lines := slices.DeleteFunc(slices.Clone(all), func(line string) bool {
		for _, s := range inst.rec.Assignment.Template.Sidecars {
			if strings.HasPrefix(line, shim.LogPrefix(s.Name)) {
				return s.Name != container
			}
		}
		return container != ""
	})
	if len(lines) == 0 {
		lines = all
	}
	return slices.Clone(lines[max(len(lines)-n, 0):])
}
