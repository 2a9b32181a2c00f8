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
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	parallelLayers = 3
	// stallTimeout limits the wait for more data from the registry.
	stallTimeout = time.Minute
)

var errStalled = errcode.New(errcode.Unavailable, "", "the registry sent no data for %s", stallTimeout)

// pull downloads an image. If the disk is full, it deletes all unused images and tries once more.
func (c *Cache) pull(ref workload.Container, credentials CredentialsFunc) error {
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

// tooLargeError describes a pull that filled the disk, after its files have been deleted.
func (c *Cache) tooLargeError(cause error) error {
	space := "the free disk space"
	if free, err := c.freeBytes(); err == nil {
		space = fmt.Sprintf("the %d MiB of free disk space", free>>20)
	}
	return errcode.New(errcode.Exhausted, "free up disk space for "+c.cfg.Dir,
		"the unpacked image does not fit in %s: %s", space, cause.Error()).WithReason(image.ReasonTooLarge)
}

func isDiskFull(err error) bool { return errors.Is(err, errcode.Exhausted) || statedir.IsDiskFull(err) }

func (c *Cache) download(ref workload.Container, credentials CredentialsFunc) error {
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
	var unpacked atomic.Int64 // bytes in the layers that are complete
	var group errgroup.Group
	group.SetLimit(parallelLayers)
	for i, name := range rec.Layers {
		group.Go(func() error {
			info, err, _ := c.layerPulls.Do(fmt.Sprint(source, layers[i].layerSpec), func() (any, error) {
				return c.addLayer(name, layers[i], max(c.cfg.MaxBytes, DefaultMaxBytes)-unpacked.Load(), abort)
			})
			unpacked.Add(info.(layerInfo).Bytes)
			if err != nil {
				return fmt.Errorf("layer %.19s: %w", name, cmp.Or(context.Cause(ctx), err))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return fsutil.WriteJSON(c.path(dirImages, entryName(ref.Digest, ref)), rec)
}

// remoteLayer is a layer in a registry or in the control plane.
type remoteLayer struct {
	layerSpec
	open func() (io.ReadCloser, error) // returns the blob
}

// fetchManifest returns an image's record, and its layers in the same order.
func (c *Cache) fetchManifest(ctx context.Context, ref workload.Container, credentials CredentialsFunc) (*record, []remoteLayer, error) {
	if ref.IsUploaded() {
		return c.fetchUploadedManifest(ctx, ref)
	}
	creds, err := credentials(ctx)
	if err != nil {
		return nil, nil, err
	}
	img, err := c.cfg.Registry.Open(ctx, ref.PinnedImage(), creds)
	if err != nil {
		return nil, nil, err
	}
	config, configErr := img.ConfigFile()
	manifest, err := img.Manifest()
	if err := cmp.Or(configErr, err); err != nil {
		return nil, nil, err
	}
	if err := image.CheckLayerCount(len(manifest.Layers), config); err != nil {
		return nil, nil, err
	}
	rec := &record{Config: config.Config}
	var layers []remoteLayer
	for i, desc := range manifest.Layers {
		layer, err := img.LayerByDigest(desc.Digest)
		if err != nil {
			return nil, nil, err
		}
		layers = append(layers, remoteLayer{layerSpec{desc.Digest, desc.Size, config.RootFS.DiffIDs[i]}, layer.Compressed})
		rec.Layers = append(rec.Layers, entryName(desc.Digest.String(), ref))
	}
	return rec, layers, nil
}

// addLayer downloads, unpacks and verifies a layer of at most limit bytes, unless it is cached. It calls
// abort if the download stalls.
func (c *Cache) addLayer(name string, layer remoteLayer, limit int64, abort func()) (layerInfo, error) {
	if info, err := c.layerInfo(name); err == nil {
		return info, layer.checkDiffID(info.DiffID)
	}
	tmp, err := os.MkdirTemp(c.path(dirTemp), "")
	if err != nil {
		return layerInfo{}, err
	}
	defer c.discard(tmp)
	info, err := c.extract(layer, filepath.Join(tmp, layerFS), limit, abort)
	if err != nil {
		return layerInfo{}, err
	}
	if err := cmp.Or(fsutil.WriteJSON(filepath.Join(tmp, layerMeta), info), c.syncFS(tmp)); err != nil {
		return layerInfo{}, err
	}
	return info, c.installLayer(name, tmp)
}

// installLayer moves a complete layer into place, unless another download has done so.
func (c *Cache) installLayer(name, tmp string) error {
	c.installing.Lock()
	defer c.installing.Unlock()
	if _, err := c.layerInfo(name); err == nil {
		return nil
	}
	c.discard(c.path(dirLayers, name)) // exists only if it is damaged
	return cmp.Or(os.Rename(tmp, c.path(dirLayers, name)), fsutil.SyncDir(c.path(dirLayers)))
}

func (c *Cache) extract(layer remoteLayer, dir string, limit int64, abort func()) (info layerInfo, _ error) {
	if layer.Size < 0 || layer.Size > limit { // the library takes -1 for any size
		return info, errAboveLimit
	}
	timer := time.AfterFunc(stallTimeout, abort)
	defer timer.Stop()
	blob, err := layer.open()
	if err != nil {
		return info, errcode.Wrap(errcode.Unavailable, "", err)
	}
	defer blob.Close()
	req := unpackRequest{
		Dir: dir, IDs: c.cfg.IDs, UserXattr: c.cfg.IDs.UserXattr(), MaxBytes: limit, MinFreeBytes: c.cfg.MinFreeBytes / 2,
	}
	err = layer.read(stallReader{blob, timer}, limit, func(archive io.Reader) (err error) {
		info, err = unpack.Call(c.ctx, c.cfg.IDs, req, userns.Stdio{In: archive})
		return err
	})
	info.DiffID = layer.DiffID.String()
	return info, err
}

// stallReader resets a timer at each read.
type stallReader struct {
	body  io.Reader
	stall *time.Timer
}

func (r stallReader) Read(p []byte) (int, error) {
	r.stall.Reset(stallTimeout)
	return r.body.Read(p)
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
