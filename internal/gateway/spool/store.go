// Package spool holds the bodies of requests and responses between a fast side and a slow one, in memory and then
// on disk.
package spool

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	blockSize = 32 << 10
	// ownBlocks is the number of blocks that a body may always have in memory, so that it can make progress.
	ownBlocks = 2
	// Unbudgeted is the number of bytes that a [Pipe] can hold whatever its store has left.
	Unbudgeted = ownBlocks * blockSize
)

// Limits are the limits of a [Store], in bytes.
type Limits struct {
	// MemoryPerBody is the part of a body that may be in memory, and Memory the total for all.
	MemoryPerBody, Memory int64
	// Disk is the total on disk. It is used only while the file system has FreeDisk left.
	Disk, FreeDisk int64
}

// Store accounts for the space that bodies use. It is safe for concurrent use.
type Store struct {
	dir          string
	limits       Limits
	memory, disk atomic.Int64
}

// NewStore returns a store whose files are in dir. They have no names, so they do not outlast the process.
func NewStore(dir string, limits Limits) *Store { return &Store{dir: dir, limits: limits} }

// Usage returns the bytes in use, without those that every body may have.
func (s *Store) Usage() (memory, disk int64) { return s.memory.Load(), s.disk.Load() }

// reserve adds a block to used, unless that would exceed limit.
func reserve(used *atomic.Int64, limit int64) bool {
	if used.Add(blockSize) > limit {
		used.Add(-blockSize)
		return false
	}
	return true
}

func (s *Store) createFile() (*os.File, error) {
	f, err := os.CreateTemp(s.dir, "body-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func (s *Store) hasFreeDisk(f *os.File) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(int(f.Fd()), &fs) == nil && int64(fs.Bavail)*int64(fs.Bsize) >= s.limits.FreeDisk
}

var memoryBlocks = sync.Pool{New: func() any { return new([blockSize]byte) }}

// block is a part of a body.
type block struct {
	memory *[blockSize]byte // nil if the block is in the file
	offset int64            // in the file
}

// queue holds the bytes of a body from start to end. It is not safe for concurrent use.
type queue struct {
	store      *Store
	blocks     []block
	start, end int64 // start is a multiple of blockSize
	inMemory   int   // blocks

	file       *os.File // nil until it is needed
	fileSize   int64    // counted in store.disk
	fileFailed bool
	unused     []int64 // offsets in the file
}

// append adds as much of p as there is room for.
func (q *queue) append(p []byte) (total int) {
	for len(p) > 0 {
		used := int(q.end % blockSize)
		if q.end == q.start+int64(len(q.blocks))*blockSize && !q.grow() {
			break
		}
		n := min(len(p), blockSize-used)
		last := q.blocks[len(q.blocks)-1]
		if last.memory != nil {
			copy(last.memory[used:], p[:n])
		} else if _, err := q.file.WriteAt(p[:n], last.offset+int64(used)); err != nil {
			q.fileFailed = true
			if !q.moveLastToMemory(used) {
				break
			}
			continue
		}
		p = p[n:]
		total += n
		q.end += int64(n)
	}
	return total
}

// grow adds a block, and reports whether there was room for one.
func (q *queue) grow() bool {
	s := q.store
	fitsMemory := int64(q.inMemory+1)*blockSize <= s.limits.MemoryPerBody
	if q.inMemory < ownBlocks || fitsMemory && reserve(&s.memory, s.limits.Memory) {
		q.inMemory++
		q.blocks = append(q.blocks, block{memory: memoryBlocks.Get().(*[blockSize]byte)})
		return true
	}
	if q.fileFailed || len(q.unused) == 0 && !q.growFile() {
		return false
	}
	last := len(q.unused) - 1
	q.blocks = append(q.blocks, block{offset: q.unused[last]})
	q.unused = q.unused[:last]
	return true
}

func (q *queue) growFile() bool {
	s := q.store
	if s.limits.Disk == 0 {
		return false
	}
	if q.file == nil {
		var err error
		q.file, err = s.createFile()
		if err != nil {
			q.fileFailed = true
			return false
		}
	}
	const checkInterval = 1 << 20
	if q.fileSize%checkInterval == 0 && !s.hasFreeDisk(q.file) || !reserve(&s.disk, s.limits.Disk) {
		return false
	}
	q.unused = append(q.unused, q.fileSize)
	q.fileSize += blockSize
	return true
}

// moveLastToMemory replaces a block that could not be written, even beyond the limit on memory. It has used bytes.
func (q *queue) moveLastToMemory(used int) bool {
	last := &q.blocks[len(q.blocks)-1]
	memory := memoryBlocks.Get().(*[blockSize]byte)
	if _, err := q.file.ReadAt(memory[:used], last.offset); err != nil {
		return false // a reader gets the same error
	}
	if q.inMemory >= ownBlocks {
		q.store.memory.Add(blockSize)
	}
	q.inMemory++
	*last = block{memory: memory}
	return true
}

// readAt fills p from an offset between start and end, as far as there is data.
func (q *queue) readAt(p []byte, offset int64) (total int, _ error) {
	p = p[:min(int64(len(p)), q.end-offset)]
	for len(p) > 0 {
		b := q.blocks[(offset-q.start)/blockSize]
		within := offset % blockSize
		n := min(len(p), blockSize-int(within))
		if b.memory != nil {
			copy(p[:n], b.memory[within:])
		} else if _, err := q.file.ReadAt(p[:n], b.offset+within); err != nil {
			return total, fmt.Errorf("cannot read a buffered body: %v", err) // it must not pass for io.EOF
		}
		p = p[n:]
		total += n
		offset += int64(n)
	}
	return total, nil
}

// discardBefore frees the blocks that end at or before an offset.
func (q *queue) discardBefore(offset int64) {
	for q.start+blockSize <= offset {
		q.release(q.blocks[0])
		q.blocks = q.blocks[1:]
		q.start += blockSize
	}
}

func (q *queue) release(b block) {
	if b.memory == nil {
		q.unused = append(q.unused, b.offset)
		return
	}
	memoryBlocks.Put(b.memory)
	q.inMemory--
	if q.inMemory >= ownBlocks {
		q.store.memory.Add(-blockSize)
	}
}

// close frees everything.
func (q *queue) close() {
	for _, b := range q.blocks {
		q.release(b)
	}
	q.blocks = nil
	if q.file != nil {
		q.file.Close()
		q.store.disk.Add(-q.fileSize)
		q.file = nil
	}
}
