package logs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	keptDir = "kept-logs"

	maintenanceInterval = time.Second
	// saveInterval is how often changed records are saved. After a crash, that much is exported again.
	saveInterval = 10 * time.Second
	// fetchInterval is the pause between two rounds of updating the mirrors.
	fetchInterval = time.Minute
	// syncBytes is the size from which a file is worth waiting for the disk.
	syncBytes = 16 << 10
)

// Config configures a [Store].
type Config struct {
	// Dir is the host's state directory.
	Dir string
	// Retention is how long output is kept. The default is 7 days.
	Retention time.Duration
	// MaxBytes limits the disk space of all logs. The default is a tenth of the disk.
	MaxBytes int64
	Log      *slog.Logger
}

// Store holds the logs of a host's past and present instances. It is safe for concurrent use.
type Store struct {
	cfg     Config
	budget  budget
	measure func() disk
	bytes   atomic.Int64

	writing       sync.Mutex // is held while files change, and taken before any other lock
	imports       []imported // guarded by writing
	importEarlier func()     // has an effect only once
	importPending atomic.Bool
	problems      *problems

	mu        sync.Mutex
	byID      map[string]*Log
	byService map[string][]*Log // in the order of Log.serial
	serial    int
}

// Open loads the descriptions of the logs in cfg.Dir, and deletes the files that belong to none.
func Open(cfg Config) (*Store, error) {
	cfg.Retention, cfg.Log = cmp.Or(cfg.Retention, 7*24*time.Hour), cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	s := &Store{cfg: cfg, measure: func() disk { return measureDisk(cfg.Dir) }, byID: map[string]*Log{}, byService: map[string][]*Log{}}
	s.budget = newBudget(s.measure(), cfg.MaxBytes)
	s.problems = newProblems(cfg.Log)
	s.importEarlier = sync.OnceFunc(s.importAll)
	entries, err := os.ReadDir(s.path(""))
	if fsutil.IgnoreNotExist(err) != nil {
		return nil, err
	}
	for _, e := range slices.Backward(entries) { // a log's record sorts after its segments
		if !s.load(e) {
			_ = os.Remove(s.path(e.Name())) // the disk may be read-only
		}
	}
	for _, l := range s.byID {
		slices.SortFunc(l.segments, func(a, b segment) int { return a.number - b.number })
	}
	return s, nil
}

// load adds a record or a segment, and reports whether the file is one.
func (s *Store) load(e os.DirEntry) bool {
	if id, isRecord := strings.CutSuffix(e.Name(), recordExt); isRecord {
		var r record
		content, _ := os.ReadFile(s.path(e.Name()))
		if json.Unmarshal(content, &r) != nil || r.ID != id {
			return false
		}
		s.add(r.Instance).state = r.state
		return true
	}
	id, seg, ok := parseFileName(e.Name())
	info, err := e.Info()
	l := s.byID[id]
	if !ok || err != nil || l == nil {
		return false
	}
	seg.bytes = info.Size()
	l.segments, l.state.Newest = append(l.segments, seg), max(l.state.Newest, seg.number)
	return true
}

// Attach returns the log of a new or adopted instance, which the caller must close. It does not use the disk.
func (s *Store) Attach(inst Instance, source Source) *Log {
	l := s.add(inst)
	l.update(func(state *state) { l.source, state.Token = &source, source.Token() })
	return l
}

// add returns the instance's log, which it creates if necessary.
func (s *Store) add(inst Instance) *Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.byID[inst.ID]
	if l == nil {
		s.serial++
		l = &Log{Instance: inst, store: s, serial: s.serial}
		s.byID[inst.ID], s.byService[inst.Service] = l, append(s.byService[inst.Service], l)
	}
	return l
}

// forget removes a log that has no segments.
func (s *Store) forget(l *Log) error {
	s.mu.Lock()
	delete(s.byID, l.ID)
	if s.byService[l.Service] = slices.DeleteFunc(s.byService[l.Service], func(o *Log) bool { return o == l }); len(s.byService[l.Service]) == 0 {
		delete(s.byService, l.Service)
	}
	s.mu.Unlock()
	return fsutil.IgnoreNotExist(os.Remove(s.path(l.ID + recordExt)))
}

func (s *Store) all() (logs []*Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ofService := range s.byService {
		logs = append(logs, ofService...)
	}
	return logs
}

// addedAfter returns the logs of the workloads with the given name whose serial is above after, and the latest serial.
func (s *Store) addedAfter(service string, after int) (_ []*Log, latest int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	logs := s.byService[service]
	i, _ := slices.BinarySearchFunc(logs, after+1, func(l *Log, serial int) int { return l.serial - serial })
	return slices.Clone(logs[i:]), s.serial
}

// Bytes returns the disk space that the logs took at the last check.
func (s *Store) Bytes() int64 { return s.bytes.Load() }

func (s *Store) path(name string) string { return filepath.Join(s.cfg.Dir, keptDir, name) }

// writeFile replaces a file atomically. A power failure may damage a small one, which a reader then reports.
func (s *Store) writeFile(name string, content []byte) error {
	if err := os.MkdirAll(s.path(""), 0o700); err != nil {
		return err
	}
	if len(content) >= syncBytes {
		return fsutil.WriteFile(s.path(name), content)
	}
	temp := s.path("new")
	if err := os.WriteFile(temp, content, 0o600); err != nil {
		return errors.Join(err, fsutil.IgnoreNotExist(os.Remove(temp)))
	}
	return os.Rename(temp, s.path(name))
}

// Maintain seals, deletes and saves logs until ctx is done. Call it once the surviving instances are attached.
func (s *Store) Maintain(ctx context.Context) {
	s.importEarlier()
	var saveErr error
	saved, imported := time.Now(), time.Now()
	for backlog := false; ctx.Err() == nil; {
		if !backlog {
			retry.Sleep(ctx, maintenanceInterval)
		}
		var err error
		backlog, err = s.sealRotated(ctx)
		err = cmp.Or(err, s.trim(time.Now()))
		if time.Since(saved) >= saveInterval || ctx.Err() != nil {
			saved, saveErr = time.Now(), s.saveRecords()
		}
		s.problems.set(fleet.ProblemLogsNotMaintained, cmp.Or(err, saveErr))
		if s.importPending.Load() && time.Since(imported) >= importInterval {
			imported = time.Now()
			s.importAll()
		}
	}
}

// sealRotated seals the logs in turn, for a limited time, and reports whether there is more to seal.
func (s *Store) sealRotated(ctx context.Context) (backlog bool, failure error) {
	if s.isFull(s.measure()) {
		return false, nil
	}
	logs := slices.DeleteFunc(s.all(), func(l *Log) bool { _, source := l.status(); return source == nil })
	for start := time.Now(); len(logs) > 0 && time.Since(start) < maintenanceInterval; {
		logs = slices.DeleteFunc(logs, func(l *Log) bool {
			if ctx.Err() != nil {
				return true
			}
			s.writing.Lock()
			defer s.writing.Unlock()
			sealed, err := l.sealNext()
			failure = cmp.Or(failure, err)
			return !sealed
		})
	}
	return len(logs) > 0, failure
}

func (s *Store) saveRecords() (failure error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.isFull(s.measure()) {
		return nil
	}
	for _, l := range s.all() {
		failure = cmp.Or(failure, l.save())
	}
	return failure
}

// KeepMirrors updates the logs that are kept elsewhere until ctx is done, one at a time. Otherwise the lines that
// nobody has asked for would be lost when they are rotated there.
func (s *Store) KeepMirrors(ctx context.Context) {
	for retry.Sleep(ctx, fetchInterval) {
		for _, l := range s.all() {
			if _, source := l.status(); source != nil && source.Fetch != nil {
				_ = source.Fetch(ctx, false) // a reader is told of a lasting error
			}
		}
	}
}
