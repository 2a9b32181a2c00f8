package host

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"syscall"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// minFreeBytes is the free disk space that a host needs to accept new instances.
const minFreeBytes = 16 << 20

func (l *launcher) capacity() *pb.HostCapacity { return l.sandbox.describe(l.diskCapacity()) }

// diskCapacity returns the free space on the fullest disk that the host uses, and any reason why it
// cannot accept new instances.
func (l *launcher) diskCapacity() *pb.HostCapacity {
	if err := l.dir.Health(); err != nil {
		return &pb.HostCapacity{UnschedulableReason: err.Error()}
	}
	dir := l.dir.Root
	if _, err := os.Stat(dir); err != nil {
		return &pb.HostCapacity{UnschedulableReason: fmt.Sprintf("cannot open the state directory: %v", err)}
	}
	free, err := l.freeBytes(dir)
	if err != nil {
		return &pb.HostCapacity{} // unknown free space does not block placement
	}
	if n, err := l.freeBytes(string(l.userDir)); err == nil && n < free { // it exists only once used
		dir, free = l.cfg.InstanceDir, n
	}
	c := &pb.HostCapacity{FreeBytes: max(free, 1)}
	if free < minFreeBytes {
		c.UnschedulableReason = diskFullMessage(dir, free, minFreeBytes)
	}
	return c
}

// prepareInstanceDir checks that the directory for the processes of t is usable, and has room for one
// copy of their files.
func (l *launcher) prepareInstanceDir(ctx context.Context, t service.Template) error {
	user, err := process.LookupUser(t.User)
	if err != nil {
		return err
	}
	dir, digest := l.dir.Root, t.Source
	if user != nil || l.sandbox.assignsUser(t) {
		dir, digest = string(l.userDir), cmp.Or(t.Source, t.Artifact)
		err = l.userDir.Create()
	}
	if err != nil || digest == "" {
		return err
	}
	path, err := l.artifacts.get(ctx, digest)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if free, err := l.freeBytes(dir); err == nil && free < info.Size() {
		return errcode.New(errcode.Exhausted, "free up disk space for "+dir,
			"cannot install the revision: %s", diskFullMessage(dir, free, info.Size()))
	}
	return nil
}

func (l *launcher) freeBytes(dir string) (int64, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return l.dir.Ballast.FreeSpace(f)
}

func diskFullMessage(dir string, free, required int64) string {
	return fmt.Sprintf("the disk is full: %d KiB free, %d KiB required (%s)", free>>10, required>>10, dir)
}
