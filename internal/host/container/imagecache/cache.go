// Package imagecache downloads container images and stores their layers unpacked, ready for overlayfs.
// Images share layers. A file or directory gets its final name only after its content is on disk, so
// whatever has a final name after a crash is complete:
//
//	images/NAME         an image's configuration and layer names; modified at each use
//	layers/NAME/fs      a layer's files
//	layers/NAME/info    its size and diff ID
//	tmp/                layers that are being unpacked or deleted
//
// A name is a digest and, for what was uploaded or pulled with a secret, a suffix; see entryName.
package imagecache

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/singleflight"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// DefaultMaxBytes is the default size limit of a cache.
const DefaultMaxBytes = 10 << 30

const (
	dirImages = "images"
	dirLayers = "layers"
	dirTemp   = "tmp"
	layerFS   = "fs"
	layerMeta = "info"
)

// Config configures a [Cache].
type Config struct {
	// Dir is created at the first download.
	Dir string
	// MaxBytes is the size above which unused images are deleted. Zero means [DefaultMaxBytes]. An
	// image that is larger than both is refused.
	MaxBytes int64
	// MinFreeBytes is the free disk space below which unused images are deleted. A pull fails
	// rather than leave less than half of it.
	MinFreeBytes int64
	Registry     image.Client
	IDs          userns.Mapping
	// FetchArtifact downloads a blob of an uploaded image from the control plane.
	FetchArtifact func(ctx context.Context, digest string, to io.Writer) error
	// InUse returns the digests of the images that must not be deleted.
	InUse   func() map[string]bool
	Log     *slog.Logger
	Metrics promauto.Factory // optional
}

// Cache is a host's image store. It is safe for concurrent use.
type Cache struct {
	cfg        Config
	ctx        context.Context // ends downloads
	metrics    metrics
	imagePulls singleflight.Group
	layerPulls singleflight.Group
	installing sync.Mutex // held while a layer gets its final name
	syncFS     func(dir string) error
	leftovers  []os.DirEntry // in dirTemp, when the cache was opened

	// mu makes eviction atomic with respect to lookups and to the start of a download.
	mu      sync.Mutex
	pulling map[*record]bool // images whose layers are being downloaded
}

// Image is a complete image on disk.
type Image struct {
	Config v1.Config
	// Layers lists the directories to merge, topmost first.
	Layers []string
	// ImplicitDirs lists, for each of Layers, the directories for which its archive has contents but
	// no entry. Each list is sorted.
	ImplicitDirs [][]string
}

// record is the stored form of an image.
type record struct {
	Config v1.Config `json:"config"`
	Layers []string  `json:"layers"` // names, lowest first
}

// Open returns the cache in cfg.Dir. Downloads stop when ctx is done.
func Open(ctx context.Context, cfg Config) *Cache {
	cfg.MaxBytes = cmp.Or(cfg.MaxBytes, DefaultMaxBytes)
	c := &Cache{cfg: cfg, ctx: ctx, metrics: newMetrics(cfg.Metrics), syncFS: syncFS, pulling: map[*record]bool{}}
	c.leftovers, _ = os.ReadDir(c.path(dirTemp)) // absent until the first download
	if e := (eviction{cache: c}); e.load(nil) == nil {
		c.metrics.bytes.Set(float64(e.total))
	}
	return c
}

// CleanUp deletes the interrupted downloads and evictions that [Open] found. That can take long, and
// the cache may be used meanwhile.
func (c *Cache) CleanUp() {
	for _, entry := range c.leftovers {
		if c.ctx.Err() == nil {
			c.discard(c.path(dirTemp, entry.Name()))
		}
	}
}

// CredentialsFunc returns the credentials for a download.
type CredentialsFunc func(context.Context) (image.Credentials, error)

// Get returns the image that ref pins, downloading it if necessary. The download continues after ctx is
// done, so that a later call does not start over. The error is [errcode.Invalid] if the image or the
// credentials are unusable, and [errcode.Exhausted] if the disk is full.
func (c *Cache) Get(ctx context.Context, ref workload.Container, credentials CredentialsFunc) (Image, error) {
	if workload.CheckDigest(ref.Digest) != nil {
		return Image{}, errcode.New(errcode.Invalid, "", "image %s has no valid digest", ref.Image)
	}
	if img, err := c.lookup(entryName(ref.Digest, ref)); err == nil {
		return img, nil
	}
	done := c.imagePulls.DoChan(pullKey(ref), func() (any, error) {
		return nil, c.pull(ref, credentials)
	})
	select {
	case <-ctx.Done():
		return Image{}, errcode.New(errcode.Timeout, "", "image %s is still being pulled", ref.Image)
	case res := <-done:
		if res.Err != nil {
			return Image{}, fmt.Errorf("cannot pull image %s: %w", ref.Image, res.Err)
		}
		return c.lookup(entryName(ref.Digest, ref))
	}
}

// entryName returns the name under which ref's image, or one of its layers, is cached. Digests are not
// secret, so what was pulled with a secret serves only the workloads that may use that secret. A secret's name can be reused, so the
// repository counts too: a deploy proves that its secret has access to that. Uploads are kept apart from both.
func entryName(digest string, ref workload.Container) string {
	if ref.IsUploaded() {
		return digest + ".uploaded"
	}
	if ref.PullSecret == "" {
		return digest
	}
	repository, _, _ := strings.Cut(ref.Image, "@")
	if colon := strings.LastIndexByte(repository, ':'); colon > strings.LastIndexByte(repository, '/') {
		repository = repository[:colon]
	}
	return fmt.Sprintf("%s.%.16x", digest, sha256.Sum256([]byte(repository+" "+ref.PullSecret)))
}

func pullKey(ref workload.Container) string { return ref.PinnedImage() + " " + ref.PullSecret }

// lookup returns a cached image and marks it as used. It fails if any part is missing.
func (c *Cache) lookup(name string) (Image, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	rec, err := readJSON[record](c.path(dirImages, name))
	if err != nil {
		return Image{}, err
	}
	img := Image{Config: rec.Config}
	for _, layer := range slices.Backward(rec.Layers) {
		info, err := c.layerInfo(layer)
		if err != nil {
			return Image{}, err
		}
		// overlayfs rejects a repeated layer, and only its topmost occurrence has an effect.
		if dir := c.path(dirLayers, layer, layerFS); !slices.Contains(img.Layers, dir) {
			img.Layers = append(img.Layers, dir)
			img.ImplicitDirs = append(img.ImplicitDirs, info.ImplicitDirs)
		}
		if info.Opaque {
			break
		}
	}
	return img, os.Chtimes(c.path(dirImages, name), time.Time{}, time.Now())
}

// layerInfo returns a cached layer's description. It fails if the layer or its directory is missing.
func (c *Cache) layerInfo(name string) (layerInfo, error) {
	if _, err := os.Lstat(c.path(dirLayers, name, layerFS)); err != nil {
		return layerInfo{}, err
	}
	info, err := readJSON[layerInfo](c.path(dirLayers, name, layerMeta))
	if err == nil && info.DiffID == "" {
		err = fmt.Errorf("layer %s has not been verified", name)
	}
	return info, err
}

func (c *Cache) path(elem ...string) string { return filepath.Join(c.cfg.Dir, filepath.Join(elem...)) }

// discard deletes temporary files. If it fails, [Cache.CleanUp] tries again after a restart.
func (c *Cache) discard(dir string) {
	if err := userns.RemoveAll(dir); err != nil {
		c.cfg.Log.Warn("cannot delete temporary image files", "error", err)
	}
}

func readJSON[T any](path string) (v T, err error) {
	err = fsutil.ReadJSON(path, &v)
	return v, err
}

type metrics struct {
	pulls     *prometheus.HistogramVec
	bytes     prometheus.Gauge
	evictions prometheus.Counter
}

func newMetrics(f promauto.Factory) metrics {
	return metrics{
		pulls: f.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "fairlead_host_image_pull_seconds",
			Help:    "Time to download and unpack an image, by result: ok or an error code.",
			Buckets: prometheus.ExponentialBuckets(0.25, 4, 7),
		}, []string{"result"}),
		bytes: f.NewGauge(prometheus.GaugeOpts{
			Name: "fairlead_host_image_cache_bytes", Help: "Disk space used by unpacked image layers.",
		}),
		evictions: f.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_host_image_evictions_total", Help: "Unused images that were deleted to free disk space.",
		}),
	}
}
