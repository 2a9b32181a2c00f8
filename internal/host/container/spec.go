package container

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/opencontainers/cgroups"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

const defaultShmBytes = 64 << 20

// newProcess combines the image's defaults with the instance's settings. The user is set later, once
// the image is mounted.
func newProcess(spec driver.Spec, config v1.Config, net network) (*specs.Process, error) {
	env := map[string]string{"PATH": defaultPath, "HOSTNAME": hostname(spec)} // runc adds HOME
	for _, entry := range config.Env {
		if name, value, ok := strings.Cut(entry, "="); ok && name != "" {
			env[name] = value
		}
	}
	maps.Copy(env, spec.Env)
	net.rewriteEnv(env)
	t := spec.Template
	caps := capabilities(t.Container)
	p := &specs.Process{
		Args: Command(t, config, env), Cwd: path.Join("/", cmp.Or(t.Dir, config.WorkingDir)),
		Capabilities:    &specs.LinuxCapabilities{Bounding: caps, Effective: caps, Permitted: caps},
		NoNewPrivileges: true,
	}
	if len(p.Args) == 0 {
		return nil, errcode.New(errcode.Invalid, "", "image %s has no entrypoint; specify a command", t.Container.Image)
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if !utf8.ValidString(env[name]) {
			return nil, errcode.New(errcode.Invalid, "", "variable %s is not UTF-8 text; pass the value as a file", name)
		}
		p.Env = append(p.Env, name+"="+env[name])
	}
	return p, nil
}

// Command returns the arguments of the main process. It follows the rules of Kubernetes, which expands $(VAR) in the template but not in the image.
func Command(t workload.Template, config v1.Config, env map[string]string) []string {
	entrypoint := config.Entrypoint
	if len(t.Command) > 0 || slices.Equal(entrypoint, []string{""}) {
		entrypoint = nil
	}
	args := slices.Concat(t.Command, t.Container.Args)
	for i, arg := range args {
		if len(entrypoint)+i > 0 { // errors quote the program's name, and variables may be secret
			args[i] = driver.ExpandVars(arg, env)
		}
	}
	if len(args) == 0 {
		args = config.Cmd
	}
	return slices.Concat(entrypoint, args)
}

func capabilities(c workload.Container) (names []string) {
	for _, name := range driver.Capabilities(c) {
		names = append(names, "CAP_"+name)
	}
	return names
}

// stopSignal parses an image's STOPSIGNAL. The default is SIGTERM.
func stopSignal(name string) syscall.Signal {
	if n, err := strconv.ParseUint(name, 10, 6); err == nil && n > 0 {
		return syscall.Signal(n)
	}
	return cmp.Or(unix.SignalNum("SIG"+strings.TrimPrefix(strings.ToUpper(name), "SIG")), unix.SIGTERM)
}

func hostname(spec driver.Spec) string {
	return cmp.Or(spec.Template.Container.Hostname, strings.ToLower(spec.ID[:min(len(spec.ID), 63)]))
}

// linuxSettings returns a container's namespaces and restrictions.
func linuxSettings(spec driver.Spec, block userns.Block) *specs.Linux {
	l := &specs.Linux{
		Namespaces: []specs.LinuxNamespace{
			{Type: specs.PIDNamespace},
			{Type: specs.MountNamespace},
			{Type: specs.IPCNamespace},
			{Type: specs.UTSNamespace},
			{Type: specs.NetworkNamespace},
		},
		Sysctl: map[string]string{"net.ipv4.ip_unprivileged_port_start": "0"},
		MaskedPaths: []string{
			"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
			"/proc/sched_debug", "/proc/scsi", "/proc/timer_list", "/sys/devices/virtual/powercap", "/sys/firmware",
		},
		ReadonlyPaths: []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"},
	}
	if block != 0 { // without root, runc already runs in a new user namespace
		l.Namespaces = append(l.Namespaces, specs.LinuxNamespace{Type: specs.UserNamespace})
		l.UIDMappings = []specs.LinuxIDMapping{{HostID: uint32(block), Size: userns.BlockSize}}
		l.GIDMappings = l.UIDMappings
	}
	if cgroups.IsCgroup2UnifiedMode() { // for v1, see runtimeID
		l.Namespaces = append(l.Namespaces, specs.LinuxNamespace{Type: specs.CgroupNamespace})
		if len(spec.Cgroups) > 0 {
			l.CgroupsPath = strings.TrimPrefix(spec.Cgroups[0], "/sys/fs/cgroup")
		}
	}
	return l
}

// mounts returns a container's mounts, parents first. Relative sources are in its bundle directory.
func mounts(spec driver.Spec) []specs.Mount {
	mount := func(kind, source, target, options string) specs.Mount {
		return specs.Mount{
			Type: kind, Source: source, Destination: path.Clean(target), Options: strings.Fields("nosuid " + options),
		}
	}
	shmBytes := cmp.Or(spec.Template.Container.ShmBytes, defaultShmBytes)
	all := []specs.Mount{
		mount("sysfs", "sysfs", "/sys", "ro nodev noexec"),
		mount("cgroup", "cgroup", "/sys/fs/cgroup", "ro nodev noexec"),
		mount("proc", "proc", "/proc", "nodev noexec"),
		mount("tmpfs", "tmpfs", "/dev", "mode=755 size=64m"),
		mount("devpts", "devpts", "/dev/pts", "noexec newinstance ptmxmode=0666 mode=0620"),
		mount("tmpfs", "shm", "/dev/shm", "nodev noexec mode=1777 size="+strconv.FormatInt(shmBytes, 10)),
		mount("mqueue", "mqueue", "/dev/mqueue", "nodev noexec"),
	}
	access := "rw"
	if spec.Template.Container.ReadOnlyRoot {
		access = "ro"
	}
	for _, name := range []string{fileHostname, fileHosts, fileResolvConf} {
		all = append(all, mount("bind", name, "/etc/"+name, "rbind nodev noexec "+access))
	}
	for i, target := range spec.Template.Container.EmptyDirs {
		all = append(all, mount("bind", cmp.Or(sharedDir(spec.Ref, target), emptyDirName(i)), target, "rbind nodev"))
	}
	for i, v := range spec.Template.Volumes {
		options := "bind nodev"
		if v.ReadOnly {
			options += " ro"
		}
		all = append(all, mount("bind", volumeMountPoint(i), v.Path, options))
	}
	for _, target := range readOnlyDirs(spec.Template) { // runc applies ro after mounting their files
		if source := sharedDir(spec.Ref, target); source != "" {
			all = append(all, mount("bind", source, target, "rbind ro nodev"))
		} else {
			all = append(all, mount("tmpfs", "tmpfs", target, "ro nodev noexec mode=755"))
		}
	}
	for _, m := range spec.Mounts {
		options := "rbind ro nodev"
		if !m.Executable {
			options += " noexec"
		}
		all = append(all, mount("bind", m.Source, m.Target, options))
	}
	slices.SortStableFunc(all, func(a, b specs.Mount) int { return strings.Compare(a.Destination, b.Destination) })
	return all
}

// readOnlyDirs returns the directories that the container cannot write. Unless shared, they hold only secret files.
func readOnlyDirs(t workload.Template) []string {
	dirs := slices.Clone(t.Container.ReadOnlyDirs)
	for _, s := range t.Secrets {
		if s.AllKeys && s.Path != "" {
			dirs = append(dirs, s.Path)
		}
	}
	return dirs
}

func emptyDirName(i int) string { return "empty-" + strconv.Itoa(i) }
