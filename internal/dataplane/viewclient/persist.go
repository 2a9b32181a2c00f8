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
	doorsName  = "relays"
)

var (
	doorsFile = cachefile.Format{Magic: "fairlead-doors", Description: "the relays", Version: 1}
	marksFile = cachefile.Format{Magic: "fairlead-marks", Description: "the marks", Version: 2}
	viewFile  = cachefile.Format{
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

// load reads all that is on disk.
func (h *Client) load() {
	entries, err := os.ReadDir(h.cfg.Folder)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.noteLocked("cannot read the folder of the views: " + err.Error())
	}
	var services []string
	for _, e := range entries {
		name, is := strings.CutSuffix(e.Name(), viewSuffix)
		if service, err := url.PathUnescape(name); is && err == nil {
			services = append(services, service)
		}
	}
	for i, f := range readViews(h.cfg.Folder, services) {
		h.loaded(services[i], f)
	}
	got := marksFile.Load(filepath.Join(h.cfg.Folder, marksName), &h.marks)
	notes := append(got.Warnings, doorsFile.Load(filepath.Join(h.cfg.Folder, doorsName), &h.servers.doors).Warnings...)
	for _, n := range notes {
		h.noteLocked(n)
	}
	h.servers.keptDoors = h.servers.doors
}

// onDisk is what the file of a view says.
type onDisk struct {
	cachefile.LoadResult
	dormant
}

// readViews reads cache files in parallel.
func readViews(dir string, services []string) []onDisk {
	out := make([]onDisk, len(services))
	var next atomic.Int64
	var readers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(services)) {
		readers.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(services)); i = next.Add(1) - 1 {
				out[i].LoadResult = viewFile.Load(viewPath(dir, services[i]), &out[i].dormant)
			}
		})
	}
	readers.Wait()
	return out
}

func (h *Client) loaded(service string, f onDisk) {
	for _, n := range f.Warnings {
		h.noteLocked("of " + service + ": " + n)
	}
	if !f.Found {
		return
	}
	if f.Told.Name != service || f.Told.Version.Zero() {
		h.noteLocked(cachefile.MoveCorrupt(viewPath(h.cfg.Folder, service), fmt.Errorf("the view of %q is in the file of %q", f.Told.Name, service)))
		return
	}
	h.held[service] = &holding{asleep: &f.dormant}
	if f.ModTime.After(h.conn.heard) {
		h.conn.heard = f.ModTime
	}
}

// wakeLocked has a view that is on disk held, if that was still to be done.
func (h *Client) wakeLocked(service string, x *holding) {
	d := x.asleep
	if d == nil {
		return
	}
	x.asleep = nil
	if err := d.wake(); err != nil {
		h.noteLocked("of " + service + ": " + cachefile.MoveCorrupt(viewPath(h.cfg.Folder, service), fmt.Errorf("cannot read the view: %w", err)))
		return
	}
	x.held = viewcache.RestoreService(d.ServiceSnapshot, 0) // it is held since the start of this process
	x.kept, x.fromDisk = x.held, x.held
}

// keep writes every file that is not as what is held.
func (h *Client) keep() bool {
	err := h.write()
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil && (h.keepErr == nil || h.keepErr.Error() != err.Error()) {
		h.noteLocked(err.Error())
	}
	h.keepErr = err
	h.changed.Notify()
	return err == nil
}

func (h *Client) write() error {
	if err := h.lock.take(h.cfg.Folder); err != nil {
		return err
	}
	var errs []error
	for service, held := range h.unkept() {
		err := viewFile.Save(viewPath(h.cfg.Folder, service), held.Snapshot())
		if err == nil {
			h.keptView(service, held)
		}
		errs = append(errs, err)
	}
	errs = append(errs, h.keepMarks(), h.servers.keepDoors(), h.removeGone())
	return errors.Join(errs...)
}

func (h *Client) unkept() map[string]*viewcache.HeldService {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := map[string]*viewcache.HeldService{} // :: service → what is to be written
	for service, x := range h.held {
		if x.held != nil && x.held != x.kept {
			out[service] = x.held
		}
	}
	return out
}

func (h *Client) keptView(service string, held *viewcache.HeldService) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := h.held[service]; x != nil {
		x.kept = held
	} else {
		h.gone[service] = true // it is wanted no more, and was written meanwhile
	}
}

func (h *Client) keepMarks() error {
	h.mu.Lock()
	marks, heeds, kept := h.marks, h.heeds, h.keptMarks
	h.mu.Unlock()
	if heeds == kept {
		return nil
	}
	err := marksFile.Save(filepath.Join(h.cfg.Folder, marksName), marks)
	if err == nil {
		h.mu.Lock()
		h.keptMarks = heeds
		h.mu.Unlock()
	}
	return err
}

func (h *Client) removeGone() error {
	h.mu.Lock()
	services := slices.Collect(maps.Keys(h.gone))
	h.mu.Unlock()
	var errs []error
	for _, s := range services {
		if err := os.Remove(viewPath(h.cfg.Folder, s)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("cannot remove the view of %s: %w", s, err))
			continue
		}
		h.mu.Lock()
		if x := h.held[s]; x != nil {
			x.kept = nil // it is wanted again, and was removed just now
		}
		delete(h.gone, s)
		h.mu.Unlock()
	}
	return errors.Join(errs...)
}
