package image

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const archiveHint = "specify the output of `docker save` or `podman save` for one image, or an OCI layout"

// Archive returns the blobs of the image in a Docker or OCI archive, which may be compressed, or in an OCI layout.
// The last blob is the manifest.
func (e *Exporter) Archive(ctx context.Context, name string) ([]Blob, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, archiveHint, "cannot read the image: %w", err)
	}
	defer f.Close()
	var open OpenFunc
	if info, err := f.Stat(); err == nil && info.IsDir() {
		open = func(file string) (io.ReadCloser, error) { return os.DirFS(name).Open(file) }
	} else if open, err = indexArchive(f); err != nil {
		plain, err := e.decompressArchive(ctx, f)
		if err == nil {
			defer plain.Close()
			open, err = indexArchive(plain)
		}
		if err != nil {
			return nil, errcode.New(errcode.Invalid, archiveHint, "cannot read the image archive %s: %w", name, err)
		}
	}
	img, err := e.findImage(open)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errcode.New(errcode.Invalid, archiveHint, "%s does not contain an image: %w", name, err)
	} else if err != nil {
		return nil, fmt.Errorf("cannot read the image in %s: %w", name, err)
	}
	return e.export(ctx, img)
}

func (e *Exporter) decompressArchive(ctx context.Context, f *os.File) (*os.File, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	plain, err := e.write(func(w io.Writer) error {
		return Decompress(contextReader{ctx, f}, func(r io.Reader) error {
			_, err := io.Copy(w, r)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return os.Open(plain.Path)
}

// indexArchive gives access to the files in a tar file, without reading their content.
func indexArchive(f *os.File) (OpenFunc, error) {
	type extent struct{ offset, size int64 }
	files, links := map[string]extent{}, map[string]string{}
	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return nil, err
		}
		offset, err := f.Seek(0, io.SeekCurrent)
		if err != nil {
			return nil, err
		}
		switch name := path.Clean(h.Name); h.Typeflag {
		case tar.TypeReg:
			files[name] = extent{offset, h.Size}
		case tar.TypeSymlink: // Docker links a repeated layer to its other copy
			links[name] = path.Join(path.Dir(name), h.Linkname)
		}
	}
	return func(name string) (io.ReadCloser, error) {
		file, ok := files[path.Clean(name)]
		if !ok {
			if file, ok = files[links[path.Clean(name)]]; !ok {
				return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
			}
		}
		return io.NopCloser(io.NewSectionReader(f, file.offset, file.size)), nil
	}, nil
}

// findImage returns the image for the hosts. Docker's list names one platform of each image, usually that of the
// machine that saved it. With the containerd store, the OCI index beside it has the others.
func (e *Exporter) findImage(open OpenFunc) (localImage, error) {
	var saved []struct {
		Config string
		Layers []string
	}
	switch err := readJSON(open, "manifest.json", "", &saved); {
	case errors.Is(err, fs.ErrNotExist):
		return e.findManifest(open, "index.json", "")
	case err != nil:
		return localImage{}, err
	case len(saved) != 1:
		return localImage{}, errcode.New(errcode.Invalid, archiveHint, "it has %d images", len(saved))
	}
	img := localImage{open: open, layers: saved[0].Layers}
	err := readJSON(open, saved[0].Config, "", &img.config)
	if err == nil && e.checkPlatform(&img.config) != nil {
		if other, err := e.findManifest(open, "index.json", ""); err == nil {
			return other, nil
		}
	}
	return img, err
}

func blobFile(digest v1.Hash) string { return path.Join("blobs", digest.Algorithm, digest.Hex) }

// hasBlob is false for a platform that an index lists, but that was not pulled or saved.
func hasBlob(open OpenFunc, digest v1.Hash) bool {
	f, err := open(blobFile(digest))
	if err == nil {
		f.Close()
	}
	return err == nil
}

// findManifest follows the indexes of an OCI layout from the named file to the image for the hosts.
func (e *Exporter) findManifest(open OpenFunc, name, digest string) (localImage, error) {
	for range maxIndexDepth {
		var doc struct {
			Manifests, Layers []v1.Descriptor
			Config            *v1.Descriptor
		}
		if err := readJSON(open, name, digest, &doc); err != nil {
			return localImage{}, err
		}
		if doc.Config != nil {
			img := localImage{open: open}
			for _, layer := range doc.Layers {
				img.layers, img.blobs = append(img.layers, blobFile(layer.Digest)), append(img.blobs, layer.Digest)
			}
			err := readJSON(open, blobFile(doc.Config.Digest), doc.Config.Digest.String(), &img.config)
			return img, err
		}
		usable := doc.Manifests
		if len(usable) > 1 { // the platform of a single image is checked later, with a better message
			usable = slices.DeleteFunc(usable, func(d v1.Descriptor) bool { return !e.runs(d.Platform) || !hasBlob(open, d.Digest) })
		}
		if usable = slices.CompactFunc(usable, func(a, b v1.Descriptor) bool { return a.Digest == b.Digest }); len(usable) != 1 {
			return localImage{}, errcode.New(errcode.Invalid, "save one image, for the hosts' platform",
				"it has %d images that the hosts could run", len(usable)).WithReason(ReasonWrongPlatform)
		}
		name, digest = blobFile(usable[0].Digest), usable[0].Digest.String()
	}
	return localImage{}, invalidUpload("its indexes are nested too deeply")
}
