// Package container runs instances from container images with runc, as root or rootless. The
// container's first process is a child of the instance's shim, so it is supervised, stopped and adopted
// like any other process. ADR 0045 explains the design.
package container

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/container/imagecache"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/host/users"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Entries of a container's bundle directory.
const (
	dirRoot        = "rootfs"
	dirUpper       = "upper" // the writable layer
	dirWork        = "work"  // used by overlayfs
	dirRunc        = "runc"
	fileHostname   = "hostname"
	fileHosts      = "hosts"
	filePID        = "pid"
	fileProcess    = "process.json" // the main process's settings, without arguments and environment
	fileOwner      = "owner.json"   // see fileOwnerIDs
	fileResolvConf = "resolv.conf"
)

// startPullTimeout limits how long Start waits for an image. The download continues afterwards.
const startPullTimeout = time.Minute

// deleteTimeout keeps a hung runc from blocking the restart of an instance.
const deleteTimeout = time.Minute

// Driver implements [driver.Driver] for templates with an image.
type Driver struct {
	Images *imagecache.Cache
	// IDs must be the mapping with which the images were unpacked.
	IDs userns.Mapping
	// BlockDir records each [userns.Block] that has been used. A rootless host does not use it.
	BlockDir string
	// MachineDir keeps the blocks of hosts on one machine apart; see [users.Allocator].
	MachineDir string
	// PullSecret returns the Docker config.json file that the named secret holds.
	PullSecret func(ctx context.Context, name string) ([]byte, error)
	// Volumes is the result of [ResolveVolumes].
	Volumes map[string]string
	// ManagedDir has the other volumes, which the caller creates.
	ManagedDir ManagedVolumes
}

func bundlePath(stateDir string, elem ...string) string {
	return filepath.Join(stateDir, "bundle", filepath.Join(elem...))
}

// runtimeID is the container's name in runc. With cgroup v1, runc names the container's cgroup after
// it, which selects the group that package cgroup has created, so that the program can read its limits.
func runtimeID(ref driver.Ref) string {
	return strings.TrimSuffix("fairlead-"+ref.ID+"."+ref.Container, ".")
}

// Prepare implements [driver.Driver].
func (d *Driver) Prepare(ctx context.Context, t workload.Template) error {
	_, err := d.prepareAll(ctx, t)
	return err
}

func (d *Driver) prepare(ctx context.Context, t workload.Template) (imagecache.Image, error) {
	if err := cmp.Or(CheckRuntime(), CheckNetwork()); err != nil {
		return imagecache.Image{}, err
	}
	return d.Images.Get(ctx, t.Container, func(ctx context.Context) (image.Credentials, error) {
		if t.Container.PullSecret == "" {
			return nil, nil
		}
		return d.PullSecret(ctx, t.Container.PullSecret)
	})
}

// Start implements [driver.Driver]. It ignores spec.User, and makes the container's user the owner of
// the files in spec.Mounts.
func (d *Driver) Start(ctx context.Context, spec driver.Spec) (driver.Instance, error) {
	pullCtx, cancel := context.WithTimeout(ctx, startPullTimeout)
	defer cancel()
	images, err := d.prepareAll(pullCtx, spec.Template)
	if err != nil {
		return nil, err
	}
	b, err := d.newBundle(spec, images[""])
	if err != nil {
		return nil, err
	}
	var pipes *process.Pipes
	if spec.Streams != nil {
		if pipes, b.Attachment, err = attach(b.Spec.Process, spec.Streams, spec.StateDir); err != nil {
			return nil, err
		}
	}
	steps, err := startSteps(spec, b)
	mkdirErr := os.Mkdir(bundlePath(spec.StateDir), 0o700)
	steps, sidecars, sidecarErr := d.addSidecars(steps, spec, images)
	if err := cmp.Or(err, mkdirErr, sidecarErr); err != nil {
		pipes.Close()
		return nil, err
	}
	main, err := process.LaunchAttached(ctx, spec, nil, pipes, steps...)
	if err != nil {
		return nil, startError(spec.StateDir, err)
	}
	return &instance{Instance: main, ref: spec.Ref, bundle: b, sidecars: sidecars}, nil
}

func (d *Driver) newBundle(spec driver.Spec, img imagecache.Image) (bundle, error) {
	c := spec.Template.Container
	net := chooseNetwork(c, img.Config, spec.Addr)
	net.Names, net.OwnNames = spec.Network.Names, ownNames(spec)
	block, err := d.blockOf(spec.UserNumber)
	if err != nil {
		return bundle{}, err
	}
	var init string
	if c.Init {
		if init, err = initExecutable(); err != nil {
			return bundle{}, err
		}
	}
	main, err := newProcess(spec, img.Config, net)
	return bundle{
		ID: runtimeID(spec.Ref), Runc: runcCommand(spec.Ref), IDs: d.IDs, Block: block, Network: net,
		Layers: img.Layers, ImplicitDirs: img.ImplicitDirs,
		EmptyDirs: len(c.EmptyDirs), Tmpfs: tmpfsByIndex(c), Mounts: spec.Mounts,
		Volumes: spec.Template.Volumes, VolumeDirs: d.Volumes, ManagedDir: d.ManagedDir,
		User: cmp.Or(spec.Template.User, img.Config.User), RunAsNonRoot: c.RunAsNonRoot,
		StopSignal: stopSignal(cmp.Or(c.StopSignal, img.Config.StopSignal)), Init: init,
		Spec: specs.Spec{
			Version: specs.Version, Hostname: hostname(spec), Process: main,
			Root:   &specs.Root{Path: dirRoot, Readonly: c.ReadOnlyRoot},
			Mounts: mounts(spec),
			Linux:  linuxSettings(spec, block),
		},
	}, err
}

// blockOf returns the IDs that a workload's containers have on the host.
func (d *Driver) blockOf(n workload.UserNumber) (userns.Block, error) {
	if d.IDs.Rootless {
		return 0, nil
	}
	first, last, err := userns.BlockRange()
	if err != nil {
		return 0, err
	}
	blocks := users.Allocator{Dir: d.BlockDir, MachineDir: d.MachineDir, First: first, Last: last, Size: userns.BlockSize}
	id, err := blocks.FirstID(n)
	return userns.Block(id), err
}

// startError returns the cause of a failed start. The shim knows only which step failed.
func startError(stateDir string, err error) error {
	reported := new(errcode.Error)
	if failure, ok := errors.AsType[*shim.Failure](err); ok && json.Unmarshal(failure.Report, reported) == nil {
		err = reported
	}
	// Other programs return no error number, and their output is lost on a full disk.
	if reported.Code == errcode.Exhausted || reported.Code != errcode.Invalid && isNearlyFull(stateDir) {
		return errcode.New(errcode.Exhausted, "", "%w: %s", statedir.ErrDiskFull, err.Error())
	}
	return err
}

// isNearlyFull reports whether the disk of dir is full, except for the little space that a failed
// program may have released.
func isNearlyFull(dir string) bool {
	const minBytes, minInodes = 256 << 10, 16
	var disk syscall.Statfs_t
	if syscall.Statfs(dir, &disk) != nil {
		return false
	}
	return disk.Blocks > 0 && int64(disk.Bavail)*disk.Bsize < minBytes || disk.Files > 0 && disk.Ffree < minInodes
}

// Adopt implements [driver.Driver].
func (*Driver) Adopt(ref driver.Ref) (driver.Instance, error) {
	main, err := process.Attach(ref)
	if err != nil {
		return nil, err
	}
	inst := &instance{Instance: main, ref: ref, sidecars: map[string]bundle{}}
	for _, s := range main.Sidecars() {
		var b bundle
		if err := json.Unmarshal(s.Input, &b); err != nil {
			return nil, fmt.Errorf("cannot read the settings of sidecar %s of %s: %w", s.Name, ref.ID, err)
		}
		inst.sidecars[s.Name] = b
	}
	if main.PID() != 0 {
		if err := json.Unmarshal(main.MainInput(), &inst.bundle); err != nil {
			return nil, fmt.Errorf("cannot read the settings of container %s: %w", ref.ID, err)
		}
	}
	return inst, nil
}

// Cleanup implements [driver.Driver].
func (*Driver) Cleanup(ref driver.Ref) error {
	return errors.Join(deleteContainers(ref), userns.RemoveAll(bundlePath(ref.StateDir)))
}

// deleteContainer kills the container, if it exists, and removes its cgroups.
func deleteContainer(ref driver.Ref) error {
	if _, err := os.Stat(bundlePath(ref.StateDir, dirRunc, runtimeID(ref))); err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	// runc does not sync its state, and refuses a damaged file. Damage means that the machine has lost
	// power or that runc never finished, so no process is left. The caller deletes the files.
	var state struct {
		ID string `json:"id"`
	}
	data, err := os.ReadFile(bundlePath(ref.StateDir, dirRunc, runtimeID(ref), "state.json"))
	if err == nil && (json.Unmarshal(data, &state) != nil || state.ID == "") {
		return nil
	}
	args := runcCommand(ref, "delete", "--force", runtimeID(ref))
	ctx, cancel := context.WithTimeout(context.Background(), deleteTimeout)
	defer cancel()
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot delete container %s: %w: %s", ref.ID, err, bytes.TrimSpace(out))
	}
	return nil
}

type mountCheck struct {
	Dir string
	IDs userns.Mapping
}

var checkMounts = userns.DefineAction("fairlead-container-check", func(c mountCheck) error {
	b := bundle{IDs: c.IDs, Layers: []string{"layer"}}
	if !c.IDs.Rootless {
		b.Block = userns.FirstBlockID
	}
	if err := cmp.Or(os.Chdir(c.Dir), os.Mkdir("layer", 0o755)); err != nil {
		return err
	}
	return b.mountRoot()
})

// CheckMounts returns an error if this user cannot mount images that are stored in the existing
// directory dir. It tries that in a temporary subdirectory.
func CheckMounts(ctx context.Context, ids userns.Mapping, dir string) error {
	tmp, err := os.MkdirTemp(dir, ".check-")
	if err != nil {
		return err
	}
	_, err = checkMounts.Call(ctx, ids, mountCheck{tmp, ids}, userns.Stdio{})
	return cmp.Or(err, userns.RemoveAll(tmp))
}
