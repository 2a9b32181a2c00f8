// Package bucket defines the interface to object storage, which holds uploaded programs, recorded
// health observations and history. Blobs have slash-separated names and are immutable by convention.
// Implementations must pass the buckettest suite.
package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"
)

// Info describes one blob.
type Info struct {
	Name     string
	Size     int64
	Modified time.Time
}

// Bucket stores blobs. All methods are safe for concurrent use. Callers must not store both a and a/b,
// which some S3 servers cannot do.
type Bucket interface {
	// Put stores r under name atomically and durably. If ifAbsent is set or the name has a retention
	// date, Put returns ErrExists instead of replacing a blob.
	Put(ctx context.Context, name string, r io.Reader, ifAbsent bool) (Info, error)
	// Open returns the blob, or an error wrapping ErrNotFound.
	Open(ctx context.Context, name string) (io.ReadCloser, Info, error)
	Stat(ctx context.Context, name string) (Info, error)
	// List returns the blobs whose name starts with prefix and sorts after the given name, ordered by
	// name. Either may be empty.
	List(ctx context.Context, prefix, after string) ([]Info, error)
	// Delete removes the blob, if it exists. It returns an error wrapping ErrRetained if the blob's
	// retention date has not passed.
	Delete(ctx context.Context, name string) error
}

// Versioned is implemented by buckets that can keep several versions of a blob.
type Versioned interface {
	// Shadowed returns the names with the prefix that have a delete marker or more than one version.
	Shadowed(ctx context.Context, prefix string) ([]string, error)
}

// Shadowed calls b's Shadowed method. It returns nothing if b is not [Versioned].
func Shadowed(ctx context.Context, b Bucket, prefix string) ([]string, error) {
	if v, ok := b.(Versioned); ok {
		return v.Shadowed(ctx, prefix)
	}
	return nil, nil
}

const (
	retentionMarker     = ".until-" // separates a blob's name from its retention date
	retentionDateLayout = "2006-01-02"
)

// WithRetention appends a retention date to name. A blob with such a name cannot be replaced, and
// cannot be deleted until the end of that day in UTC.
func WithRetention(name string, until time.Time) string {
	return name + retentionMarker + until.UTC().Format(retentionDateLayout)
}

// RetainedUntil returns when the retention set by [WithRetention] expires, or false if name has none.
func RetainedUntil(name string) (time.Time, bool) {
	i := strings.LastIndex(name, retentionMarker)
	if i < 0 {
		return time.Time{}, false
	}
	day, err := time.Parse(retentionDateLayout, name[i+len(retentionMarker):])
	return day.AddDate(0, 0, 1), err == nil
}

// Maximum lengths of a blob name and of each slash-separated segment in it.
const (
	MaxNameBytes    = 512
	MaxSegmentBytes = 200
)

// CheckName returns an error wrapping ErrBadName unless name is a valid blob name. A name is a UTF-8
// path within the length limits, with no control characters and no empty, "." or ".." segments.
func CheckName(name string) error {
	if name == "" || len(name) > MaxNameBytes || !utf8.ValidString(name) {
		return fmt.Errorf("%w: must be 1 to %d bytes of UTF-8, got %q", ErrBadName, MaxNameBytes, name)
	}
	for _, r := range name {
		if r < ' ' || r == 0x7f {
			return fmt.Errorf("%w: %q contains control characters", ErrBadName, name)
		}
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || part == "." || part == ".." || len(part) > MaxSegmentBytes {
			return fmt.Errorf("%w: each path segment must be 1 to %d bytes and not . or .., got %q", ErrBadName, MaxSegmentBytes, name)
		}
	}
	return nil
}

// Errors returned by a Bucket.
var (
	ErrNotFound = errors.New("not found")
	ErrExists   = errors.New("already exists")
	ErrBadName  = errors.New("invalid blob name") // see CheckName
	ErrFull     = errors.New("disk is full")
	ErrRetained = errors.New("retention period has not expired") // see WithRetention
)

// ContextReader returns a reader that fails once ctx is done, for implementations of Put.
func ContextReader(ctx context.Context, r io.Reader) io.Reader { return contextReader{ctx, r} }

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}
