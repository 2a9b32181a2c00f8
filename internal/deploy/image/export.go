package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Blob is a manifest, configuration or compressed layer of an image to upload.
type Blob struct {
	Digest string `json:"digest"`
	Size   int64  `json:"size"`
	// Path is the file with the content. It is empty if the control plane has the blob.
	Path string `json:"-"`
}

// Exporter turns an image on the user's machine into blobs to upload. The result depends only on the image's
// files and settings, and not on the tool or format that delivered them.
type Exporter struct {
	// Dir is an empty directory for the blobs and for temporary files. The caller deletes it.
	Dir string
	// CacheDir remembers the blob that each layer became, so that a layer that the control plane has is not
	// read again. It is optional.
	CacheDir string
	// Stored reports whether the control plane has a blob. It is called concurrently.
	Stored func(Blob) bool
	// Architectures lists those of the hosts, as in GOARCH. It is empty if they are unknown.
	Architectures []string

	stored sync.Map // the results of storedLayer that were true, by v1.Hash
}

// localImage is an image in an archive or directory.
type localImage struct {
	open   OpenFunc
	config v1.ConfigFile
	layers []string  // file names, lowest first
	blobs  []v1.Hash // the digests of those files, if known
}

// export returns the blobs of img. The last one is the manifest.
func (e *Exporter) export(ctx context.Context, img localImage) ([]Blob, error) {
	if err := cmp.Or(CheckLayerCount(len(img.layers), &img.config), e.checkPlatform(&img.config)); err != nil {
		return nil, err
	}
	diffIDs, blobs := img.config.RootFS.DiffIDs, make([]Blob, len(img.layers))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(4)
	for i, diffID := range diffIDs {
		if slices.Index(diffIDs, diffID) != i {
			continue
		}
		group.Go(func() (err error) {
			var ok bool
			if blobs[i], ok = e.storedLayer(diffID); !ok {
				blobs[i], err = e.compress(ctx, img.open, img.layers[i], diffID)
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	manifest := v1.Manifest{SchemaVersion: 2, MediaType: types.OCIManifestSchema1}
	for i, diffID := range diffIDs {
		blobs[i] = blobs[slices.Index(diffIDs, diffID)]
		manifest.Layers = append(manifest.Layers, blobs[i].descriptor(types.OCILayerZStd))
		if img.blobs != nil {
			e.remember("alias", img.blobs[i], diffID)
		}
	}
	// The times, history and parent image differ between equal builds, and the history shows build arguments.
	in := img.config
	in.Config.Image, in.Config.Hostname = "", ""
	config, err := e.writeJSON(v1.ConfigFile{
		Architecture: in.Architecture, OS: in.OS, Variant: in.Variant, Config: in.Config, RootFS: in.RootFS,
	})
	if err != nil {
		return nil, err
	}
	manifest.Config = config.descriptor(types.OCIConfigJSON)
	root, err := e.writeJSON(manifest)
	return append(blobs, config, root), err
}

func (b Blob) descriptor(mediaType types.MediaType) v1.Descriptor {
	algorithm, hex, _ := strings.Cut(b.Digest, ":")
	return v1.Descriptor{MediaType: mediaType, Size: b.Size, Digest: v1.Hash{Algorithm: algorithm, Hex: hex}}
}

func (e *Exporter) runs(p *v1.Platform) bool {
	return p == nil || p.OS == "linux" && (len(e.Architectures) == 0 || slices.Contains(e.Architectures, p.Architecture))
}

func (e *Exporter) checkPlatform(config *v1.ConfigFile) error {
	if e.runs(config.Platform()) {
		return nil
	}
	want := strings.TrimSuffix("linux/"+strings.Join(e.Architectures, " or linux/"), "/")
	return errcode.New(errcode.Invalid, "build it for "+want+", from base images for that platform",
		"the image was built for %s, but the hosts run %s", config.Platform(), want).WithReason(ReasonWrongPlatform)
}

// compress writes the blob for the layer in the named file, and verifies its diff ID.
func (e *Exporter) compress(ctx context.Context, open OpenFunc, name string, diffID v1.Hash) (Blob, error) {
	in, err := open(name)
	if err != nil {
		return Blob{}, err
	}
	defer in.Close()
	sum := sha256.New()
	blob, err := e.write(func(w io.Writer) error {
		out, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(2))
		if err != nil {
			return err
		}
		err = Decompress(contextReader{ctx, in}, func(archive io.Reader) error {
			_, err := io.Copy(io.MultiWriter(out, sum), archive)
			return err
		})
		return cmp.Or(err, out.Close())
	})
	if err != nil {
		return Blob{}, fmt.Errorf("cannot compress layer %s: %w", name, err)
	}
	if actual := fmt.Sprintf("sha256:%x", sum.Sum(nil)); actual != diffID.String() {
		return Blob{}, invalidUpload("layer %s has the diff ID %s, but the image's configuration says %s", name, actual, diffID)
	}
	e.remember("layer", diffID, blob)
	return blob, nil
}

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}

func (e *Exporter) writeJSON(v any) (Blob, error) {
	return e.write(func(w io.Writer) error { return json.NewEncoder(w).Encode(v) })
}

// write stores what produce writes in a new file.
func (e *Exporter) write(produce func(io.Writer) error) (Blob, error) {
	f, err := os.CreateTemp(e.Dir, "")
	if err != nil {
		return Blob{}, err
	}
	sum := sha256.New()
	err = produce(io.MultiWriter(f, sum))
	size, seekErr := f.Seek(0, io.SeekCurrent)
	return Blob{fmt.Sprintf("sha256:%x", sum.Sum(nil)), size, f.Name()}, cmp.Or(err, seekErr, f.Close())
}

// storedLayer returns the blob that a layer became earlier, if the control plane still has it.
func (e *Exporter) storedLayer(diffID v1.Hash) (b Blob, _ bool) {
	if known, ok := e.stored.Load(diffID); ok {
		return known.(Blob), true
	}
	if !e.recall("layer", diffID, &b) || !e.Stored(b) {
		return Blob{}, false
	}
	e.stored.Store(diffID, b)
	return b, true
}

// remember adds an entry to the cache. A "layer" maps a verified diff ID to its Blob. An "alias" maps the digest
// of a layer as a builder compressed it to its diff ID; a wrong one only makes the builder's push useless.
func (e *Exporter) remember(kind string, key v1.Hash, value any) {
	if text, err := json.Marshal(value); err == nil && e.CacheDir != "" && os.MkdirAll(e.CacheDir, 0o700) == nil {
		_ = os.WriteFile(filepath.Join(e.CacheDir, kind+"-"+key.Hex), text, 0o600) // the cache only saves time
	}
}

func (e *Exporter) recall(kind string, key v1.Hash, value any) bool {
	if e.CacheDir == "" {
		return false
	}
	text, err := os.ReadFile(filepath.Join(e.CacheDir, kind+"-"+key.Hex))
	return err == nil && json.Unmarshal(text, value) == nil
}
