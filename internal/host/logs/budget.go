package logs

import (
	"cmp"
	"math"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// disk describes a file system. Its counts are zero if it does not report them.
type disk struct{ bytes, free, inodes int64 }

func measureDisk(dir string) disk {
	var fs syscall.Statfs_t
	if syscall.Statfs(dir, &fs) != nil {
		return disk{}
	}
	return disk{bytes: int64(fs.Blocks) * int64(fs.Bsize), free: int64(fs.Bavail) * int64(fs.Bsize), inodes: int64(fs.Files)}
}

// budget is how much of a disk logs may take.
type budget struct {
	bytes int64
	logs  int64 // of removed instances
	// keepFree is the space that is left for starting instances, and for the host's and the store's records.
	keepFree int64
}

// newBudget returns the budget for a disk. maxBytes is optional.
func newBudget(d disk, maxBytes int64) budget {
	b := budget{bytes: cmp.Or(maxBytes, d.bytes/10, 1<<30)}
	b.keepFree = min(max(d.bytes/20, 32<<20), 256<<20, d.bytes/2)
	// A small log takes two blocks and two inodes.
	b.logs = min(20_000, b.bytes/(4*blockBytes), cmp.Or(d.inodes/20, math.MaxInt64))
	return b
}

// bytesOn returns the space that logs may keep, if they now take used. They give way before the disk's free space falls
// to keepFree, where output is dropped. If other files fill the disk, a tenth stays to explain what happened.
func (b budget) bytesOn(d disk, used int64) int64 {
	if d.bytes == 0 {
		return b.bytes
	}
	return min(b.bytes, max(used+d.free-b.keepFree*3/2, b.bytes/10))
}

// isFull reports whether the logs must not take another block.
func (s *Store) isFull(d disk) bool { return d.bytes > 0 && d.free < s.budget.keepFree/2 }

// WriterLimits returns the limits for the writer of each log. Its backlog is at most a quarter of the budget.
func (s *Store) WriterLimits() shim.LogLimits {
	fileBytes := min(max(s.budget.bytes/128, 32<<10), 4<<20)
	return shim.LogLimits{FileBytes: fileBytes, Backlog: int(min(s.budget.bytes/4/fileBytes, 256)), KeepFree: s.budget.keepFree}
}
