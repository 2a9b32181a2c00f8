package imagecache

import (
	"context"
	"io"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// fetchUploadedManifest is [Cache.fetchManifest] for an image that the control plane stores.
func (c *Cache) fetchUploadedManifest(ctx context.Context, ref workload.Container) (*record, []remoteLayer, error) {
	open := func(digest string) (io.ReadCloser, error) {
		r, w := io.Pipe()
		go func() { // ends at the latest when the reader is closed or ctx is done
			err := c.cfg.FetchArtifact(ctx, digest, w)
			if err != nil {
				err = errcode.New(errcode.Unavailable, "", "cannot fetch artifact %s: %s", digest, err.Error())
			}
			w.CloseWithError(err)
		}()
		return r, nil
	}
	manifest, config, err := image.ReadUploaded(ref.Digest, open)
	if err == nil {
		err = image.CheckPlatform(&config)
	}
	if err != nil {
		return nil, nil, err
	}
	rec := &record{Config: config.Config}
	var layers []remoteLayer
	for i, desc := range manifest.Layers {
		digest := desc.Digest.String()
		if err := workload.CheckDigest(digest); err != nil {
			return nil, nil, err
		}
		layers = append(layers, remoteLayer{
			layerSpec{desc.Digest, desc.Size, config.RootFS.DiffIDs[i]}, func() (io.ReadCloser, error) { return open(digest) },
		})
		rec.Layers = append(rec.Layers, entryName(digest, ref))
	}
	return rec, layers, nil
}
