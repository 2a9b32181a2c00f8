package logs

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"
)

type segmentKind int

const (
	growing segmentKind = iota // the file that the source writes
	rotated                    // complete, but as the source wrote it
	sealed                     // redacted and compressed
)

// segment describes one file of a log.
type segment struct {
	kind   segmentKind
	number int // from 1
	bytes  int64
	// first and last bound the times of the lines. Until the segment is sealed, first is unknown and last is an estimate.
	first, last time.Time
	hasNotes    bool
	// unwritten is the content of a sealed segment whose file could not be written yet.
	unwritten string
}

const (
	// sealedName has a sealed segment's description, so that the store needs no index.
	sealedName = "%s.%06d.%d.%d.%t.zst"
	// windowBytes bounds the memory of each log that a query is in the middle of.
	windowBytes = 256 << 10
	// blockBytes is the least that a file takes of a typical disk.
	blockBytes = 4 << 10
)

func (s segment) fileName(instance string) string {
	return fmt.Sprintf(sealedName, instance, s.number, s.first.UnixNano(), s.last.UnixNano(), s.hasNotes)
}

func parseFileName(name string) (instance string, s segment, ok bool) {
	var first, last int64
	_, err := fmt.Sscanf(strings.ReplaceAll(name, ".", " "), "%s %d %d %d %t zst", &instance, &s.number, &first, &last, &s.hasNotes)
	s.kind, s.first, s.last = sealed, time.Unix(0, first), time.Unix(0, last)
	return instance, s, err == nil && name == s.fileName(instance)
}

func (s segment) diskBytes() int64 { return (s.bytes + blockBytes - 1) / blockBytes * blockBytes }

// endsBefore reports whether it is certain that the segment has no line from t on.
func (s segment) endsBefore(t time.Time) bool { return s.kind == sealed && s.last.Before(t) }

var encoder = sync.OnceValue(func() *zstd.Encoder {
	e, _ := zstd.NewWriter(nil, // the options are valid
		zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(windowBytes), zstd.WithEncoderConcurrency(1), zstd.WithZeroFrames(true))
	return e
})

var decoders = sync.Pool{New: func() any {
	d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false), zstd.WithDecoderMaxWindow(windowBytes)) // likewise
	return d
}}

// compress returns the sealed form of an unsealed segment that has the given lines. redact may be nil.
func compress(unsealed segment, lines []byte, redact func(string) string) (s segment, content []byte) {
	s = segment{kind: sealed, number: unsealed.number}
	for raw := range bytes.Lines(lines) {
		l := parseLine(raw)
		s.hasNotes = s.hasNotes || l.isNote()
		if s.first.IsZero() {
			s.first = l.time
		}
		if l.time.After(s.last) {
			s.last = l.time
		}
	}
	if s.first.IsZero() {
		s.first, s.last = unsealed.last, unsealed.last
	}
	if redact != nil {
		lines = appendRedacted(make([]byte, 0, len(lines)+1), lines, redact)
	}
	content = encoder().EncodeAll(lines, nil)
	s.bytes = int64(len(content))
	return s, content
}
