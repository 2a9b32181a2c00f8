package logs

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// NotePrefix marks a line that is not the instance's output.
const NotePrefix = "[fairlead] "

// Mirror writes a [File] from readings of logs that are kept elsewhere. It writes each line once, even if the
// readings overlap or are concurrent, or an earlier host process has begun the file.
type Mirror struct {
	File     File
	MaxSize  int64 // at which the file is rotated
	Sidecars []service.Sidecar

	mu     sync.Mutex
	copied map[string]position // by container; nil until the file has been read
	out    *os.File
	size   int64
	closed bool
}

// position identifies a line by the latest time so far, and the number of lines since the one with that time. A time
// alone would not do, because it can repeat, and standard output and standard error can overtake each other.
type position struct {
	latest time.Time
	lines  int
}

func (p position) next(at time.Time) position {
	if at.After(p.latest) {
		return position{latest: at}
	}
	return position{p.latest, p.lines + 1}
}

// Since returns the time from which a container's log must be read, or zero for all of it.
func (m *Mirror) Since(container string) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.copied == nil {
		m.copied = map[string]position{}
		text, _ := readEnd(m.File.ownPaths(), 4*m.MaxSize) // if it cannot be read, nobody sees the duplicates
		for raw := range bytes.Lines(text) {
			l, name := parseLine(raw), ""
			if i := slices.IndexFunc(m.Sidecars, func(s service.Sidecar) bool { return bytes.HasPrefix(l.text, []byte(shim.LogPrefix(s.Name))) }); i >= 0 {
				name = m.Sidecars[i].Name
			}
			if !bytes.HasPrefix(l.text, []byte(NotePrefix)) {
				m.copied[name] = m.copied[name].next(l.time)
			}
		}
	}
	if latest := m.copied[container].latest; !latest.IsZero() {
		return latest.Add(-time.Second)
	}
	return time.Time{}
}

// MirrorSource is a container's log from [Mirror.Since] on. Each line has an RFC 3339 time, a space and the text.
type MirrorSource struct {
	Container string // empty for the main one
	Reader    io.Reader
	Ended     bool // an unterminated line is the last
}

type mirrorLine struct {
	line
	position
	container string
	first     bool // of its source
}

// Copy writes the new lines of the sources, in time order.
func (m *Mirror) Copy(sources []MirrorSource) (failure error) {
	var streams []func() (mirrorLine, bool)
	for _, s := range sources {
		r, l, split := bufio.NewReaderSize(s.Reader, shim.MaxLineLength), mirrorLine{container: s.Container}, false
		streams = append(streams, func() (mirrorLine, bool) {
			raw, err := r.ReadSlice('\n')
			if l.first, l.text = l.time.IsZero(), bytes.TrimSuffix(raw, []byte{'\n'}); !split && len(raw) > 0 {
				stamp, text, _ := bytes.Cut(l.text, []byte{' '})
				if at, invalid := time.Parse(time.RFC3339Nano, string(stamp)); invalid == nil {
					l.line = line{at, text}
				} else if errors.Is(err, io.EOF) { // a kubelet appends its error
					err = fmt.Errorf("%.300s", raw)
				}
			}
			if split = errors.Is(err, bufio.ErrBufferFull); err != nil && !split && !errors.Is(err, io.EOF) {
				failure = err
			}
			l.position, l.text = l.next(l.time), slices.Clone(l.text)
			return l, err == nil || split || errors.Is(err, io.EOF) && s.Ended && len(raw) > 0
		})
	}
	for l := range fleet.MergeSorted(streams, func(a, b mirrorLine) int { return a.time.Compare(b.time) }) {
		if err := m.add(l); err != nil {
			return err
		}
	}
	return failure
}

func (m *Mirror) add(l mirrorLine) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	copied, prefix := m.copied[l.container], ""
	if cmp.Or(l.latest.Compare(copied.latest), l.lines-copied.lines) <= 0 {
		return nil
	}
	if l.container != "" {
		prefix = shim.LogPrefix(l.container)
	}
	if l.first && !copied.latest.IsZero() {
		err = m.writeLocked(l.time, NotePrefix+"output may be missing, because Kubernetes has rotated the log")
	}
	if err = cmp.Or(err, m.writeLocked(l.time, prefix+string(l.text))); err == nil {
		m.copied[l.container] = l.position
	}
	return err
}

func (m *Mirror) writeLocked(at time.Time, text string) (err error) {
	if m.closed {
		return nil
	}
	if m.out != nil && m.size >= m.MaxSize && os.Rename(m.File.Path, m.File.Path+shim.RotatedExt) == nil {
		m.out.Close()
		m.out = nil
	}
	if m.out == nil {
		if m.out, err = os.OpenFile(m.File.Path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600); err != nil {
			return err
		}
		m.size, _ = m.out.Seek(0, io.SeekEnd) // it is a regular file
	}
	n, err := fmt.Fprintf(m.out, "%s %s\n", at.UTC().Format(shim.TimeLayout), text)
	if err != nil {
		return errors.Join(err, m.out.Truncate(m.size))
	}
	m.size += int64(n)
	return nil
}

// Close ends the file, with a note if problem is not nil. It is never written or created afterwards.
func (m *Mirror) Close(problem error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if problem != nil {
		_ = m.writeLocked(time.Now(), NotePrefix+problem.Error()) // the disk may be the problem
	}
	m.closed = true
	m.out.Close()
}
