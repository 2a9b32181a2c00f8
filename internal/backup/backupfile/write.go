package backupfile

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

// Writer writes a backup. Call its methods in the order of the archive's entries. A backup on which
// Finish was not called is invalid.
type Writer struct {
	encrypted  io.WriteCloser
	compressed *zstd.Encoder
	archive    *tar.Writer
	time       time.Time
	batch      bytes.Buffer
	batches    int
}

// NewWriter starts a backup that only the recipients can read.
func NewWriter(dst io.Writer, m Manifest, recipients ...age.Recipient) (*Writer, error) {
	encrypted, err := age.Encrypt(dst, recipients...)
	if err != nil {
		return nil, err
	}
	compressed, err := newCompressor(encrypted)
	if err != nil {
		return nil, err
	}
	w := &Writer{encrypted: encrypted, compressed: compressed, archive: tar.NewWriter(compressed), time: m.Time}
	return w, w.writeJSON(entryManifest, m)
}

// Document adds a document, which must sort after the previous one.
func (w *Writer) Document(d Document) error {
	encoder := json.NewEncoder(&w.batch)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(d); err != nil || w.batch.Len() < batchBytes {
		return err
	}
	return w.flushDocuments()
}

func (w *Writer) flushDocuments() error {
	if w.batch.Len() == 0 {
		return nil
	}
	w.batches++
	return w.writeEntry(fmt.Sprintf("%s%06d.jsonl", entryDocuments, w.batches), int64(w.batch.Len()), &w.batch)
}

// Keys ends the documents and adds the key material.
func (w *Writer) Keys(k Keys) error {
	if err := w.flushDocuments(); err != nil {
		return err
	}
	return w.writeJSON(entryKeys, k)
}

// Blob adds an artifact or an audit segment under its name in the bucket.
func (w *Writer) Blob(name string, size int64, content io.Reader) error {
	return w.writeEntry(entryBucket+name, size, content)
}

// Finish completes the backup.
func (w *Writer) Finish(t Trailer) error {
	if err := w.writeJSON(entryTrailer, t); err != nil {
		return err
	}
	for _, layer := range []io.Closer{w.archive, w.compressed, w.encrypted} {
		if err := layer.Close(); err != nil {
			return err
		}
	}
	return nil
}

func (w *Writer) writeJSON(name string, value any) error {
	content, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return w.writeEntry(name, int64(len(content)), bytes.NewReader(content))
}

func (w *Writer) writeEntry(name string, size int64, content io.Reader) error {
	err := w.archive.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: w.time})
	if err == nil {
		_, err = io.CopyN(w.archive, content, size)
	}
	return err
}
