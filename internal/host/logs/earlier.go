package logs

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// This file takes over the logs of releases that had no Store.

const (
	// unnumberedExt names the only rotated file of their shims, which overwrite it.
	unnumberedExt = ".1"
	// previousExt names the end of the log of the failed process that an instance replaced.
	previousExt = ".previous"
	// These directories have logs whose secrets the host no longer has, so it cannot redact them.
	failedLogsDir = "failed-logs" // INSTANCE_SERVICE_REVISION_UID and INSTANCE.token
	taskLogsDir   = "task-logs"   // INSTANCE.json, INSTANCE.log and INSTANCE.log.1
)

// numberRotatedFileLocked takes an unnumbered file from its shim. Unless that is the file which was last seen growing,
// another may have been overwritten, so a number is left out.
func (l *Log) numberRotatedFileLocked() error {
	path := l.source.File.Path
	if _, err := os.Stat(path + unnumberedExt); err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	numbers, err := shim.RotatedNumbers(path)
	if err != nil {
		return err
	}
	next := 1
	if len(numbers) > 0 {
		next = numbers[len(numbers)-1] + 1
	}
	afterGap := shim.RotatedPath(path, next+1)
	if os.Rename(path+unnumberedExt, afterGap) != nil {
		return nil // on a read-only disk, the current file is still worth reading
	}
	if info, err := os.Stat(afterGap); err != nil || !os.SameFile(info, l.currentInfo) {
		return err
	}
	return os.Rename(afterGap, shim.RotatedPath(path, next))
}

func (s *Store) importEarlierReleases() {
	err := errors.Join(s.importDir(failedLogsDir, readFailedLog), s.importDir(taskLogsDir, readTaskLog))
	s.writing.Lock()
	defer s.writing.Unlock()
	for _, l := range s.all() {
		err = errors.Join(err, s.importPredecessor(l))
	}
	if err != nil {
		s.cfg.Log.Warn("cannot convert the logs of an earlier release; the next start tries again", "error", err)
	}
}

// importDir seals the logs in a directory, and then deletes it. describe returns a log's record and files, or no files
// if path does not stand for a log.
func (s *Store) importDir(name string, describe func(path string) (record, []string)) error {
	dir := filepath.Join(s.cfg.Dir, name)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	for _, e := range entries {
		r, paths := describe(filepath.Join(dir, e.Name()))
		s.writing.Lock()
		err := s.importFiles(r, nil, paths...)
		s.writing.Unlock()
		if err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}

func readFailedLog(path string) (r record, paths []string) {
	f := strings.Split(filepath.Base(path), "_")
	if len(f) != 4 {
		return r, nil
	}
	token, _ := os.ReadFile(filepath.Join(filepath.Dir(path), f[0]+".token")) // without it, the leader drops the lines
	return record{Instance{ID: f[0], Service: f[1], Revision: f[2], RevisionUID: f[3]}, state{Token: string(token), Failed: true}}, []string{path}
}

func readTaskLog(path string) (r record, paths []string) {
	base, isRecord := strings.CutSuffix(path, ".json")
	if !isRecord {
		return r, nil
	}
	if content, _ := os.ReadFile(path); json.Unmarshal(content, &r) != nil || r.ID != filepath.Base(base) {
		return r, nil
	}
	return r, []string{base + ".log" + unnumberedExt, base + ".log"}
}

// importPredecessor gives the failed process that an instance replaced a log of its own. Its ID is lost, so it gets an
// earlier one of the same slot.
func (s *Store) importPredecessor(l *Log) error {
	_, source := l.status()
	id, err := ulid.Parse(l.ID)
	if source == nil || err != nil || id.SetTime(id.Time()-1) != nil {
		return nil
	}
	r := record{l.Instance, state{Token: source.Token(), Failed: true}}
	r.ID = id.String()
	return s.importFiles(r, source.Redact, source.File.Path+previousExt)
}

// importFiles replaces those of the files that exist with a complete log. It needs Store.writing.
func (s *Store) importFiles(r record, redact func(string) string, paths ...string) (err error) {
	var lines []byte
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if fsutil.IgnoreNotExist(err) != nil {
			return err
		}
		lines = append(lines, content...)
	}
	s.mu.Lock()
	known := s.byID[r.ID] != nil
	s.mu.Unlock()
	if len(lines) > 0 && !known {
		if rest, last, ok := cutExitNote(lines); ok {
			lines, r.Exit = rest, last
		}
		seg, content := compress(segment{number: 1, last: time.Now()}, lines, redact)
		if err := s.writeFile(seg.fileName(r.ID), content); err != nil {
			return err
		}
		if redact != nil {
			r.Exit = redact(r.Exit)
		}
		r.Newest, r.Ended = seg.number, seg.last
		l := s.add(r.Instance)
		l.update(func(state *state) { *state, l.segments = r.state, []segment{seg} })
		if err := l.save(); err != nil {
			return err
		}
	}
	for _, path := range paths {
		err = cmp.Or(err, fsutil.IgnoreNotExist(os.Remove(path)))
	}
	return err
}

// cutExitNote separates the lines from a last one that has the exit status.
func cutExitNote(lines []byte) (rest []byte, exit string, found bool) {
	start := bytes.LastIndexByte(lines[:len(lines)-1], '\n') + 1
	status, found := bytes.CutPrefix(parseLine(lines[start:]).text, []byte(shim.NotePrefix+"previous process exited: "))
	return lines[:start], string(status), found
}
