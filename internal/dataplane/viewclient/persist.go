package viewclient

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewcache"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

const (
	viewFileSuffix = ".view"
	leaderFileName = "marks" // holds the high-water marks of leader epochs, and the region
	relaysFileName = "relays"
)

var (
	relaysFile = cachefile.Format{Magic: "fairlead-relays", Description: "the relay list", Version: 1}
	leaderFile = cachefile.Format{Magic: "fairlead-marks", Description: "the record of the latest known leader", Version: 2}
	viewFile   = cachefile.Format{
		Magic: "fairlead-view", Description: "the view", Version: 3, Marshal: marshalView, Unmarshal: unmarshalView,
	}
)

// leaderRecord is what the client persists about the control plane. The highest epochs seen let it
// reject old leaders. The region lets a relay serve from its cache.
type leaderRecord struct {
	fence.HighestEpochs `json:"marks"`
	Region              string `json:"region,omitempty"`
}

func viewFilePath(dir, service string) string {
	return filepath.Join(dir, url.PathEscape(service)+viewFileSuffix)
}

func (c *Client) loadCacheFiles() {
	entries, err := os.ReadDir(c.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.recordWarningLocked("cannot read the endpoint cache directory: " + err.Error())
	}
	var services []string
	for _, e := range entries {
		name, ok := strings.CutSuffix(e.Name(), viewFileSuffix)
		if service, err := url.PathUnescape(name); ok && err == nil {
			services = append(services, service)
		}
	}
	for i, f := range readViews(c.cfg.Dir, services) {
		c.addViewFromDisk(services[i], f)
	}
	got := leaderFile.Load(filepath.Join(c.cfg.Dir, leaderFileName), &c.leader)
	notes := append(got.Warnings, relaysFile.Load(filepath.Join(c.cfg.Dir, relaysFileName), &c.servers.announced).Warnings...)
	for _, n := range notes {
		c.recordWarningLocked(n)
	}
	c.servers.persisted = c.servers.announced
}

// loadedView is the result of reading one view file.
type loadedView struct {
	cachefile.LoadResult
	lazyView
}

// readViews reads cache files in parallel.
func readViews(dir string, services []string) []loadedView {
	out := make([]loadedView, len(services))
	var next atomic.Int64
	var readers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(services)) {
		readers.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(services)); i = next.Add(1) - 1 {
				out[i].LoadResult = viewFile.Load(viewFilePath(dir, services[i]), &out[i].lazyView)
			}
		})
	}
	readers.Wait()
	return out
}

func (c *Client) addViewFromDisk(service string, f loadedView) {
	for _, n := range f.Warnings {
		c.recordWarningLocked("service " + service + ": " + n)
	}
	if !f.Found {
		return
	}
	if f.Received.Name != service || f.Received.Version.IsZero() {
		c.recordWarningLocked(cachefile.MoveCorrupt(viewFilePath(c.cfg.Dir, service), fmt.Errorf("found the view of %q in the cache file for %q", f.Received.Name, service)))
		return
	}
	c.entries[service] = &serviceState{undecoded: &f.lazyView}
	if f.ModTime.After(c.conn.lastSeen) {
		c.conn.lastSeen = f.ModTime
	}
}

// decodeLocked decodes a persisted view on first use.
func (c *Client) decodeLocked(service string, x *serviceState) {
	d := x.undecoded
	if d == nil {
		return
	}
	x.undecoded = nil
	if err := d.decode(); err != nil {
		c.recordWarningLocked("service " + service + ": " + cachefile.MoveCorrupt(viewFilePath(c.cfg.Dir, service), fmt.Errorf("cannot read the cached endpoints: %w", err)))
		return
	}
	x.current = viewcache.RestoreService(d.ServiceSnapshot, 0) // 0 is the client's start time
	x.persisted, x.fromDisk = x.current, true
}

// A view's file is rewritten whole, so the client pauses after each flush in proportion to what it
// wrote. That bounds the cost of constant changes to large views, and hardly delays small ones.
const (
	pausePerFile     = 10 * time.Millisecond
	pausePerEndpoint = 100 * time.Microsecond
	maxPersistPause  = 15 * time.Second
)

// persistLoop writes changes to disk until ctx is done, and then once more.
func (c *Client) persistLoop(ctx context.Context) {
	cachefile.FlushLoop(ctx, c.persistNeeded, func() bool {
		c.persistPause = 0
		ok := c.persist()
		retry.Sleep(ctx, min(c.persistPause, maxPersistPause))
		return ok
	})
}

// persist writes all pending changes and reports whether it succeeded.
func (c *Client) persist() bool {
	err := c.writeCacheFiles()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && (c.persistErr == nil || c.persistErr.Error() != err.Error()) {
		c.recordWarningLocked(err.Error())
	}
	c.persistErr = err
	c.statusChanged.Notify()
	return err == nil
}

func (c *Client) writeCacheFiles() error {
	if err := c.cacheDirLock.acquire(c.cfg.Dir); err != nil {
		return err
	}
	var errs []error
	for service, cached := range c.unpersistedViews() {
		err := viewFile.Save(viewFilePath(c.cfg.Dir, service), cached.Snapshot())
		if err == nil {
			c.markPersisted(service, cached)
			c.persistPause += pausePerFile + time.Duration(len(cached.Received().Endpoints))*pausePerEndpoint
		}
		errs = append(errs, err)
	}
	errs = append(errs, c.persistHighestEpochs(), c.servers.persist(), c.deleteUnsubscribedFiles())
	return errors.Join(errs...)
}

func (c *Client) unpersistedViews() map[string]*viewcache.Entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := map[string]*viewcache.Entry{} // keyed by service
	for service, x := range c.entries {
		if x.current != nil && x.current != x.persisted && !x.concealed {
			out[service] = x.current
		}
	}
	return out
}

func (c *Client) markPersisted(service string, cached *viewcache.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if x := c.entries[service]; x != nil {
		x.persisted = cached
	} else {
		c.pendingDelete[service] = true // unsubscribed during the write
	}
}

func (c *Client) persistHighestEpochs() error {
	c.mu.Lock()
	marks, gen, persisted := c.leader, c.leaderSeq, c.persistedLeaderSeq
	c.mu.Unlock()
	if gen == persisted {
		return nil
	}
	err := leaderFile.Save(filepath.Join(c.cfg.Dir, leaderFileName), marks)
	if err == nil {
		c.mu.Lock()
		c.persistedLeaderSeq = gen
		c.mu.Unlock()
	}
	return err
}

func (c *Client) deleteUnsubscribedFiles() error {
	c.mu.Lock()
	services := slices.Collect(maps.Keys(c.pendingDelete))
	c.mu.Unlock()
	var errs []error
	for _, s := range services {
		if err := os.Remove(viewFilePath(c.cfg.Dir, s)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("cannot remove the cached endpoints of %s: %w", s, err))
			continue
		}
		c.mu.Lock()
		if x := c.entries[s]; x != nil {
			x.persisted = nil // resubscribed during the removal, so rewrite the file
		}
		delete(c.pendingDelete, s)
		c.mu.Unlock()
	}
	return errors.Join(errs...)
}

// dirLock gives one process write access to a directory. It is acquired on the first write and
// released even if the process crashes. Readers need no lock, because files are replaced atomically.
type dirLock struct{ file *os.File }

const lockFileName = "lock"

// errDirInUse means that another process has locked the cache directory. It is not fatal: views are
// still cached in memory.
var errDirInUse = errors.New("the directory is locked by another process; give each process its own")

func (l *dirLock) acquire(dir string) error {
	if l.file != nil {
		return nil
	}
	f, err := fsutil.OpenLocked(filepath.Join(dir, lockFileName), fsutil.TryLock)
	if errors.Is(err, fsutil.ErrLocked) {
		err = errDirInUse
	}
	if err != nil {
		return fmt.Errorf("cannot save the endpoint cache in %s: %w", dir, err)
	}
	l.file = f
	return nil
}

func (l *dirLock) release() {
	if l.file != nil {
		_ = l.file.Close() // closing releases the lock
		l.file = nil
	}
}
