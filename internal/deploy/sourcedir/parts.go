package sourcedir

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// An archive is uploaded as compressed parts and a list of them. Its content decides where each part ends, so
// a change to one file leaves the other parts as they were.

const (
	// partBytes is the typical size of a part before compression. Beyond growthOffset it doubles whenever
	// the offset does, because a revision's record lists every part.
	partBytes    = 512 << 10
	growthOffset = 128 << 20
	maxDoublings = 5

	maxPartBytes    = 5 * partBytes << maxDoublings // after compression
	maxParts        = 4096
	maxArchiveBytes = maxBytes + 1<<30 // with headers and padding
	maxWindowBytes  = 8 << 20
	partsPrefix     = `{"sourceParts":`
)

// Parts lists the pieces of an archive. Its JSON form is the artifact that a revision names as its source.
type Parts struct {
	Digests []string `json:"sourceParts"`
	Size    int64    `json:"size"` // of the archive, in bytes
}

// gear holds a fixed random number for each byte value, for the rolling hash.
func gear() (table [256]uint64) {
	for i := range table {
		sum := sha256.Sum256([]byte{byte(i)})
		table[i] = binary.BigEndian.Uint64(sum[:])
	}
	return table
}

// Splitter divides the archive that is written to it into parts.
type Splitter struct {
	store           func(digest string, content []byte) error
	encoder         *zstd.Encoder
	gear            [256]uint64
	hash            uint64 // of the last 64 bytes
	pending, packed []byte
	parts           Parts
}

// NewSplitter returns a splitter that passes each part to store, which must not retain the content.
func NewSplitter(store func(digest string, content []byte) error) (*Splitter, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithSingleSegment(false))
	return &Splitter{store: store, encoder: encoder, gear: gear()}, err
}

func (s *Splitter) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		n, ends := s.findEnd(rest)
		if s.pending, rest = append(s.pending, rest[:n]...), rest[n:]; ends {
			if err := s.endPart(); err != nil {
				return 0, err
			}
		}
	}
	return len(p), nil
}

// findEnd returns how much of p belongs to the current part, and whether that completes it.
func (s *Splitter) findEnd(p []byte) (int, bool) {
	typical := partBytes << min(bits.Len64(uint64(s.parts.Size/growthOffset)), maxDoublings)
	threshold := ^uint64(0) / uint64(typical)
	hash, earliest, latest := s.hash, typical/4-len(s.pending), 4*typical-len(s.pending)
	for i, b := range p {
		if hash = hash<<1 + s.gear[b]; hash < threshold && i >= earliest || i+1 >= latest {
			s.hash = hash
			return i + 1, true
		}
	}
	s.hash = hash
	return len(p), false
}

func (s *Splitter) endPart() error {
	s.packed = s.encoder.EncodeAll(s.pending, s.packed[:0])
	digest := digestOf(s.packed)
	s.parts.Digests, s.parts.Size = append(s.parts.Digests, digest), s.parts.Size+int64(len(s.pending))
	s.pending = s.pending[:0]
	return s.store(digest, s.packed)
}

// Finish stores the last part and the list of parts. It returns the digest of the list.
func (s *Splitter) Finish() (string, error) {
	if len(s.pending) > 0 {
		if err := s.endPart(); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(s.parts)
	if err != nil {
		return "", err
	}
	return digestOf(list), s.store(digestOf(list), list)
}

func digestOf(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

// ReadParts returns the parts that an artifact lists. If it is not such a list, ReadParts returns none and
// consumes nothing.
func ReadParts(artifact *bufio.Reader) (p Parts, _ error) {
	if start, err := artifact.Peek(len(partsPrefix)); string(start) != partsPrefix {
		if err == io.EOF {
			err = nil
		}
		return p, err
	}
	list, err := io.ReadAll(io.LimitReader(artifact, maxParts*128))
	if err != nil {
		return p, err
	}
	if json.Unmarshal(list, &p) != nil || len(p.Digests) == 0 || len(p.Digests) > maxParts || p.Size < 0 || p.Size > maxArchiveBytes {
		return Parts{}, invalidf(ignoreHint, "the list of the source directory's parts is invalid or too long")
	}
	return p, nil
}

// Read passes an uploaded archive to consume. source is either a list of parts or a whole, uncompressed
// archive. readPart passes a part's content to its second argument, and may repeat that after a failure. Its
// error takes precedence over that of consume.
func Read(source io.Reader, readPart func(digest string, read func(io.Reader) error) error, consume func(archive io.Reader) error) error {
	in := bufio.NewReader(source)
	parts, err := ReadParts(in)
	if err != nil {
		return err
	}
	if len(parts.Digests) == 0 {
		return consume(in)
	}
	joined := &partReader{remaining: parts.Digests, readPart: readPart}
	archive, err := zstd.NewReader(joined, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindowBytes))
	if err != nil {
		return err
	}
	defer archive.Close()
	if err = consume(io.LimitReader(archive, parts.Size)); joined.err != nil {
		return joined.err
	}
	return err
}

// partReader concatenates parts. It reads each one completely first, so that it passes on only verified content.
type partReader struct {
	remaining []string
	readPart  func(string, func(io.Reader) error) error
	current   bytes.Buffer
	err       error
}

func (r *partReader) Read(p []byte) (int, error) {
	for r.err == nil && r.current.Len() == 0 && len(r.remaining) > 0 {
		r.err = r.readPart(r.remaining[0], func(content io.Reader) error {
			r.current.Reset()
			_, err := r.current.ReadFrom(io.LimitReader(content, maxPartBytes))
			return err
		})
		r.remaining = r.remaining[1:]
	}
	if r.err != nil {
		return 0, r.err
	}
	return r.current.Read(p)
}
