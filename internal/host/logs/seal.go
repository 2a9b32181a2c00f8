package logs

import (
	"encoding/json"
	"errors"
	"os"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// The methods in this file change a log's files. Except for Close, they need Store.writing.

const recordExt = ".json"

// record is stored beside a log's sealed segments, as INSTANCE.json.
type record struct {
	Instance
	state
}

// Close seals the rest of an exited instance's log, and deletes the source's files. What it cannot seal is lost,
// because the secrets that it may contain are about to be forgotten.
func (l *Log) Close() error {
	err := l.sealRest()
	if err != nil {
		l.store.problems.lose(fleet.ProblemLogsNotMaintained, err)
	}
	return err
}

func (l *Log) sealRest() error {
	s := l.store
	s.writing.Lock()
	defer s.writing.Unlock()
	_, source := l.status()
	if source == nil {
		return nil
	}
	l.End(false, "")
	full := s.isFull(s.measure())
	importErr := s.importPredecessor(l)
	if s.writeImports() != nil {
		s.importPending.Store(true)
	}
	state, segments, err := l.snapshot()
	for _, seg := range segments {
		if seg.kind != sealed {
			err = errors.Join(err, l.seal(seg, full))
		}
	}
	l.mu.Lock()
	l.current.Close()
	l.segments = slices.DeleteFunc(l.segments, func(s segment) bool { return s.kind != sealed })
	l.source, l.current, l.currentInfo, l.unsaved = nil, nil, nil, true
	l.state.Token = source.Token()
	l.mu.Unlock()
	err = errors.Join(err, importErr, source.File.Remove())
	switch {
	case state.Newest == 0 && state.Exit == "":
		return errors.Join(err, s.forget(l))
	case full:
		return err // Maintain saves the record later
	}
	return errors.Join(err, l.save())
}

// settled returns those of a log's segments that its writer no longer needs.
func settled(segments []segment) []segment {
	for _, kind := range []segmentKind{growing, rotated} {
		if last := len(segments) - 1; last >= 0 && segments[last].kind == kind {
			segments = segments[:last]
		}
	}
	return segments
}

// sealNext seals the oldest segment that is ready for it, and reports whether there was one.
func (l *Log) sealNext() (bool, error) {
	_, segments, err := l.snapshot()
	i := slices.IndexFunc(settled(segments), func(s segment) bool { return s.kind == rotated })
	if err != nil || i < 0 {
		return false, err
	}
	if err := l.save(); err != nil { // a segment without a record is deleted at the next start
		return false, err
	}
	err = l.seal(segments[i], false)
	return err == nil, err
}

// seal replaces a complete segment with its sealed form. On a full disk it takes only the space that it has freed.
func (l *Log) seal(unsealed segment, diskIsFull bool) error {
	l.mu.Lock()
	path, redact := l.pathLocked(unsealed), l.source.Redact
	l.mu.Unlock()
	lines, err := os.ReadFile(path)
	if os.IsNotExist(err) { // the shim's backlog was full
		l.replace(unsealed.number)
		return nil
	} else if err != nil {
		return err
	}
	seg, content := compress(unsealed, lines, redact)
	if diskIsFull {
		if err := os.Remove(path); err != nil {
			return err
		}
		_, _, _ = l.snapshot() // closes l.current, which would keep its blocks
	}
	if err := l.store.writeFile(seg.fileName(l.ID), content); err != nil {
		return err
	}
	l.replace(unsealed.number, seg)
	if unsealed.kind == growing {
		return nil // Close deletes it, once no reader can take its absence for a rotation
	}
	return fsutil.IgnoreNotExist(os.Remove(path))
}

// replace replaces the segment that has the given number.
func (l *Log) replace(number int, with ...segment) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.segments = append(slices.DeleteFunc(l.segments, func(s segment) bool { return s.number == number }), with...)
	slices.SortFunc(l.segments, func(a, b segment) int { return a.number - b.number })
}

// delete deletes the start of the log.
func (l *Log) delete(d deletion) (err error) {
	l.mu.Lock()
	var paths []string
	for len(l.segments) > 0 && l.segments[0].number <= d.Through {
		paths, l.segments = append(paths, l.pathLocked(l.segments[0])), l.segments[1:]
	}
	l.state.Deleted, l.unsaved = d, true
	l.mu.Unlock()
	for _, path := range paths {
		err = errors.Join(err, fsutil.IgnoreNotExist(os.Remove(path)))
	}
	return err
}

// save writes the log's record if it has changed.
func (l *Log) save() error {
	l.mu.Lock()
	r, unsaved := record{l.Instance, l.state}, l.unsaved
	l.unsaved = false
	l.mu.Unlock()
	if !unsaved {
		return nil
	}
	content, err := json.Marshal(r)
	if err == nil {
		err = l.store.writeFile(l.ID+recordExt, content)
	}
	if err != nil {
		l.update(func(*state) {})
	}
	return err
}
