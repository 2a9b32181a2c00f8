package restic

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
)

const (
	// minChunkBytes is the length of restic's shortest chunk. After that, a run of 64 zeros always ends a chunk.
	minChunkBytes = 512 << 10
	// separatorSpacing is the size from which a file always gets a separator. Among smaller ones it is their mean distance.
	separatorSpacing = 16 << 20

	tarBlockBytes = 512
	// maxHeaderBytes limits the headers of one entry.
	maxHeaderBytes = 4 << 20
)

// separator returns an entry of a tar archive that readers ignore, and at whose end restic ends a chunk wherever that began.
var separator = sync.OnceValue(func() []byte {
	var entry bytes.Buffer
	w := tar.NewWriter(&entry)
	comment := map[string]string{"comment": strings.Repeat(".", minChunkBytes)} // zeros fill most of its last block
	if err := cmp.Or(w.WriteHeader(&tar.Header{Typeflag: tar.TypeXGlobalHeader, PAXRecords: comment}), w.Flush()); err != nil {
		panic(err)
	}
	return entry.Bytes()
})

// ArchiveWriter is a [Writer] for a tar archive. It adds separators between the entries, so the stream is up to about 3% longer.
//
// A database has zeros in each page, so restic cuts it into chunks of a fixed length. Without separators, one file that
// grows would shift the chunks of all later files, and they would be stored again.
type ArchiveWriter struct {
	stream  *Writer
	archive *io.PipeWriter
	copying errgroup.Group
}

// NewArchiveWriter takes over stream.
func NewArchiveWriter(stream *Writer) *ArchiveWriter {
	in, out := io.Pipe()
	w := &ArchiveWriter{stream: stream, archive: out}
	w.copying.Go(func() error {
		err := copyArchive(stream, in)
		in.CloseWithError(err)
		return err
	})
	return w
}

func (w *ArchiveWriter) Write(p []byte) (int, error) { return w.archive.Write(p) }

// Commit is like [Writer.Commit].
func (w *ArchiveWriter) Commit() (Stored, error) {
	w.archive.Close()
	if err := w.copying.Wait(); err != nil {
		w.stream.Abort()
		return Stored{}, err
	}
	return w.stream.Commit()
}

// Abort is like [Writer.Abort].
func (w *ArchiveWriter) Abort() {
	w.stream.Abort()
	w.archive.Close()
	_ = w.copying.Wait() // the caller has the cause
}

func copyArchive(stream io.Writer, archive io.Reader) error {
	out := bufio.NewWriterSize(stream, 256<<10)
	var headers bytes.Buffer
	for {
		headers.Reset()
		h, err := tar.NewReader(io.TeeReader(io.LimitReader(archive, maxHeaderBytes), &headers)).Next()
		if headers.Len() == maxHeaderBytes {
			return errors.New("invalid archive: the headers of an entry are too long")
		} else if errors.Is(err, io.EOF) {
			_, err := io.Copy(out, io.MultiReader(&headers, archive))
			return cmp.Or(err, out.Flush())
		} else if err != nil {
			return fmt.Errorf("invalid archive: %w", err)
		}
		if _, err := out.Write(separatorBefore(h)); err != nil {
			return err
		}
		if _, err := headers.WriteTo(out); err != nil {
			return err
		}
		padding := -h.Size & (tarBlockBytes - 1)
		if _, err := io.CopyN(out, archive, h.Size+padding); errors.Is(err, io.EOF) {
			return fmt.Errorf("invalid archive: it ends within %.200q", h.Name)
		} else if err != nil {
			return err
		}
	}
}

// separatorBefore returns what is to precede an entry. It does not depend on other entries, which may come and go.
func separatorBefore(h *tar.Header) []byte {
	if int64(crc32.ChecksumIEEE([]byte(h.Name))%separatorSpacing) < h.Size {
		return separator()
	}
	return nil
}
