package timeline

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// Retention is how far back timelines go.
const Retention = 7 * 24 * time.Hour

// resolution is the length of a file's period.
type resolution int

const (
	fine resolution = iota
	coarse
	resolutions
)

var (
	periods     = [resolutions]time.Duration{fine: time.Minute, coarse: 10 * time.Minute}
	retentions  = [resolutions]time.Duration{fine: 7 * time.Hour, coarse: Retention + time.Hour}
	directories = [resolutions]string{fine: "minutes", coarse: "ten-minutes"}
)

const (
	prefix       = "timeline/"
	maxFileBytes = 64 << 20
)

// fileID identifies a file.
type fileID struct {
	resolution resolution
	// start is a Unix time. A leader's first file starts with its term, so a minute can have several.
	start int64
}

func (id fileID) name() string {
	return fmt.Sprintf("%s%s/%012d", prefix, directories[id.resolution], id.start)
}

func parseName(name string) (id fileID, ok bool) {
	directory, start, _ := strings.Cut(strings.TrimPrefix(name, prefix), "/")
	id.resolution = resolution(slices.Index(directories[:], directory))
	id.start, _ = strconv.ParseInt(start, 10, 64) // the name then differs
	return id, id.resolution >= 0 && id.name() == name
}

// end returns when the file's period ends.
func (id fileID) end() int64 {
	return id.resolution.startOf(id.start) + int64(periods[id.resolution].Seconds())
}

func (id fileID) expired(now time.Time) bool { return id.start < id.resolution.cutoff(now) }

// cutoff returns the start of the oldest period that is retained.
func (r resolution) cutoff(now time.Time) int64 { return now.Add(-retentions[r]).Unix() }

// startOf returns the start of the period that contains a time.
func (r resolution) startOf(unix int64) int64 { return time.Unix(unix, 0).Truncate(periods[r]).Unix() }

func newFile(all Records) *pb.TimelineFile {
	file := &pb.TimelineFile{}
	for _, s := range slices.Sorted(maps.Keys(all)) {
		if record, err := proto.Marshal(all[s]); err == nil { // it fails only for invalid UTF-8
			file.Entries = append(file.Entries, &pb.TimelineEntry{Subject: string(s), Record: record})
		}
	}
	return file
}

// encodeFile returns a file as it is stored: compressed and checksummed with zstd.
func encodeFile(file *pb.TimelineFile) (io.Reader, error) {
	plain, err := proto.Marshal(file)
	if err != nil {
		return nil, err
	}
	z, err := zstd.NewWriter(nil, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return nil, err
	}
	return bytes.NewReader(z.EncodeAll(plain, nil)), nil
}

func decodeFile(stored []byte) (*pb.TimelineFile, error) {
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFileBytes))
	if err != nil {
		return nil, err
	}
	defer z.Close()
	plain, err := z.DecodeAll(stored, nil)
	if err != nil {
		return nil, err
	}
	if len(plain) == 0 {
		return nil, io.ErrUnexpectedEOF
	}
	file := &pb.TimelineFile{}
	return file, proto.Unmarshal(plain, file)
}
