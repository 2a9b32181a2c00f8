package routeclient

import (
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
)

var (
	tableFile = cachefile.Format{Magic: "fairlead-table", Description: "the route table", Version: 2}
	baseFile  = cachefile.Format{Magic: "fairlead-table-base", Description: "the route table's base file", Version: 1}
)

// minChangesForBase is the number of routes that the table file can always hold by itself.
const minChangesForBase = 64

// tableRecord is the content of the table file.
type tableRecord struct {
	routing.TableSnapshot
	// Base, if set, is the digest of the routes in a base file. Routes and Dropped then list only the
	// differences from those.
	Base    string   `json:"base,omitempty"`
	Dropped []string `json:"dropped,omitempty"`
}

// tableStorage keeps a route cache on disk, so that a small change to a large table is a small write.
// Most routes are in a base file, which is named after its content and never changes. Replacing the
// table file is the only step that commits a version, so a crash leaves the old one or the new one.
// It is not safe for concurrent use.
type tableStorage struct {
	path string
	base *routing.Table // on disk and synced; nil if there is none
	tidy bool           // there are no other base files
	// reserved is true once the reserve file has its full size.
	reserved bool
	diskFull bool // there is no space to give it that size
}

func (s *tableStorage) basePath(digest string) string { return s.path + "-base-" + digest }

// load reads the cache. Without its base file, a table is corrupt.
func (s *tableStorage) load() (routing.TableSnapshot, cachefile.LoadResult) {
	var record tableRecord
	result := tableFile.Load(s.path, &record)
	if result.Found && record.Base != "" {
		var routes []routing.Route
		base := cachefile.LoadResult{}
		if _, err := viewdiff.ParseDigest(record.Base); err == nil {
			base = baseFile.Load(s.basePath(record.Base), &routes)
		}
		if _, err := os.Stat(s.basePath(record.Base)); !base.Found && len(base.Warnings) > 0 && !errors.Is(err, os.ErrNotExist) {
			return routing.TableSnapshot{}, cachefile.LoadResult{Warnings: base.Warnings} // it may be readable at the next start
		}
		if !base.Found {
			moved := cachefile.MoveCorrupt(s.path, errors.New("cannot read the route table: its base file is missing or corrupt"))
			return routing.TableSnapshot{}, cachefile.LoadResult{Warnings: append(base.Warnings, moved)}
		}
		routes = slices.DeleteFunc(routes, func(r routing.Route) bool { return slices.Contains(record.Dropped, r.Service) })
		record.Routes = append(routes, record.Routes...) // the last route of a service wins
	}
	for i, r := range record.Routes {
		record.Routes[i] = wire.ReparseRoute(r)
	}
	return record.TableSnapshot, result
}

// reserveBytes is the disk space that is set aside, so that a full disk does not stop route changes.
const reserveBytes = 1 << 20

// save makes cache durable. On a full disk it uses the space of a reserve file, and then takes back what is left.
func (s *tableStorage) save(cache *routing.TableCache) error {
	err := s.write(cache)
	if isDiskFull(err) && os.Remove(s.reservePath()) == nil {
		err, s.reserved = s.write(cache), false
	}
	s.fillReserve()
	return err
}

func (s *tableStorage) reservePath() string { return s.path + "-reserve" }

// fillReserve extends the reserve file as far as the disk allows.
func (s *tableStorage) fillReserve() {
	if s.reserved {
		return
	}
	f, err := os.OpenFile(s.reservePath(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		size, _ := f.Seek(0, io.SeekEnd) // after an error, the whole file is written
		filler := make([]byte, max(reserveBytes-size, 0))
		rand.Read(filler) // a file system may compress zeros
		_, err = f.Write(filler)
		err = errors.Join(err, f.Close())
	}
	s.reserved, s.diskFull = err == nil, isDiskFull(err)
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// write writes a new base file once the differences from the current one exceed the square root of the
// table's size, which about minimizes the total amount written.
func (s *tableStorage) write(cache *routing.TableCache) error {
	if s.base != nil {
		if _, err := os.Stat(s.basePath(s.base.Digest.String())); err != nil {
			s.base, s.tidy = nil, false // removed by something else
		}
	}
	var record tableRecord
	record.TableSnapshot, record.Dropped = cache.SnapshotSince(s.base)
	table := cache.Received()
	if n := len(record.Routes) + len(record.Dropped); n > minChangesForBase && n*n > table.Len() {
		s.tidy = false
		if err := baseFile.Save(s.basePath(table.Digest.String()), table.Routes()); err != nil {
			return err
		}
		s.base, record.Routes, record.Dropped = table, nil, nil
	}
	if s.base != nil {
		record.Base = s.base.Digest.String()
	}
	if err := tableFile.Save(s.path, record); err != nil {
		return err // the file may now refer to either base, so both stay
	}
	if !s.tidy {
		s.tidy = s.removeBasesExcept(record.Base) == nil // retried after the next write
	}
	return nil
}

// removeBasesExcept removes the other base files, but not corrupt ones that were kept for inspection.
func (s *tableStorage) removeBasesExcept(digest string) error {
	dir, prefix := filepath.Split(s.basePath(""))
	entries, err := os.ReadDir(filepath.Clean(dir))
	for _, e := range entries {
		rest, isBase := strings.CutPrefix(e.Name(), prefix)
		if isBase && rest != digest && !strings.Contains(rest, "-") {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}
