//go:build !client

package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/process"
)

const (
	minFreeBytes  = 64 << 20 // below this, hosts evict images and soon refuse instances
	lowFreeBytes  = 1 << 30
	minFreeInodes = 1000
	minOpenFiles  = 16384 // a gateway needs two for each request in flight
)

// checkDisk checks the space and the permissions of a readable data directory.
func checkDisk(r *report, dir string) {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		r.fail("disk", "DataDirectoryUnreadable", fmt.Sprintf("Cannot examine the disk of %s: %v.", dir, err), ownerHint)
		return
	}
	checkSpace(r, dir, disk)
	before := len(*r)
	checkPermissions(r, dir, stateDirs)
	for _, role := range append(dataformat.RoleDirs(dir), "ca") {
		checkPermissions(r, filepath.Join(dir, role), nil)
	}
	if _, err := credential.ReadPrivate(filepath.Join(dir, "ca", "ca.key")); fsutil.IgnoreNotExist(err) != nil && !errors.Is(err, fs.ErrPermission) {
		r.fail("disk", "DataDirectoryExposed", fmt.Sprintf("Cannot use the CA's key: %v.", err), "The control plane does not start until this is corrected.")
	}
	if len(*r) == before {
		r.ok("disk", "PermissionsCorrect", "Only the owner can change "+dir+".")
	}
}

func checkSpace(r *report, dir string, disk unix.Statfs_t) {
	const hint = "Free disk space, or lower --max-artifacts, --max-evidence or --image-cache-size."
	free := int64(disk.Bavail) * int64(disk.Bsize)
	message := fmt.Sprintf("The disk of %s has %.1f GiB free.", dir, float64(free)/(1<<30))
	if free < lowFreeBytes {
		message = fmt.Sprintf("The disk of %s has only %d MiB free.", dir, free>>20)
	}
	switch {
	case disk.Flags&unix.ST_RDONLY != 0:
		r.fail("disk", "DiskReadOnly", "The disk of "+dir+" is mounted read-only.", "Look for disk errors in the kernel's log, then remount it.")
	case free < minFreeBytes:
		r.fail("disk", "DiskFull", message, hint)
	case disk.Files > 0 && disk.Ffree < minFreeInodes: // some file systems have no limit
		r.fail("disk", "DiskFull", fmt.Sprintf("The disk of %s has only %d free inodes.", dir, disk.Ffree), "Delete unused files.")
	case free < lowFreeBytes:
		r.warn("disk", "DiskLow", message, hint)
	default:
		r.ok("disk", "EnoughSpace", message)
	}
}

// stateDirs lists the entries of a data directory that belong to its owner. It may have others.
var stateDirs = []string{"agent", "ca", "control", "gateway", "host", "prober", "relay"}

// checkPermissions checks that dir's owner, and nobody else, can write to it. It also looks for entries
// that a run as another user has left behind. If only is not nil, it ignores entries with other names.
func checkPermissions(r *report, dir string, only []string) {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return // reported with the role's certificate
	}
	switch mode := st.Mode & 0o777; {
	case mode&0o002 != 0:
		r.fail("disk", "DataDirectoryExposed", fmt.Sprintf("All users can replace the files in %s (mode %04o).", dir, mode), "Run `chmod o-w "+dir+"`.")
	case st.Uid != 0 && mode&0o700 != 0o700:
		r.fail("disk", "DataDirectoryUnwritable", fmt.Sprintf("The owner of %s cannot write to it (mode %04o).", dir, mode), "Run `chmod u+rwx "+dir+"`.")
	}
	if st.Uid == 0 {
		return
	}
	entries, _ := os.ReadDir(dir) // an error is reported with the role's certificate
	for _, e := range entries {
		if only != nil && !slices.Contains(only, e.Name()) {
			continue
		}
		var entry unix.Stat_t
		if path := filepath.Join(dir, e.Name()); unix.Lstat(path, &entry) == nil && entry.Uid != st.Uid {
			r.fail("disk", "WrongOwner", fmt.Sprintf("The owner of %s is user %d, but that of its directory is user %d.", path, entry.Uid, st.Uid),
				fmt.Sprintf("Stop the process, and run `chown -R %d %s`.", st.Uid, path))
			return
		}
	}
}

// checkSystem checks what servers and instances need from the operating system. It never fails,
// because only some workloads need each feature.
func checkSystem(ctx context.Context, r *report, m machine) {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		checkOpenFiles(r, limit.Max) // Go programs raise the soft limit to this
	}
	if len(m.roles) > 0 && !m.runs("host") {
		r.skip("runtime", "NoHost", "No host has run here, so cgroups and containers were not checked.", "")
		return
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, cgroupErr := cgroup.Detect()
	ids := userns.Detect()
	var idsErr error
	if ids.SingleID() {
		idsErr = errors.New("containers can run only as user 0, because subordinate IDs are unavailable")
	}
	namespacesErr := ids.Check(ctx)
	var mountErr error
	if namespacesErr == nil && unix.Access(m.hostDir, unix.W_OK) == nil {
		mountErr = container.CheckMounts(ctx, ids, m.hostDir)
	}
	before := len(*r)
	for _, p := range []struct {
		err          error
		reason, hint string
	}{
		{cgroupErr, "CgroupsUnavailable", "Resource limits are not enforced. Run the host as root, or in a systemd unit with Delegate=yes."},
		{container.CheckRuntime(), "ContainerRuntimeMissing", "To run images, install the packages runc and util-linux."},
		{namespacesErr, "NamespacesUnavailable", "To run images, " + userns.Advice() + "."},
		{mountErr, "ImageMountsUnavailable", "To run images, upgrade the kernel or move the data directory."},
		{idsErr, "SubordinateIDsMissing", "Install newuidmap (package uidmap), and add this user to /etc/subuid and /etc/subgid."},
		{process.CheckNetworks(), "InstanceNetworksUnavailable", "To run instances, " + userns.Advice() + "."},
	} {
		if p.err != nil {
			r.warn("runtime", p.reason, p.err.Error(), p.hint)
		}
	}
	if len(*r) == before {
		r.ok("runtime", "Available", "This user can enforce resource limits, run containers and give instances networks of their own.")
	}
}

func checkOpenFiles(r *report, limit uint64) {
	message := fmt.Sprintf("A process can open %d files.", limit)
	if limit < minOpenFiles {
		r.warn("runtime", "OpenFileLimitLow", message, "Raise the hard limit to 65536 or more: LimitNOFILE in systemd, or nofile in limits.conf.")
		return
	}
	r.ok("runtime", "EnoughOpenFiles", message)
}
