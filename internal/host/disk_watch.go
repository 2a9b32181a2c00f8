package host

import (
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
)

// diskWatches follows the disks of a host's directories. It is safe for concurrent use.
type diskWatches struct {
	mu    sync.Mutex
	byDir map[string]*paging.DiskWatch
}

// diskProblems samples the disks that instances write to, and returns a problem for the first that is filling.
func (l *launcher) diskProblems() (problems []fleet.HostProblem) {
	for _, dir := range []string{l.dir.Root, string(l.userDir)} {
		var disk unix.Statfs_t
		free, err := l.freeBytes(dir)
		if err != nil || unix.Statfs(dir, &disk) != nil { // the second exists only once it is used
			continue
		}
		// Like df, leave out the blocks that are reserved for root.
		size := int64(disk.Blocks-disk.Bfree+disk.Bavail) * int64(disk.Bsize)
		problem := l.disks.observe(dir, paging.DiskSample{At: time.Now(), Free: free, Size: size})
		if problem != "" && problems == nil {
			problems = []fleet.HostProblem{{Reason: fleet.ProblemDiskFilling, Cause: fmt.Sprintf("%s (%s)", problem, dir)}}
		}
	}
	return problems
}

func (w *diskWatches) observe(dir string, s paging.DiskSample) (problem string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byDir == nil {
		w.byDir = map[string]*paging.DiskWatch{}
	}
	if w.byDir[dir] == nil {
		w.byDir[dir] = &paging.DiskWatch{}
	}
	return w.byDir[dir].Observe(s)
}
