package logs

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// Instance says whose output a log is.
type Instance struct {
	ID, Service, Revision, RevisionUID string
	WorkloadUID                        string `json:",omitzero"`
	IsTask                             bool   `json:",omitzero"`
	Task, Attempt                      int    `json:",omitzero"` // for a job
}

// Source is what a log needs of an instance that has not been removed yet.
type Source struct {
	File File
	// Token returns signed proof that this host may run the instance.
	Token func() string
	// Redact is optional. It is applied before a line is sealed, matched or sent.
	Redact func(line string) string
	// Fetch is set if File is a [Mirror]. It updates the file and, with follow, continues until the log is complete.
	Fetch func(ctx context.Context, follow bool) error
}

// state is the part of a log's record that changes.
type state struct {
	Token   string
	Newest  int       // the number of the newest segment that there has been
	Ended   time.Time `json:",omitzero"` // no lines are written after it
	Failed  bool      `json:",omitzero"`
	Exit    string    `json:",omitzero"` // is shown as the last line
	Deleted deletion  `json:",omitzero"`
	// Exported is the time of the last line that the collector has accepted.
	Exported    time.Time `json:",omitzero"`
	ExportedAll bool      `json:",omitzero"`
}

// deletion describes the start of a log that the host has deleted.
type deletion struct {
	Through int // the number of a segment
	Until   time.Time
	Reason  string
}

// gone reports whether nothing is left of the log but the fact of its deletion.
func (s state) gone() bool {
	return !s.Ended.IsZero() && s.Deleted.Reason != "" && s.Deleted.Through >= s.Newest
}

// Log is the output of one instance. It is safe for concurrent use.
type Log struct {
	Instance
	store  *Store
	serial int // the order in which the store learned of its logs

	mu       sync.Mutex
	state    state
	unsaved  bool
	source   *Source   // nil once the instance is removed
	segments []segment // oldest first
	// current is the file that was last seen at the source's path. While it is open, no other file can get its inode.
	current     *os.File
	currentInfo os.FileInfo
}

// End records that the instance has exited. exit is optional, and says how it failed. Only the first call has an effect.
func (l *Log) End(failed bool, exit string) {
	l.update(func(s *state) {
		if s.Ended.IsZero() {
			s.Ended, s.Failed, s.Exit = time.Now(), failed, exit
		}
	})
}

func (l *Log) update(change func(*state)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.state)
	l.unsaved = true
}

// status returns the log's state, and its source or nil.
func (l *Log) status() (state, *Source) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state, l.source
}

// snapshot brings the list of segments up to date, and returns a copy.
func (l *Log) snapshot() (state, []segment, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.refreshLocked()
	return l.state, slices.Clone(l.segments), err
}

// maxListings limits the attempts to list a log's files between two rotations.
const maxListings = 100

// refreshLocked notices what the source has written and rotated.
func (l *Log) refreshLocked() error {
	if l.source == nil {
		return nil
	}
	path := l.source.File.Path
	if info, err := os.Stat(path); err == nil && os.SameFile(info, l.currentInfo) {
		if last := len(l.segments) - 1; last >= 0 && l.segments[last].kind == growing {
			l.segments[last].bytes, l.segments[last].last = info.Size(), info.ModTime()
		}
		return nil
	}
	for range maxListings {
		current, info, err := openIfExists(path)
		if err != nil {
			return err
		}
		err = l.numberRotatedFileLocked()
		numbers, listErr := shim.RotatedNumbers(path)
		after, _ := os.Stat(path)
		if err := errors.Join(err, listErr); err != nil {
			current.Close()
			return err
		}
		if os.SameFile(info, after) || info == nil && after == nil { // it was not rotated meanwhile
			l.setFilesLocked(numbers, current, info)
			return nil
		}
		current.Close()
	}
	return errors.New("its file is rotated too quickly")
}

func openIfExists(path string) (*os.File, os.FileInfo, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, fsutil.IgnoreNotExist(err)
	}
	info, err := f.Stat()
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return f, info, nil
}

// setFilesLocked replaces the unsealed segments. current is nil if the source has no such file.
func (l *Log) setFilesLocked(rotatedNumbers []int, current *os.File, info os.FileInfo) {
	l.segments = slices.DeleteFunc(l.segments, func(s segment) bool { return s.kind != sealed })
	newest := l.state.Deleted.Through
	if n := len(l.segments); n > 0 {
		newest = l.segments[n-1].number
	}
	for _, n := range rotatedNumbers {
		if info, err := os.Stat(shim.RotatedPath(l.source.File.Path, n)); err == nil && n > newest {
			l.segments = append(l.segments, segment{kind: rotated, number: n, bytes: info.Size(), last: info.ModTime()})
		}
		newest = max(newest, n)
	}
	if current != nil {
		newest++
		l.segments = append(l.segments, segment{kind: growing, number: newest, bytes: info.Size(), last: info.ModTime()})
	}
	l.current.Close()
	l.current, l.currentInfo, l.state.Newest = current, info, max(l.state.Newest, newest)
}

// pathLocked returns the name of a segment's file.
func (l *Log) pathLocked(s segment) string {
	switch s.kind {
	case sealed:
		return l.store.path(s.fileName(l.ID))
	case rotated:
		return shim.RotatedPath(l.source.File.Path, s.number)
	default:
		return l.source.File.Path
	}
}

// openSegment is a segment that stays readable after it is rotated, sealed or deleted.
type openSegment struct {
	segment
	file   io.ReadCloser
	redact func(string) string // nil if the content needs none
}

// open opens the first segment whose number is at least from. It returns fs.ErrNotExist if there is none.
func (l *Log) open(from int) (openSegment, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		i := slices.IndexFunc(l.segments, func(s segment) bool { return s.number >= from })
		if i < 0 {
			return openSegment{}, fs.ErrNotExist
		}
		s := openSegment{segment: l.segments[i]}
		if s.unwritten != "" {
			s.file = io.NopCloser(strings.NewReader(s.unwritten))
			return s, nil
		}
		file, info, err := openIfExists(l.pathLocked(s.segment))
		switch {
		case err != nil:
			return s, err
		case s.kind == growing && !os.SameFile(info, l.currentInfo):
			file.Close()
			if err := l.refreshLocked(); err != nil {
				return s, err
			}
			continue
		case file == nil:
			from = s.number + 1
			continue
		case s.kind != sealed:
			s.first, s.hasNotes, s.redact = firstTime(file), true, l.source.Redact
		}
		s.file = file
		return s, nil
	}
}

// firstTime returns the time of an unsealed file's first line, or zero.
func firstTime(f *os.File) time.Time {
	start := make([]byte, len(shim.TimeLayout))
	n, _ := f.ReadAt(start, 0) // the reader meets the error too
	return parseLine(start[:n]).time
}
