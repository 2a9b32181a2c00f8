package restic

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"testing"
	"time"
)

// table returns pages that differ from each other, and have free space as a database's do.
func table(id uint32, size int) (pages []byte) {
	for n := uint32(0); len(pages) < size; n++ {
		row := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, id), n)
		pages = append(append(pages, make([]byte, 128)...), bytes.Repeat(row, 1008)...)
	}
	return pages[:size]
}

// archiveOf returns an archive that has a table of each size.
func archiveOf(t *testing.T, sizes ...int) []byte {
	t.Helper()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for i, size := range sizes {
		name := strings.Repeat("\xff", 200*i) + "table"
		if err := w.WriteHeader(&tar.Header{Name: name, Size: int64(size), ModTime: time.Unix(1, 1), Format: tar.FormatPAX}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(table(uint32(i), size)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return archive.Bytes()
}

func TestCopyArchive_AddsOnlySeparators(t *testing.T) {
	t.Parallel()
	archive := archiveOf(t, 1, separatorSpacing+1, 0, 512, separatorSpacing)
	var stream bytes.Buffer
	if err := copyArchive(&stream, bytes.NewReader(archive)); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(bytes.ReplaceAll(stream.Bytes(), separator(), nil), archive) {
		t.Error("the entries have changed")
	}
	var types []byte
	for entries := tar.NewReader(&stream); ; {
		h, err := entries.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		types = append(types, h.Typeflag)
	}
	if want := "0g000g0"; string(types) != want {
		t.Errorf("the entries have the types %s, want %s", types, want)
	}
}

func TestCopyArchive_RefusesOtherData(t *testing.T) {
	t.Parallel()
	archive := archiveOf(t, 5000)
	extendedHeader := archive[:2*tarBlockBytes]
	for name, data := range map[string][]byte{
		"text":            bytes.Repeat([]byte("text"), 1000),
		"cut in a header": archive[:100],
		"cut in a file":   archive[:4000],
		"endless headers": append(bytes.Repeat(extendedHeader, maxHeaderBytes/len(extendedHeader)), archive...),
	} {
		if err := copyArchive(io.Discard, bytes.NewReader(data)); err == nil {
			t.Errorf("%s: the archive was accepted", name)
		}
	}
}
