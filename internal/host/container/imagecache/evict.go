package imagecache

import (
	"cmp"
	"crypto/rand"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// minAge protects an image from the time it is requested until it is reported as in use.
const minAge = time.Minute

// protect keeps an image's layers from being deleted until release is called.
func (c *Cache) protect(rec *record) (release func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pulling[rec] = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pulling, rec)
	}
}

// Trim deletes the least recently used images until the cache is within its limit and the disk
// has enough free space, or until only images in use remain.
func (c *Cache) Trim() { c.trimTo(c.cfg.MaxBytes) }

// trimTo is [Cache.Trim] with the given limit in bytes. It returns the number of images deleted.
func (c *Cache) trimTo(limit int64) int {
	inUse := c.cfg.InUse()
	c.mu.Lock()
	e := &eviction{cache: c}
	err := e.load(inUse)
	if err == nil {
		if free, err := c.freeBytes(); err == nil {
			limit = min(limit, e.total+free-c.cfg.MinFreeBytes)
		}
		err = e.run(limit)
		c.metrics.bytes.Set(float64(e.total))
	}
	c.mu.Unlock()
	if err != nil {
		c.cfg.Log.Warn("cannot delete unused images", "error", err)
	}
	// If a crash undid the renames, partly deleted layers would count as complete.
	if len(e.trash) > 0 && fsutil.SyncDir(c.path(dirLayers)) == nil {
		for _, dir := range e.trash {
			c.discard(dir)
		}
	}
	c.metrics.evictions.Add(float64(e.evicted))
	return e.evicted
}

func (c *Cache) freeBytes() (int64, error) {
	var disk syscall.Statfs_t
	err := syscall.Statfs(c.cfg.Dir, &disk)
	return int64(disk.Bavail) * disk.Bsize, err
}

// eviction is one pass over the cache. The cache's lock is held while its methods run.
type eviction struct {
	cache      *Cache
	unused     []unusedImage    // least recently used first
	references map[string]int   // number of images by layer name
	sizes      map[string]int64 // bytes by layer name
	total      int64
	trash      []string // directories to delete after the lock is released
	evicted    int
}

type unusedImage struct {
	name     string
	layers   []string
	lastUsed time.Time
}

func (e *eviction) load(inUse map[string]bool) error {
	c := e.cache
	e.references, e.sizes = map[string]int{}, map[string]int64{}
	images, imagesErr := os.ReadDir(c.path(dirImages))
	layers, err := os.ReadDir(c.path(dirLayers))
	if err := cmp.Or(imagesErr, err); err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	for _, entry := range layers {
		info, _ := c.layerInfo(entry.Name()) // a damaged layer counts as empty
		e.sizes[entry.Name()] = info.Bytes
		e.total += info.Bytes
	}
	for rec := range c.pulling {
		e.addReferences(rec.Layers, 1)
	}
	for _, entry := range images {
		name := entry.Name()
		rec, err := readJSON[record](c.path(dirImages, name))
		e.addReferences(rec.Layers, 1)
		if digest, _, _ := strings.Cut(name, "."); inUse[digest] {
			if err := cmp.Or(err, os.Chtimes(c.path(dirImages, name), time.Time{}, time.Now())); err != nil {
				return err // any layer may belong to this image
			}
		} else if stat, err := entry.Info(); err == nil && time.Since(stat.ModTime()).Abs() >= minAge { // the clock may have been ahead
			e.unused = append(e.unused, unusedImage{name, rec.Layers, stat.ModTime()})
		}
	}
	slices.SortFunc(e.unused, func(a, b unusedImage) int { return a.lastUsed.Compare(b.lastUsed) })
	return nil
}

func (e *eviction) addReferences(layers []string, n int) {
	for _, layer := range layers {
		e.references[layer] += n
	}
}

// run frees space, beginning with the layers that failed downloads left behind.
func (e *eviction) run(limit int64) error {
	if e.total <= limit {
		return nil
	}
	for _, img := range e.unused {
		if err := e.trashUnreferenced(); err != nil || e.total <= limit {
			return err
		}
		if err := os.Remove(e.cache.path(dirImages, img.name)); err != nil {
			return err
		}
		e.addReferences(img.layers, -1)
		e.evicted++
	}
	return e.trashUnreferenced()
}

func (e *eviction) trashUnreferenced() error {
	for layer, size := range e.sizes {
		if e.references[layer] > 0 {
			continue
		}
		dir := e.cache.path(dirTemp, rand.Text())
		if err := os.Rename(e.cache.path(dirLayers, layer), dir); err != nil {
			return err
		}
		delete(e.sizes, layer)
		e.trash, e.total = append(e.trash, dir), e.total-size
	}
	return nil
}
