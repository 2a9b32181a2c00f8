package backupfile

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"os"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

func newCompressor(w io.Writer) (*zstd.Encoder, error) {
	return zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes))
}

func newDecompressor(r io.Reader) (*zstd.Decoder, error) {
	return zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(4*windowBytes))
}

// NewSessionKey returns a key for a backup that only this process will read.
func NewSessionKey() (*age.X25519Identity, error) {
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	return age.GenerateX25519Identity()
}

// Unwrap verifies a backup that a [Writer] is writing, and copies its plain tar archive to the writer that create
// returns. That form is for a repository, which can deduplicate only what is neither compressed nor encrypted.
func Unwrap(backup io.Reader, key age.Identity, create func(Manifest) (io.Writer, error)) (Summary, error) {
	decrypted, err := age.Decrypt(backup, key)
	if err != nil {
		return Summary{}, err
	}
	content, err := newDecompressor(decrypted)
	if err != nil {
		return Summary{}, err
	}
	defer content.Close()
	plain := bufio.NewReaderSize(content, 64<<10)
	head, _ := plain.Peek(plain.Size()) // the manifest is much shorter
	first := tar.NewReader(bytes.NewReader(head))
	var m Manifest
	if _, err := first.Next(); err != nil {
		return Summary{}, Corrupt(err)
	}
	if err := json.NewDecoder(first).Decode(&m); err != nil {
		return Summary{}, Corrupt(err)
	}
	w, err := create(m)
	if err != nil {
		return Summary{}, err
	}
	out := &errorKeeper{Writer: w}
	s, err := readPlain(io.TeeReader(plain, out), Visitor{})
	return s, cmp.Or(out.err, err)
}

// errorKeeper remembers why a copy failed, which its reader would take for damage.
type errorKeeper struct {
	io.Writer
	err error
}

func (k *errorKeeper) Write(p []byte) (int, error) {
	n, err := k.Writer.Write(p)
	k.err = cmp.Or(k.err, err)
	return n, err
}

// Wrap is the reverse of [Unwrap]. It fills the empty file scratch, which is useless without the result.
func Wrap(scratch *os.File, plain io.Reader) (*File, error) {
	key, err := NewSessionKey()
	if err != nil {
		return nil, err
	}
	encrypted, err := age.Encrypt(scratch, key.Recipient())
	if err != nil {
		return nil, err
	}
	compressed, err := newCompressor(encrypted)
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(compressed, plain)
	if err := cmp.Or(err, compressed.Close(), encrypted.Close()); err != nil {
		return nil, err
	}
	size, err := scratch.Seek(0, io.SeekCurrent)
	if err != nil {
		return nil, err
	}
	return Open(scratch, size, key)
}
