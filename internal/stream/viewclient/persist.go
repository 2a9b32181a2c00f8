package viewclient

import (
	"context"
	"encoding/binary"
	"encoding/json"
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

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	viewFileSuffix = ".view"
	leaderFileName = "marks" // holds the high-water marks of leader epochs, and the region
	relaysFileName = "relays"
	reportFileName = "gateway-report"
)

var (
	relaysFile = cachefile.Format{Magic: "fairlead-relays", Description: "the relay list", Version: 1}
	reportFile = cachefile.Format{Magic: "fairlead-gateway-report", Description: "the gateways' report", Version: 1}
	leaderFile = cachefile.Format{Magic: "fairlead-marks", Description: "the record of the latest known leader", Version: 2}
	viewFile   = cachefile.Format{
		Magic: "fairlead-view", Description: "the view", Version: 3, Marshal: marshalView, Unmarshal: unmarshalView,
	}
)

func viewFilePath(dir, service string) string {
	return filepath.Join(dir, url.PathEscape(service)+viewFileSuffix)
}

func (c *Client) loadCacheFiles() {
	entries, err := os.ReadDir(c.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.warnings.Add("cannot read the endpoint cache directory: " + err.Error())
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
	c.warnings.Add(leaderFile.Load(c.leader.path, &c.leader.record).Warnings...)
	c.warnings.Add(relaysFile.Load(filepath.Join(c.cfg.Dir, relaysFileName), &c.servers.announced).Warnings...)
	c.servers.persisted = c.servers.announced
	if c.cfg.followsGateways() {
		c.warnings.Add(c.regions.restore(filepath.Join(c.cfg.Dir, reportFileName))...)
	}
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
		c.warnings.Add("service " + service + ": " + n)
	}
	if !f.Found {
		return
	}
	if f.Received.Name != service || f.Received.Version.IsZero() {
		err := fmt.Errorf("found the view of %q in the cache file for %q", f.Received.Name, service)
		c.warnings.Add(cachefile.MoveCorrupt(viewFilePath(c.cfg.Dir, service), err))
		return
	}
	c.table.entries[service] = &serviceState{undecoded: &f.lazyView}
	if f.ModTime.After(c.conn.lastSeen) {
		c.conn.lastSeen = f.ModTime
	}
}

// Borrow gives a subscribed service that has no view the one in another client's cache directory, if there is one, and
// publishes it. That client must have the same identity.
func (c *Client) Borrow(service, dir string) {
	content, err := os.ReadFile(viewFilePath(dir, service))
	var lent lazyView
	if err != nil || viewFile.Decode(content, &lent) != nil || lent.decode() != nil {
		return // its owner reports a damaged file
	}
	if lent.Received.Name == service && c.table.adopt(service, lent.ServiceSnapshot) {
		c.PublishCached(service)
	}
}

// adopt reports whether it gave the service its first view.
func (t *serviceTable) adopt(service string, snapshot ServiceSnapshot) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.entries[service]
	if x == nil || !x.hasNoView() || x.denied() {
		return false
	}
	x.current, x.fromDisk = RestoreService(snapshot, 0), true
	return true
}

// decodeLocked decodes a persisted view on first use.
func (t *serviceTable) decodeLocked(service string, x *serviceState) {
	d := x.undecoded
	if d == nil {
		return
	}
	x.undecoded = nil
	if err := d.decode(); err != nil {
		err = fmt.Errorf("cannot read the cached endpoints: %w", err)
		t.warnings.Add("service " + service + ": " + cachefile.MoveCorrupt(viewFilePath(t.dir, service), err))
		return
	}
	x.current = RestoreService(d.ServiceSnapshot, 0) // 0 is the client's start time
	x.persisted, x.fromDisk = x.current, true
}

// A view's file is rewritten whole, so the client pauses after each flush in proportion to what it
// wrote. That bounds the cost of constant changes to large views, and hardly delays small ones.
const (
	pausePerFile     = 40 * time.Millisecond
	pausePerEndpoint = 100 * time.Microsecond
	maxPersistPause  = 15 * time.Second
)

// persistLoop writes changes to disk until ctx is done, and then once more.
func (c *Client) persistLoop(ctx context.Context) {
	cachefile.FlushLoop(ctx, c.persistNeeded, func() bool {
		ok := c.persist()
		retry.Sleep(ctx, min(time.Duration(c.persistPause.Swap(0)), maxPersistPause))
		return ok
	})
}

// persist writes all pending changes and reports whether it succeeded.
func (c *Client) persist() bool {
	err := c.writeCacheFiles()
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if err != nil && (c.table.persistErr == nil || c.table.persistErr.Error() != err.Error()) {
		c.warnings.Add(err.Error())
	}
	c.table.persistErr = err
	c.statusChanged.Notify()
	return err == nil
}

// StopPersisting writes pending changes, and then leaves the cache directory to another process.
func (c *Client) StopPersisting() {
	c.persist()
	c.cacheDirLock.mu.Lock()
	c.cacheDirLock.ceded = true
	c.cacheDirLock.mu.Unlock()
	c.cacheDirLock.release()
}

func (c *Client) writeCacheFiles() error {
	c.cacheDirLock.mu.Lock()
	defer c.cacheDirLock.mu.Unlock()
	if c.cacheDirLock.ceded {
		return nil
	}
	if err := c.cacheDirLock.acquire(c.cfg.Dir); err != nil {
		return err
	}
	var errs []error
	for service, cached := range c.table.unpersistedViews() {
		err := viewFile.Save(viewFilePath(c.cfg.Dir, service), cached.Snapshot())
		if err == nil {
			c.table.markPersisted(service, cached)
			c.persistPause.Add(int64(pausePerFile + time.Duration(len(cached.Received().Endpoints))*pausePerEndpoint))
		}
		errs = append(errs, err)
	}
	errs = append(errs, c.leader.persist(), c.servers.persist(), c.table.deleteUnsubscribedFiles())
	return errors.Join(append(errs, c.regions.persist(filepath.Join(c.cfg.Dir, reportFileName)))...)
}

func (t *serviceTable) unpersistedViews() map[string]*CacheEntry {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]*CacheEntry{} // keyed by service
	for service, x := range t.entries {
		if x.current != nil && x.current != x.persisted && !x.denied() {
			out[service] = x.current
		}
	}
	return out
}

func (t *serviceTable) markPersisted(service string, cached *CacheEntry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if x := t.entries[service]; x != nil {
		x.persisted = cached
	} else {
		t.pendingDelete[service] = true // unsubscribed during the write
	}
}

func (t *serviceTable) deleteUnsubscribedFiles() error {
	t.mu.Lock()
	services := slices.Collect(maps.Keys(t.pendingDelete))
	t.mu.Unlock()
	var errs []error
	for _, s := range services {
		if err := os.Remove(viewFilePath(t.dir, s)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, fmt.Errorf("cannot remove the cached endpoints of %s: %w", s, err))
			continue
		}
		t.mu.Lock()
		if x := t.entries[s]; x != nil {
			x.persisted = nil // resubscribed during the removal, so rewrite the file
		}
		delete(t.pendingDelete, s)
		t.mu.Unlock()
	}
	return errors.Join(errs...)
}

// dirLock gives one process write access to a directory. It is acquired on the first write and
// released even if the process crashes. Readers need no lock, because files are replaced atomically.
type dirLock struct {
	mu    sync.Mutex // held during writes
	file  *os.File
	ceded bool
}

const lockFileName = "lock"

// acquire fails if another process has the lock. That is not fatal: views are still cached in memory.
func (l *dirLock) acquire(dir string) error {
	if l.file != nil {
		return nil
	}
	f, err := fsutil.OpenLocked(filepath.Join(dir, lockFileName), fsutil.TryLock)
	if errors.Is(err, fsutil.ErrLocked) {
		err = errors.New("the directory is locked by another process; give each process its own")
	}
	if err != nil {
		return fmt.Errorf("cannot save the endpoint cache in %s: %w", dir, err)
	}
	l.file = f
	return nil
}

func (l *dirLock) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file != nil {
		_ = l.file.Close() // closing releases the lock
		l.file = nil
	}
}

// marshalView encodes a ServiceSnapshot as a length-prefixed JSON header followed by the
// view as a full ViewChange. Because the view is stored in its wire format, an upgraded program
// can read fields that the writer did not recognize.
func marshalView(x any) ([]byte, error) {
	s := x.(ServiceSnapshot)
	v := s.Received
	s.Received = view.Service{Name: v.Name, Version: v.Version, Epoch: v.Epoch}
	header, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	const putField, typicalEndpointBytes = 7, 100
	b := make([]byte, 0, 2*len(header)+typicalEndpointBytes*len(v.Endpoints))
	b = append(binary.AppendUvarint(b, uint64(len(header))), header...)
	var fields []byte
	for i := range v.Endpoints { // generated code would allocate a message for each
		fields = viewdiff.AppendEndpoint(fields[:0], &v.Endpoints[i])
		b = protowire.AppendBytes(protowire.AppendTag(b, putField, protowire.BytesType), fields)
	}
	rest := viewdiff.NewChange(nil, &v)
	rest.Put = nil
	return proto.MarshalOptions{}.MarshalAppend(b, wire.ChangeProto(rest, v.Epoch))
}

// lazyView is a view file of which only the header is decoded. The rest is decoded on first use,
// because a starting client may load hundreds of files before its first request.
type lazyView struct {
	ServiceSnapshot
	content []byte
}

func unmarshalView(body []byte, into any) error {
	length, n := binary.Uvarint(body)
	if n <= 0 || length > uint64(len(body)-n) {
		return errors.New("the header is truncated")
	}
	d := into.(*lazyView)
	d.content = body[n+int(length):]
	return json.Unmarshal(body[n:n+int(length)], &d.ServiceSnapshot)
}

// decode decodes the view and verifies its digest.
func (lv *lazyView) decode() error {
	var p pb.ViewChange
	if err := proto.Unmarshal(lv.content, &p); err != nil {
		return err
	}
	c, err := wire.Change(&p, lv.Received.Version.Region, lv.Received.Epoch)
	if err != nil {
		return err
	}
	v, err := viewdiff.Apply(nil, c)
	if err != nil {
		return err
	}
	lv.Received = *v
	return nil
}
