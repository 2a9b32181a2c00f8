package logs

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Mirror writes a [File] from readings of logs that are kept elsewhere. It writes each line once, even if the
// readings overlap or are concurrent, or an earlier host process has begun the file.
type Mirror struct {
	File     shim.LogFile
	Sidecars []workload.Sidecar

	mu     sync.Mutex
	copied map[string]position // by container; nil until the file has been read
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
		text := File{m.File.Path}.readEnd(4 * m.File.Limits.FileBytes)
		for raw := range bytes.Lines(text) {
			l, name := parseLine(raw), ""
			if i := slices.IndexFunc(m.Sidecars, func(s workload.Sidecar) bool { return bytes.HasPrefix(l.text, []byte(shim.LogPrefix(s.Name))) }); i >= 0 {
				name = m.Sidecars[i].Name
			}
			if !l.isNote() {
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
	cut       bool // the text was too long
}

// Copy writes the new lines of the sources, in time order.
func (m *Mirror) Copy(sources []MirrorSource) (failure error) {
	var streams []func() (mirrorLine, bool)
	for _, s := range sources {
		r, l := bufio.NewReader(s.Reader), mirrorLine{container: s.Container}
		streams = append(streams, func() (mirrorLine, bool) {
			raw, err := readLine(r)
			if l.first, l.text = l.time.IsZero(), bytes.TrimSuffix(raw, []byte{'\n'}); len(raw) > 0 {
				if parsed := parseLine(raw); !parsed.time.IsZero() {
					l.line = parsed
				} else if errors.Is(err, io.EOF) { // a kubelet appends its error
					err = fmt.Errorf("%.300s", raw)
				}
			}
			if err != nil && !errors.Is(err, io.EOF) {
				failure = err
			}
			l.position, l.cut = l.next(l.time), len(l.text) > shim.MaxLineLength
			l.text = l.text[:min(len(l.text), shim.MaxLineLength)]
			isLast := errors.Is(err, io.EOF) && s.Ended && len(raw) > 0
			return l, err == nil || isLast
		})
	}
	for l := range fleet.MergeSorted(streams, func(a, b mirrorLine) int { return a.time.Compare(b.time) }) {
		if err := m.add(l); err != nil {
			return err
		}
	}
	return failure
}

// readLine reads to the end of a line, but returns only a little more of it than a log can hold.
func readLine(r *bufio.Reader) (raw []byte, err error) {
	for err = bufio.ErrBufferFull; errors.Is(err, bufio.ErrBufferFull); {
		var part []byte
		if part, err = r.ReadSlice('\n'); len(raw) <= len(time.RFC3339Nano)+1+shim.MaxLineLength {
			raw = append(raw, part...)
		}
	}
	return raw, err
}

func (m *Mirror) add(l mirrorLine) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	copied, prefix := m.copied[l.container], ""
	if cmp.Or(l.latest.Compare(copied.latest), l.lines-copied.lines) <= 0 {
		return nil
	}
	if err := m.File.CheckSpace(); err != nil {
		return err
	}
	if l.container != "" {
		prefix = shim.LogPrefix(l.container)
	}
	if l.first && !copied.latest.IsZero() {
		err = m.writeLocked(l.time, shim.NotePrefix+"output may be missing, because Kubernetes has rotated the log")
	}
	if err = cmp.Or(err, m.writeLocked(l.time, prefix+string(l.text))); err != nil {
		return err
	}
	if m.copied[l.container] = l.position; l.cut {
		return m.writeLocked(l.time, shim.CutNote)
	}
	return nil
}

func (m *Mirror) writeLocked(at time.Time, text string) error {
	if m.closed {
		return nil
	}
	return m.File.Append(fmt.Appendf(nil, "%s %s\n", at.UTC().Format(shim.TimeLayout), text))
}

// Close ends the file, with a note if problem is not nil. It is never written or created afterwards.
func (m *Mirror) Close(problem error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if problem != nil {
		_ = m.writeLocked(time.Now(), shim.NotePrefix+problem.Error()) // the disk may be the problem
	}
	m.closed = true
	m.File.Close()
}
