package imagecache

import (
	"cmp"
	"encoding/hex"
	"errors"
	"hash"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
)

// layerSpec is what an image's manifest and configuration say about one layer.
type layerSpec struct {
	Digest v1.Hash // of the blob
	Size   int64   // of the blob, in bytes
	DiffID v1.Hash // of the archive, after decompression
}

// read passes the archive in blob to consume, and then compares the blob's size and digest and the
// archive's digest with l. Until read returns nil, nothing that consume made may be trusted.
//
// The error has [image.ReasonCorrupt] for a mismatch or a failed download, whatever else that caused, and
// [image.ReasonTooLarge] if the archive has more than limit bytes.
func (l layerSpec) read(blob io.Reader, limit int64, consume func(archive io.Reader) error) error {
	blobSum, blobErr := v1.Hasher(l.Digest.Algorithm)
	archiveSum, archiveErr := v1.Hasher(l.DiffID.Algorithm)
	if err := cmp.Or(blobErr, archiveErr); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	received := &measuredReader{r: io.LimitReader(blob, l.Size+1), sum: blobSum, limit: l.Size + 1}
	archive := &measuredReader{sum: archiveSum, limit: limit}
	err := image.Decompress(received, func(r io.Reader) error {
		archive.r = r
		if err := consume(archive); err != nil {
			return err
		}
		_, err := io.Copy(io.Discard, archive)
		return err
	})
	if isDiskFull(err) || errcode.HasReason(err, image.ReasonTooLarge) {
		return err
	}
	switch _, readErr := io.Copy(io.Discard, received); {
	case readErr != nil:
		return image.Corrupt(errcode.Unavailable, "the download failed after %d of %d bytes: %w", received.n, l.Size, readErr)
	case received.n != l.Size:
		return image.Corrupt(errcode.Unavailable, "the registry sent %d bytes instead of %d", received.n, l.Size)
	case received.digest() != l.Digest.Hex:
		return image.Corrupt(errcode.Unavailable, "the registry sent content with the digest %s", received.digest())
	case archive.r == nil || archive.err != nil && !errors.Is(archive.err, io.EOF):
		return image.Corrupt(errcode.Invalid, "it cannot be decompressed: %w", err)
	case err != nil:
		return err
	}
	return l.checkDiffID(l.DiffID.Algorithm + ":" + archive.digest())
}

func (l layerSpec) checkDiffID(actual string) error {
	if actual != l.DiffID.String() {
		return image.Corrupt(errcode.Invalid, "its diff ID is %s, but the image's configuration says %s", actual, l.DiffID)
	}
	return nil
}

var errAboveLimit = &errcode.Error{
	Code: errcode.Invalid, Reason: image.ReasonTooLarge, Message: "the image is larger than the host's image cache",
	Hint: "if this size is intended, start the host with a larger --image-cache-size",
}

// measuredReader counts and hashes what it reads, and fails above limit bytes. It repeats its first
// error, which a decompressor may have taken for the end of the stream.
type measuredReader struct {
	r        io.Reader
	sum      hash.Hash
	n, limit int64
	err      error
}

func (m *measuredReader) Read(p []byte) (n int, _ error) {
	if m.err == nil {
		n, m.err = m.r.Read(p)
		m.sum.Write(p[:n])
		if m.n += int64(n); m.n > m.limit {
			m.err = errAboveLimit
		}
	}
	return n, m.err
}

func (m *measuredReader) digest() string { return hex.EncodeToString(m.sum.Sum(nil)) }
