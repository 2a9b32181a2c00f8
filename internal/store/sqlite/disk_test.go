package sqlite

import (
	"maps"
	"path/filepath"
	"slices"
)

// disk models the durability of one directory. A write is durable once a later fsync of its file
// completes, and a directory entry once a later fsync of the directory does.
type disk struct {
	dir     string
	names   map[string]*inode // entries visible to the process, keyed by path
	durable map[string]*inode // entries that survive power loss
	moves   []move            // unsynced directory changes
	open    map[int]*handle   // keyed by file descriptor
}

type inode struct {
	synced  []byte
	pending []change
}

// change is a write, or a truncation if data is nil.
type change struct {
	at   int64
	data []byte
}

// move links path to file, or unlinks it if file is nil.
type move struct {
	path string
	file *inode
}

// handle is an open file, or the directory if file is nil.
type handle struct{ file *inode }

func newDisk(dir string) *disk {
	return &disk{dir: dir, names: map[string]*inode{}, durable: map[string]*inode{}, open: map[int]*handle{}}
}

func (d *disk) opened(path string, fd int) {
	delete(d.open, fd)
	if path == d.dir {
		d.open[fd] = &handle{}
	}
	if filepath.Dir(path) != d.dir {
		return
	}
	file := d.names[path]
	if file == nil {
		file = &inode{}
		d.names[path] = file
		d.moves = append(d.moves, move{path, file})
	}
	d.open[fd] = &handle{file}
}

func (d *disk) removed(path string) {
	if d.names[path] != nil {
		delete(d.names, path)
		d.moves = append(d.moves, move{path, nil})
	}
}

func (d *disk) wrote(fd int, c change) {
	if h := d.open[fd]; h != nil && h.file != nil {
		h.file.pending = append(h.file.pending, c)
	}
}

// startSync records the start of an fsync. Call the result if it succeeds.
func (d *disk) startSync(fd int) func() {
	h := d.open[fd]
	switch {
	case h == nil:
		return func() {}
	case h.file == nil:
		n := len(d.moves)
		return func() { d.syncNames(n) }
	}
	n := len(h.file.pending)
	return func() { h.file.sync(n) }
}

func (d *disk) syncNames(n int) {
	n = min(n, len(d.moves))
	for _, m := range d.moves[:n] {
		m.apply(d.durable)
	}
	d.moves = d.moves[n:]
}

func (m move) apply(names map[string]*inode) {
	if m.file == nil {
		delete(names, m.path)
		return
	}
	names[m.path] = m.file
}

// sync makes the first n pending changes durable. Fewer may remain after a concurrent fsync.
func (f *inode) sync(n int) {
	n = min(n, len(f.pending))
	for _, c := range f.pending[:n] {
		f.synced = c.apply(f.synced)
	}
	f.pending = f.pending[n:]
}

func (c change) apply(b []byte) []byte {
	if c.data == nil {
		if int64(len(b)) > c.at {
			return b[:c.at]
		}
		return append(b, make([]byte, c.at-int64(len(b)))...)
	}
	if end := c.at + int64(len(c.data)); end > int64(len(b)) {
		b = append(b, make([]byte, end-int64(len(b)))...)
	}
	copy(b[c.at:], c.data)
	return b
}

const sector = 512

// survivors returns file contents after a power loss, keyed by base name. The callback decides which
// unsynced sectors survive.
func (d *disk) survivors(survives func(sector int) bool) map[string][]byte {
	names := maps.Clone(d.durable)
	for i, m := range d.moves {
		if survives(i) {
			m.apply(names)
		}
	}
	files := map[string][]byte{}
	for path, f := range names {
		content := slices.Clone(f.synced)
		for _, c := range f.pending {
			for i, part := range c.sectors() {
				if survives(i) {
					content = part.apply(content)
				}
			}
		}
		files[filepath.Base(path)] = content
	}
	return files
}

// sectors splits a write at sector boundaries.
func (c change) sectors() []change {
	if c.data == nil {
		return []change{c}
	}
	var parts []change
	for len(c.data) > 0 {
		n := min(len(c.data), sector-int(c.at%sector))
		parts = append(parts, change{at: c.at, data: c.data[:n]})
		c = change{at: c.at + int64(n), data: c.data[n:]}
	}
	return parts
}
