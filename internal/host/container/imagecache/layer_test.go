package imagecache

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
)

var compressions = map[string]func([]byte) []byte{
	"none": func(data []byte) []byte { return data },
	"gzip": func(data []byte) []byte {
		var out bytes.Buffer
		w := gzip.NewWriter(&out)
		_, _ = w.Write(data)
		w.Close()
		return out.Bytes()
	},
	"zstd": func(data []byte) []byte { return zstd.EncodeTo(nil, data) },
}

func hashOf(content []byte) v1.Hash {
	h, _, _ := v1.SHA256(bytes.NewReader(content))
	return h
}

func archiveOf(t *testing.T, content string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	headerErr := w.WriteHeader(&tar.Header{Name: "file", Mode: 0o644, Size: int64(len(content))})
	_, err := io.WriteString(w, content)
	if err := cmp.Or(headerErr, err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func TestLayerRead_AcceptsOnlyTheExactBlob(t *testing.T) {
	archive := archiveOf(t, "content")
	ignore := func(io.Reader) error { return nil } // verification must not depend on the consumer
	for name, compress := range compressions {
		t.Run(name, func(t *testing.T) {
			blob := slices.Concat(compress(archive[:1024]), compress(archive[1024:])) // two frames
			exact := layerSpec{Digest: hashOf(blob), Size: int64(len(blob)), DiffID: hashOf(archive)}
			if err := exact.read(bytes.NewReader(blob), int64(len(archive)), ignore); err != nil {
				t.Fatal(err)
			}
			refuse := func(what string, at int, l layerSpec, parts ...io.Reader) {
				if err := l.read(io.MultiReader(parts...), 1<<20, ignore); !errcode.HasReason(err, image.ReasonCorrupt) {
					t.Errorf("%s at byte %d: error = %v, want %s", what, at, err, image.ReasonCorrupt)
				}
			}
			for i := range blob {
				changed := slices.Clone(blob)
				changed[i]++
				refuse("end", i, exact, bytes.NewReader(blob[:i]))
				refuse("disconnect", i, exact, bytes.NewReader(blob[:i]), iotest.ErrReader(io.ErrUnexpectedEOF))
				refuse("change", i, exact, bytes.NewReader(changed))
			}
			refuse("extra frame", len(blob), exact, bytes.NewReader(blob), bytes.NewReader(compress(archive)))
			refuse("wrong size", 0, layerSpec{exact.Digest, exact.Size + 1, exact.DiffID}, bytes.NewReader(blob))
			refuse("wrong diff ID", 0, layerSpec{exact.Digest, exact.Size, hashOf(nil)}, bytes.NewReader(blob))
			if err := exact.read(bytes.NewReader(blob), int64(len(archive))-1, ignore); !errcode.HasReason(err, image.ReasonTooLarge) {
				t.Errorf("above the limit: error = %v, want %s", err, image.ReasonTooLarge)
			}
		})
	}
}
