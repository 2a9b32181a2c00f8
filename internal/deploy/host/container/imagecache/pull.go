package imagecache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

const (
	parallelLayers = 3
	maxLayers      = 500 // the limit of overlayfs
	// stallTimeout limits the wait for more data from the registry.
	stallTimeout = time.Minute
)

var errStalled = errcode.New(errcode.Unavailable, "", "the registry sent no data for %s", stallTimeout)

// pull downloads an image. If the disk is full, it deletes all unused images and tries once more.
func (c *Cache) pull(ref service.Container, credentials CredentialsFunc) error {
	start := time.Now()
	c.cfg.Log.Info("pulling an image", "image", ref.PinnedImage())
	err := c.download(ref, credentials)
	if isDiskFull(err) && c.trimTo(0) > 0 {
		err = c.download(ref, credentials)
	}
	if isDiskFull(err) {
		c.trimTo(0)
		err = c.tooLargeError(err)
	}
	c.metrics.pulls.WithLabelValues(cmp.Or(string(errcode.CodeOf(err)), "ok")).Observe(time.Since(start).Seconds())
	c.Trim()
	return err
}

// ReasonImageTooLarge is the reason of the error for an image that does not fit on the disk.
const ReasonImageTooLarge = "ImageTooLarge"

// tooLargeError describes a pull that filled the disk, after its files have been deleted.
func (c *Cache) tooLargeError(cause error) error {
	space := "the free disk space"
	if free, err := c.freeBytes(); err == nil {
		space = fmt.Sprintf("the %d MiB of free disk space", free>>20)
	}
	err := errcode.New(errcode.Exhausted, "free up disk space for "+c.cfg.Dir,
		"the unpacked image does not fit in %s: %s", space, cause.Error())
	err.Reason = ReasonImageTooLarge
	return err
}

func isDiskFull(err error) bool { return errors.Is(err, errcode.Exhausted) || statedir.IsDiskFull(err) }

func (c *Cache) download(ref service.Container, credentials CredentialsFunc) error {
	ctx, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	abort := func() { cancel(errStalled) }
	timer := time.AfterFunc(stallTimeout, abort)
	rec, layers, err := c.fetchManifest(ctx, ref, credentials)
	timer.Stop()
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	for _, dir := range []string{dirImages, dirLayers, dirTemp} {
		if err := os.MkdirAll(c.path(dir), 0o700); err != nil {
			return err
		}
	}
	defer c.protect(rec)()
	// Share downloads only within one registry and account, so that a failing one affects no other.
	registry, _, _ := strings.Cut(ref.Image, "/")
	source := registry + " " + ref.PullSecret + " "
	var group errgroup.Group
	group.SetLimit(parallelLayers)
	for i, digest := range rec.Layers {
		group.Go(func() error {
			_, err, _ := c.layerPulls.Do(source+digest, func() (any, error) { return nil, c.addLayer(digest, layers[i], abort) })
			if err != nil {
				return fmt.Errorf("layer %.19s: %w", digest, cmp.Or(context.Cause(ctx), err))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return writeJSON(c.path(dirImages, ref.Digest), rec)
}

// fetchManifest returns an image's record, and its layers in the same order.
func (c *Cache) fetchManifest(ctx context.Context, ref service.Container, credentials CredentialsFunc) (*record, []v1.Layer, error) {
	creds, err := credentials(ctx)
	if err != nil {
		return nil, nil, err
	}
	img, err := c.cfg.Registry.Open(ctx, ref.PinnedImage(), creds)
	if err != nil {
		return nil, nil, err
	}
	config, configErr := img.ConfigFile()
	layers, err := img.Layers()
	if err := cmp.Or(configErr, err); err != nil {
		return nil, nil, err
	}
	if len(layers) == 0 || len(layers) > maxLayers {
		return nil, nil, errcode.New(errcode.Invalid, "", "it has %d layers, but must have 1 to %d", len(layers), maxLayers)
	}
	rec := &record{Config: config.Config}
	for _, layer := range layers {
		digest, err := layer.Digest()
		if err != nil {
			return nil, nil, err
		}
		rec.Layers = append(rec.Layers, digest.String())
	}
	return rec, layers, nil
}

// addLayer downloads and unpacks a layer unless it is cached. It calls abort if the download stalls.
func (c *Cache) addLayer(digest string, layer v1.Layer, abort func()) error {
	if _, err := c.layerInfo(digest); err == nil {
		return nil
	}
	tmp, err := os.MkdirTemp(c.path(dirTemp), "")
	if err != nil {
		return err
	}
	defer c.discard(tmp)
	info, err := c.extract(layer, filepath.Join(tmp, layerFS), abort)
	if err != nil {
		return err
	}
	if err := cmp.Or(writeJSON(filepath.Join(tmp, layerMeta), info), c.syncFS(tmp)); err != nil {
		return err
	}
	return c.installLayer(digest, tmp)
}

// installLayer moves a complete layer into place, unless another download has done so.
func (c *Cache) installLayer(digest, tmp string) error {
	c.installing.Lock()
	defer c.installing.Unlock()
	if _, err := c.layerInfo(digest); err == nil {
		return nil
	}
	c.discard(c.path(dirLayers, digest)) // exists only if it is damaged
	return cmp.Or(os.Rename(tmp, c.path(dirLayers, digest)), fsutil.SyncDir(c.path(dirLayers)))
}

func (c *Cache) extract(layer v1.Layer, dir string, abort func()) (layerInfo, error) {
	timer := time.AfterFunc(stallTimeout, abort)
	defer timer.Stop()
	body, err := layer.Uncompressed()
	if err != nil {
		return layerInfo{}, errcode.Wrap(errcode.Unavailable, "", err)
	}
	defer body.Close()
	req := unpackRequest{Dir: dir, IDs: c.cfg.IDs, UserXattr: c.cfg.IDs.UserXattr()}
	return unpack.Call(c.ctx, c.cfg.IDs, req, userns.Stdio{In: layerReader{body, timer}})
}

// layerReader resets a stall timer at each read, and marks read errors as retryable.
type layerReader struct {
	body  io.Reader
	stall *time.Timer
}

func (r layerReader) Read(p []byte) (int, error) {
	r.stall.Reset(stallTimeout)
	n, err := r.body.Read(p)
	if !errors.Is(err, io.EOF) {
		err = errcode.Wrap(errcode.Unavailable, "", err)
	}
	return n, err
}

// syncFS flushes the file system that contains dir, which is much faster than syncing each file.
func syncFS(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}
