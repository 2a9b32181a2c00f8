package viewclient

import (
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

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewcache"
	"github.com/fairlead-platform/fairlead/internal/model/fence"
)

const (
	viewSuffix = ".view"
	marksName  = "marks"
	relaysName = "relays"
)

var (
	relaysFile = cachefile.Format{Magic: "fairlead-relays", Description: "the relay list", Version: 1}
	marksFile  = cachefile.Format{Magic: "fairlead-marks", Description: "the record of the latest known leader", Version: 2}
	viewFile   = cachefile.Format{
		Magic: "fairlead-view", Description: "the view", Version: 3, Marshal: marshalView, Unmarshal: unmarshalView,
	}
)

// upstreamMarks is the content of marksFile. A relay needs the region to serve from its cache.
type upstreamMarks struct {
	fence.Marks `json:"marks"`
	Region      string `json:"region,omitempty"`
}

// viewPath returns the path of a service's cache file.
func viewPath(dir, service string) string {
	return filepath.Join(dir, url.PathEscape(service)+viewSuffix)
}

// load reads all cache files.
func (h *Client) load() {
	entries, err := os.ReadDir(h.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.warnLocked("cannot read the endpoint cache directory: " + err.Error())
	}
	var services []string
	for _, e := range entries {
		name, ok := strings.CutSuffix(e.Name(), viewSuffix)
		if service, err := url.PathUnescape(name); ok && err == nil {
			services = append(services, service)
		}
	}
	for i, f := range readViews(h.cfg.Dir, services) {
		h.addLoaded(services[i], f)
	}
	got := marksFile.Load(filepath.Join(h.cfg.Dir, marksName), &h.marks)
	notes := append(got.Warnings, relaysFile.Load(filepath.Join(h.cfg.Dir, relaysName), &h.servers.announced).Warnings...)
	for _, n := range notes {
		h.warnLocked(n)
	}
	h.servers.persisted = h.servers.announced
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
				out[i].LoadResult = viewFile.Load(viewPath(dir, services[i]), &out[i].lazyView)
			}
		})
	}
	readers.Wait()
	return out
}

func (h *Client) addLoaded(service string, f loadedView) {
	for _, n := range f.Warnings {
		h.warnLocked("service " + service + ": " + n)
	}
	if !f.Found {
		return
	}
	if f.Received.Name != service || f.Received.Version.IsZero() {
		h.warnLocked(cachefile.MoveCorrupt(viewPath(h.cfg.Dir, service), fmt.Errorf("found the view of %q in the cache file for %q", f.Received.Name, service)))
		return
	}
	h.entries[service] = &serviceEntry{undecoded: &f.lazyView}
	if f.ModTime.After(h.conn.lastSeen) {
		h.conn.lastSeen = f.ModTime
	}
}

// decodeLocked decodes a persisted view on first use.
func (h *Client) decodeLocked(service string, x *serviceEntry) {
	d := x.undecoded
	if d == nil {
		return
	}
	x.undecoded = nil
	if err := d.decode(); err != nil {
		h.warnLocked("service " + service + ": " + cachefile.MoveCorrupt(viewPath(h.cfg.Dir, service), fmt.Errorf("cannot read the cached endpoints: %w", err)))
		return
	}
	x.current = viewcache.RestoreService(d.ServiceSnapshot, 0) // 0 is the client's start time
	x.persisted, x.fromDisk = x.current, x.current
}

// persist writes all pending changes and reports whether it succeeded.
func (h *Client) persist() bool {
	err := h.write()
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil && (h.persistErr == nil || h.persistErr.Error() != err.Error()) {
		h.warnLocked(err.Error())
	}
	h.persistErr = err
	h.changed.Notify()
	return err == nil
}

func (h *Client) write() error {
	if err := h.lock.acquire(h.cfg.Dir); err != nil {
		return err
	}
	var errs []error
	for service, cached := range h.unpersisted() {
		err := viewFile.Save(viewPath(h.cfg.Dir, service), cached.Snapshot())
		if err == nil {
			h.markPersisted(service, cached)
		}
		errs = append(errs, err)
	}
	errs = append(errs, h.persistMarks(), h.servers.persist(), h.deleteDropped())
	return errors.Join(errs...)
}

func (h *Client) unpersisted() map[string]*viewcache.Entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := map[string]*viewcache.Entry{} // keyed by service
	for service, x := range h.entries {
		if x.current != nil && x.current != x.persisted {
			out[service] = x.current
		}
	}
	return out
}

func (h *Client) markPersisted(service string, cached *viewcache.Entry) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := h.entries[service]; x != nil {
		x.persisted = cached
	} else {
		h.pendingDelete[service] = true // unsubscribed during the write
	}
}

func (h *Client) persistMarks() error {
	h.mu.Lock()
	marks, gen, persisted := h.marks, h.marksGen, h.persistedMarksGen
	h.mu.Unlock()
	if gen == persisted {
		return nil
	}
	err := marksFile.Save(filepath.Join(h.cfg.Dir, marksName), marks)
	if err == nil {
		h.mu.Lock()
		h.persistedMarksGen = gen
		h.mu.Unlock()
	}
	return err
}

func (h *Client) deleteDropped() error {
	h.mu.Lock()
	services := slices.Collect(maps.Keys(h.pendingDelete))
	h.mu.Unlock()
	var errs []error
	for _, s := range services {
		if err := os.Remove(viewPath(h.cfg.Dir, s)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("cannot remove the cached endpoints of %s: %w", s, err))
			continue
		}
		h.mu.Lock()
		if x := h.entries[s]; x != nil {
			x.persisted = nil // resubscribed during the removal, so rewrite the file
		}
		delete(h.pendingDelete, s)
		h.mu.Unlock()
	}
	return errors.Join(errs...)
}
