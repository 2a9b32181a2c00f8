package backupfile

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const (
	entryVolumes = "volumes/"
	entryRecord  = "backup.json"
	// pieceBytes is the size of the pieces of a volume's archive. An entry must begin with its size, and that of the
	// whole is not known.
	pieceBytes = 16 << 20
)

func pieceName(volume string, index int) string {
	return fmt.Sprintf("%s%s/%08d", entryVolumes, volume, index)
}

// discardName is that of an empty entry after the pieces of an incomplete archive.
func discardName(volume string) string { return "discarded/" + volume }

// errDiscarded ends an incomplete archive. The volume's complete one comes later.
var errDiscarded = errors.New("the archive was discarded while the backup was made")

// VolumeWriter writes the second archive of a backup.
type VolumeWriter struct {
	compressed *zstd.Encoder
	archive    *tar.Writer
	time       time.Time

	volume string
	pieces int
	piece  []byte
}

func newVolumeWriter(dst io.Writer, t time.Time) (*VolumeWriter, error) {
	compressed, err := newCompressor(dst)
	return &VolumeWriter{compressed: compressed, archive: tar.NewWriter(compressed), time: t}, err
}

// Begin ends the previous volume, if there is one. Write then adds to the archive of the named volume.
func (w *VolumeWriter) Begin(volume string) error {
	err := w.flush()
	w.volume, w.pieces = volume, 0
	return err
}

func (w *VolumeWriter) Write(p []byte) (int, error) {
	w.piece = append(w.piece, p...)
	if len(w.piece) < pieceBytes {
		return len(p), nil
	}
	return len(p), w.flush()
}

// Discard withdraws the archive of the current volume, which may then begin again.
func (w *VolumeWriter) Discard() error {
	w.piece = w.piece[:0]
	if w.pieces == 0 {
		return nil
	}
	return w.writeEntry(discardName(w.volume), nil)
}

func (w *VolumeWriter) flush() error {
	if len(w.piece) == 0 {
		return nil
	}
	err := w.writeEntry(pieceName(w.volume, w.pieces), w.piece)
	w.piece = w.piece[:0]
	w.pieces++
	return err
}

func (w *VolumeWriter) writeEntry(name string, content []byte) error {
	err := w.archive.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: int64(len(content)), Mode: 0o600, ModTime: w.time})
	if err == nil {
		_, err = w.archive.Write(content)
	}
	return err
}

func (w *VolumeWriter) finish(record *pb.BackupRecord) error {
	text, err := protojson.Marshal(record)
	if err != nil {
		return err
	}
	return cmp.Or(w.flush(), w.writeEntry(entryRecord, text), w.archive.Close(), w.compressed.Close())
}

// readVolumes reads what follows the first archive, and reports whether it has left the rest unread.
func readVolumes(content io.Reader, v Visitor) (skipped bool, _ error) {
	pieces := &pieceReader{archive: tar.NewReader(content)}
	if err := pieces.next(); err != nil || pieces.entry == "" { // earlier releases wrote only one archive
		return false, err
	}
	sizes := map[string]int64{}
	for strings.HasPrefix(pieces.entry, entryVolumes) {
		if v.Volume == nil {
			return true, nil
		}
		volume, _, _ := strings.Cut(strings.TrimPrefix(pieces.entry, entryVolumes), "/")
		if _, repeated := sizes[volume]; repeated || pieces.entry != pieceName(volume, 0) {
			return false, fmt.Errorf("unexpected entry %.100q", pieces.entry)
		}
		pieces.volume, pieces.index, pieces.size = volume, 0, 0
		if err := v.Volume(volume, pieces); err != nil && !pieces.discarded() {
			return false, cmp.Or(pieces.err, stop(err))
		}
		switch _, err := io.Copy(io.Discard, pieces); {
		case pieces.discarded():
			if err := pieces.next(); err != nil {
				return false, err
			}
		case err != nil:
			return false, err
		default:
			sizes[volume] = pieces.size
		}
	}
	if pieces.entry != entryRecord {
		return false, fmt.Errorf("expected %s, found %.100q", entryRecord, pieces.entry)
	}
	return false, readRecord(pieces.archive, sizes, v)
}

func readRecord(entry io.Reader, sizes map[string]int64, v Visitor) error {
	text, err := io.ReadAll(io.LimitReader(entry, maxMetadataBytes))
	record := new(pb.BackupRecord)
	if err := cmp.Or(err, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, record)); err != nil {
		return err
	}
	listed := map[string]int64{}
	for _, c := range record.GetVolumes() {
		listed[c.GetVolume()] = c.GetSizeBytes()
	}
	if !maps.Equal(listed, sizes) {
		return errors.New("its volumes are not those that it lists")
	}
	if v.Record != nil {
		v.Record(record)
	}
	return nil
}

// pieceReader joins the pieces of one volume's archive.
type pieceReader struct {
	archive *tar.Reader
	entry   string // the name of the current one; empty at the end
	volume  string
	index   int
	size    int64
	err     error // of the archive
}

func (r *pieceReader) next() error {
	h, err := r.archive.Next()
	if err == io.EOF {
		r.entry = ""
		return nil
	} else if err != nil {
		return err
	}
	r.entry = h.Name
	return nil
}

func (r *pieceReader) discarded() bool { return r.entry == discardName(r.volume) }

func (r *pieceReader) Read(p []byte) (n int, err error) {
	for n == 0 && len(p) > 0 && r.err == nil {
		if r.discarded() {
			return 0, errDiscarded
		}
		if r.entry != pieceName(r.volume, r.index) {
			return 0, io.EOF
		}
		if n, r.err = r.archive.Read(p); r.err == io.EOF {
			r.index++
			r.err = r.next()
		}
	}
	r.size += int64(n)
	return n, r.err
}
