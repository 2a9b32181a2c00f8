package container

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
	"github.com/fairlead-platform/fairlead/internal/host/container/imagecache"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file adds sidecars and init containers to an instance. The main container is created first, and the others
// join its network and user namespaces. All are created before any program runs, so none can redirect the mounts
// or namespaces of another. Each has a state directory in the main container's bundle.

const (
	sidecarDirPrefix = "sidecar-"
	sharedDirPrefix  = "shared-"
	// toMainBundle leads from a sidecar's bundle directory to the main container's.
	toMainBundle = "../../"
)

// stageJoin is the first argument of a sidecar's creator. The second is the ID of the main process.
const stageJoin = "fairlead-container-join"

func sidecarRef(main driver.Ref, name string) driver.Ref {
	return driver.Ref{
		ID: main.ID, Container: name, Template: main.Template.Sidecar(name).Template(main.Template.Kind),
		Addr: netip.AddrPortFrom(main.Addr.Addr(), 0), StateDir: bundlePath(main.StateDir, sidecarDirPrefix+name),
	}
}

// addSidecars extends the steps of the main container, whose last one starts it, to create the sidecars. That
// step is deferred, as theirs are.
func (d *Driver) addSidecars(steps []shim.Step, main driver.Spec, images map[string]imagecache.Image) ([]shim.Step, map[string]bundle, error) {
	sidecars := main.Template.Sidecars
	if len(sidecars) == 0 {
		return steps, nil, nil
	}
	last := len(steps) - 1
	steps[0].Start, steps = new(steps[last].Command), steps[:last]
	bundles := map[string]bundle{}
	for _, s := range sidecars {
		b, step, err := d.sidecarStep(main, s, images[s.Name])
		if err != nil {
			return nil, nil, workload.InContainer(s.Name, err)
		}
		bundles[s.Name], steps = b, append(steps, step)
	}
	return steps, bundles, nil
}

// sidecarStep creates a sidecar's directories, and returns its bundle and the step that creates it.
func (d *Driver) sidecarStep(main driver.Spec, s workload.Sidecar, img imagecache.Image) (bundle, shim.Step, error) {
	own := main.Sidecars[s.Name]
	spec := driver.Spec{
		Ref: sidecarRef(main.Ref, s.Name), UserNumber: main.UserNumber, Network: main.Network,
		Env: own.Env, Mounts: slices.Concat(own.Mounts, own.SharedMounts), Cgroups: own.Cgroups,
	}
	b, err := d.newBundle(spec, img)
	if err != nil {
		return b, shim.Step{}, err
	}
	b.Name, b.Mounts = s.Name, own.Mounts // the shared ones keep their owner
	step := shim.Step{
		Command: hostCommand(spec.Ref, creatorName, stageJoin, shim.MainPID), Role: shim.Sidecar, Name: s.Name,
		PIDFile: bundlePath(spec.StateDir, filePID), StopSignal: b.StopSignal,
		Start: new(hostCommand(spec.Ref, runcCommand(spec.Ref, "start", b.ID)...)),
	}
	if d.IDs.Rootless { // only in the main container's user namespace may it enter the network
		step.Command = enterCommand(spec.Ref, creatorName, nsenterCommand(d.IDs, shim.MainPID), stageJoin, shim.MainPID)
	}
	if s.Init {
		step.Role = shim.InitContainer
	} else if main.Template.Kind == workload.JobWorkload {
		step.Role = shim.TaskSidecar
	}
	step.Path, step.Cgroups = shim.ThisProgram, own.Cgroups
	step.Input, err = json.Marshal(b)
	return b, step, cmp.Or(err, os.MkdirAll(bundlePath(spec.StateDir), 0o700))
}

// join makes the container use the network and user namespaces of the process with the given ID.
func (b *bundle) join(pid string) {
	files := map[specs.LinuxNamespaceType]string{specs.NetworkNamespace: "net", specs.UserNamespace: "user"}
	for i, ns := range b.Spec.Linux.Namespaces {
		if file := files[ns.Type]; file != "" {
			b.Spec.Linux.Namespaces[i].Path = path.Join("/proc", pid, "ns", file)
		}
	}
	b.Spec.Linux.Sysctl = nil
}

// sidecar returns a view of the instance whose Exec enters the named container.
func (inst *instance) sidecar(name string) *instance {
	return &instance{Instance: inst.Instance, ref: sidecarRef(inst.ref, name), bundle: inst.sidecars[name]}
}

// fileDialer is the socket of the helper that connects to sidecars, if the instance was started without a relay. It
// reads a port up to the end of the stream, and replies with a socket or the text of an error.
const fileDialer = "dialer.sock"

// Dial implements [driver.Group].
func (inst *instance) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	_, text, _ := net.SplitHostPort(address) // after an error, the text is no number
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return nil, err
	}
	if inst.HasNetwork() {
		return inst.DialPort(ctx, uint16(port))
	}
	helper, err := unixsock.Dial(ctx, "unix", bundlePath(inst.ref.StateDir, fileDialer))
	if err != nil {
		return nil, err
	}
	defer helper.Close()
	defer context.AfterFunc(ctx, func() { helper.Close() })()
	_, err = fmt.Fprint(helper, port)
	if err := errors.Join(err, helper.CloseWrite()); err != nil {
		return nil, err
	}
	reply, socket, err := unixsock.Receive(helper, make([]byte, 256))
	if socket == nil {
		return nil, cmp.Or(err, errors.New(string(reply)))
	}
	defer socket.Close()
	return net.FileConn(socket)
}

// deleteContainers applies deleteContainer to all of an instance's containers.
func deleteContainers(ref driver.Ref) error {
	entries, err := os.ReadDir(bundlePath(ref.StateDir))
	errs := []error{fsutil.IgnoreNotExist(err), deleteContainer(ref)}
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), sidecarDirPrefix); ok {
			errs = append(errs, deleteContainer(sidecarRef(ref, name)))
		}
	}
	return errors.Join(errs...)
}

// prepareAll returns the image of each of t's containers, by name.
func (d *Driver) prepareAll(ctx context.Context, t workload.Template) (_ map[string]imagecache.Image, err error) {
	images := map[string]imagecache.Image{}
	for name, c := range t.Containers() {
		if images[name], err = d.prepare(ctx, c); err != nil {
			return nil, workload.InContainer(name, err)
		}
	}
	return images, nil
}

// sharedDir returns the path, from a container's bundle, of the shared directory that it mounts at target, or "".
func sharedDir(ref driver.Ref, target string) string {
	switch name := ref.Template.Container.EmptyDirNames[target]; {
	case name == "":
		return ""
	case ref.Container != "":
		return toMainBundle + sharedDirPrefix + name
	default:
		return sharedDirPrefix + name
	}
}

func (b *bundle) sharedMounts() []specs.Mount {
	return slices.DeleteFunc(slices.Clone(b.Spec.Mounts), func(m specs.Mount) bool {
		return !strings.HasPrefix(strings.TrimPrefix(m.Source, toMainBundle), sharedDirPrefix)
	})
}

// sharedPath returns the location of a container's file, or "" if it is not in a shared directory.
func (b *bundle) sharedPath(name string) string {
	for _, m := range slices.Backward(b.sharedMounts()) {
		if fsutil.IsWithin(name, m.Destination) {
			return filepath.Join(m.Source, strings.TrimPrefix(name, m.Destination))
		}
	}
	return ""
}

// makeSharedDirs creates the shared directories that the container needs, for any user to write.
func (b *bundle) makeSharedDirs() error {
	defer syscall.Umask(syscall.Umask(0))
	var errs []error
	for _, m := range b.sharedMounts() {
		errs = append(errs, os.MkdirAll(m.Source, 0o777), b.Block.Chown(m.Source, 0, 0), b.keepNoExec(m.Source))
	}
	if dir := b.sharedPath(b.Spec.Process.Cwd); dir != "" { // runc would create it for root alone
		errs = append(errs, os.MkdirAll(dir, 0o777))
	}
	return cmp.Or(errs...)
}

// sharedProgram returns the location of the container's program, or "" if it is not in a shared directory.
func (b *bundle) sharedProgram() string {
	switch p := b.Spec.Process; {
	case path.IsAbs(p.Args[0]):
		return b.sharedPath(path.Clean(p.Args[0]))
	case strings.Contains(p.Args[0], "/"):
		return b.sharedPath(path.Join(p.Cwd, p.Args[0]))
	}
	return ""
}

func (b *bundle) checkProgram() error {
	if b.sharedProgram() != "" {
		return nil
	}
	return findProgram(b.Spec.Process, b.Volumes, b.Mounts)
}

// withStandIn calls create while an empty file stands in for a program that an earlier container has yet to put in
// a shared directory. runc looks for the program when it creates the container, but opens it only at the start.
func (b *bundle) withStandIn(create func() error) error {
	file, firstMissing := b.sharedProgram(), ""
	for p := file; p != ""; p = filepath.Dir(p) {
		if _, err := os.Lstat(p); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		firstMissing = p
	}
	if firstMissing == "" {
		return create()
	}
	if err := cmp.Or(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o755)); err != nil {
		return fmt.Errorf("cannot prepare for the program %s: %w", b.Spec.Process.Args[0], err)
	}
	err := create()
	for os.Remove(file) == nil && file != firstMissing { // a directory may have gained a mount point
		file = filepath.Dir(file)
	}
	return err
}
