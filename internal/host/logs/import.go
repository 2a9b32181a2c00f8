package logs

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/migrate/earlierlogs"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// This file takes over the logs that package earlierlogs finds. They are readable from memory at once, and are
// written when the disk allows it.

// importInterval is the pause between two attempts to finish the import.
const importInterval = 10 * time.Second

var errNoRoomToImport = errors.New("the disk is nearly full")

// imported is a log whose original files remain until its segment and record are on the disk.
type imported struct {
	log    *Log
	origin earlierlogs.Log
}

// numberRotatedFileLocked takes an unnumbered file from its shim. Unless that is the file which was last seen growing,
// another may have been overwritten, so a number is left out.
func (l *Log) numberRotatedFileLocked() error {
	path := l.source.File.Path
	unnumbered := earlierlogs.Rotated(path)
	if _, err := os.Stat(unnumbered); err != nil {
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
	if os.Rename(unnumbered, afterGap) != nil {
		return nil // on a read-only disk, the current file is still worth reading
	}
	if info, err := os.Stat(afterGap); err != nil || !os.SameFile(info, l.currentInfo) {
		return err
	}
	return os.Rename(afterGap, shim.RotatedPath(path, next))
}

// importAll makes one attempt at the import. It can be repeated.
func (s *Store) importAll() {
	s.writing.Lock()
	defer s.writing.Unlock()
	archived, err := earlierlogs.Archived(s.cfg.Dir)
	for _, origin := range archived {
		inst := Instance{
			ID: origin.ID, Service: origin.Service, Revision: origin.Revision, RevisionUID: origin.RevisionUID,
			IsTask: origin.IsTask, Task: origin.Task, Attempt: origin.Attempt,
		}
		err = cmp.Or(err, s.importLog(inst, origin, nil))
	}
	for _, l := range s.all() {
		err = cmp.Or(err, s.importPredecessor(l))
	}
	err = cmp.Or(err, s.writeImports())
	if err == nil {
		err = earlierlogs.RemoveArchives(s.cfg.Dir)
	}
	s.problems.set(fleet.ProblemLogsNotConverted, err)
	s.importPending.Store(err != nil)
}

// importPredecessor gives the failed process that an instance replaced a log of its own. Its ID is lost, so it gets an
// earlier one of the same slot. It needs Store.writing.
func (s *Store) importPredecessor(l *Log) error {
	_, source := l.status()
	id, err := ulid.Parse(l.ID)
	if source == nil || err != nil || id.SetTime(id.Time()-1) != nil {
		return nil
	}
	inst, origin := l.Instance, earlierlogs.Predecessor(source.File.Path)
	inst.ID, origin.Token = id.String(), source.Token()
	return s.importLog(inst, origin, source.Redact)
}

// importLog adds a log in memory, unless the store has it already. redact may be nil. It needs Store.writing.
func (s *Store) importLog(inst Instance, origin earlierlogs.Log, redact func(string) string) error {
	if slices.ContainsFunc(s.imports, func(i imported) bool { return i.log.ID == inst.ID }) {
		return nil
	}
	lines, exit, err := origin.Read()
	if err != nil || len(lines) == 0 && exit == "" {
		return err
	}
	if redact != nil {
		exit = redact(exit)
	}
	l := s.add(inst)
	s.imports = append(s.imports, imported{l, origin})
	l.update(func(current *state) {
		if len(l.segments) > 0 || current.Deleted.Reason != "" {
			return // only the removal of its origin is left
		}
		seg, content := compress(segment{number: 1, last: time.Now()}, lines, redact)
		seg.unwritten = string(content)
		l.segments = []segment{seg}
		*current = state{Token: origin.Token, Failed: origin.Failed, Exit: exit, Newest: seg.number, Ended: seg.last}
	})
	return nil
}

// writeImports moves the imported logs from memory to the disk. It needs Store.writing.
func (s *Store) writeImports() (failure error) {
	s.imports = slices.DeleteFunc(s.imports, func(i imported) bool {
		err := s.writeImport(i)
		failure = cmp.Or(failure, err)
		return err == nil
	})
	return failure
}

func (s *Store) writeImport(i imported) error {
	state, segments, _ := i.log.snapshot() // cannot fail without a source
	if state.gone() {                      // the space of its origin may be what the disk needs
		return i.origin.Remove()
	}
	if s.isFull(s.measure()) {
		return errNoRoomToImport
	}
	for _, seg := range segments {
		if seg.unwritten == "" {
			continue
		}
		if err := s.writeFile(seg.fileName(i.log.ID), []byte(seg.unwritten)); err != nil {
			return err
		}
		seg.unwritten = ""
		i.log.replace(seg.number, seg)
	}
	if err := i.log.save(); err != nil {
		return err
	}
	return i.origin.Remove()
}
