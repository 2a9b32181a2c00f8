package image

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// MaxLayers is the limit of overlayfs.
const MaxLayers = 500

// OpenFunc returns the content of a blob or file, which the caller must verify.
type OpenFunc func(name string) (io.ReadCloser, error)

// ReadUploaded returns the verified manifest and configuration of an image whose blobs open finds by digest.
func ReadUploaded(digest string, open OpenFunc) (manifest v1.Manifest, config v1.ConfigFile, _ error) {
	if err := readJSON(open, digest, digest, &manifest); err != nil {
		return manifest, config, err
	}
	if digest = manifest.Config.Digest.String(); manifest.Config.Digest.Hex == "" {
		return manifest, config, invalidUpload("the image's manifest has no configuration")
	}
	if err := readJSON(open, digest, digest, &config); err != nil {
		return manifest, config, err
	}
	return manifest, config, CheckLayerCount(len(manifest.Layers), &config)
}

// CheckLayerCount returns an error unless an image with n layers can be mounted, and config describes as many.
func CheckLayerCount(n int, config *v1.ConfigFile) error {
	switch {
	case n == 0 || n > MaxLayers:
		return errcode.New(errcode.Invalid, "", "the image has %d layers, but must have 1 to %d", n, MaxLayers)
	case n != len(config.RootFS.DiffIDs):
		return Corrupt(errcode.Invalid, "the image has %d layers, but %d diff IDs", n, len(config.RootFS.DiffIDs))
	}
	return nil
}

// CheckPlatform returns an error unless the image can run on this machine.
func CheckPlatform(config *v1.ConfigFile) error {
	if !runsHere(config.Platform()) {
		return wrongPlatform(config.Platform().String())
	}
	return nil
}

func invalidUpload(format string, args ...any) error {
	return errcode.New(errcode.Invalid, "build or save the image again", format, args...).WithReason(ReasonCorrupt)
}

// readJSON decodes a manifest or configuration. It verifies the content unless digest is empty.
func readJSON(open OpenFunc, name, digest string, v any) error {
	r, err := open(name)
	if err != nil {
		return err
	}
	defer r.Close()
	raw, err := io.ReadAll(io.LimitReader(r, maxConfigBytes+1))
	switch actual, _, _ := v1.SHA256(bytes.NewReader(raw)); {
	case err != nil:
		return err
	case len(raw) > maxConfigBytes:
		return invalidUpload("%s is too large for an image's manifest or configuration", name)
	case digest != "" && actual.String() != digest:
		return invalidUpload("%s does not match its digest", name)
	case json.Unmarshal(raw, v) != nil: // the error would quote the content, which may be another user's
		return invalidUpload("%s is not an image's manifest or configuration", name)
	}
	return nil
}

// maxZstdWindow limits a decoder's memory, in bytes. It is also the default limit of the zstd command.
const maxZstdWindow = 128 << 20

// Decompress passes the decompressed content of blob to use. It ignores the layer's media type, which
// the digest does not cover: one digest must always give the same files.
func Decompress(blob io.Reader, use func(io.Reader) error) error {
	in := bufio.NewReaderSize(blob, 64<<10)
	switch magic, _ := in.Peek(4); { // the next read repeats an error
	case bytes.HasPrefix(magic, []byte("\x1f\x8b")):
		r, err := gzip.NewReader(in)
		if err != nil {
			return err
		}
		return use(r)
	case bytes.Equal(magic, []byte("\x28\xb5\x2f\xfd")):
		r, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow))
		if err != nil {
			return err
		}
		defer r.Close()
		return use(r)
	}
	return use(in)
}
