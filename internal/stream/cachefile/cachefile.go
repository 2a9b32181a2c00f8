// Package cachefile reads and writes the checksummed files that the data plane starts from when
// the control plane is unavailable.
package cachefile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// Format describes a kind of file: the line "MAGIC VERSION sha256:HEX LENGTH", then the body.
type Format struct {
	Magic       string
	Description string // names the content in error messages
	Version     int    // Load treats other versions as unreadable
	// Marshal and Unmarshal encode the body. The default is JSON.
	Marshal   func(any) ([]byte, error)
	Unmarshal func(body []byte, dst any) error
}

var errNewerFormat = errors.New("the file was written by a newer version of Fairlead")

// Encode returns the file content for x.
func (f Format) Encode(x any) ([]byte, error) {
	marshal := json.Marshal
	if f.Marshal != nil {
		marshal = f.Marshal
	}
	body, err := marshal(x)
	if err != nil {
		return nil, fmt.Errorf("cannot encode %s: %w", f.Description, err)
	}
	return f.AddHeader(body), nil
}

// AddHeader prepends the header line, which holds the version and checksum, to body.
func (f Format) AddHeader(body []byte) []byte { return append([]byte(f.header(body)+"\n"), body...) }

func (f Format) header(body []byte) string {
	return fmt.Sprintf("%s %d sha256:%x %d", f.Magic, f.Version, sha256.Sum256(body), len(body))
}

// Decode verifies and decodes the output of Encode. For a newer format version, the error wraps
// errNewerFormat.
func (f Format) Decode(b []byte, dst any) error {
	head, body, ok := bytes.Cut(b, []byte("\n"))
	if !ok {
		return fmt.Errorf("cannot read %s: missing file header", f.Description)
	}
	// A newer format may have different fields after its version.
	rest, hasMagic := strings.CutPrefix(string(head), f.Magic+" ")
	number, _, _ := strings.Cut(rest, " ")
	version, err := strconv.Atoi(number)
	if !hasMagic || err != nil {
		return fmt.Errorf("cannot read %s: unrecognized file header", f.Description)
	}
	if version > f.Version {
		return fmt.Errorf("cannot read %s in format %d: %w", f.Description, version, errNewerFormat)
	}
	if version != f.Version {
		return fmt.Errorf("cannot read %s: format %d is no longer supported", f.Description, version)
	}
	if string(head) != f.header(body) {
		return fmt.Errorf("cannot read %s: checksum or length mismatch", f.Description)
	}
	unmarshal := json.Unmarshal
	if f.Unmarshal != nil {
		unmarshal = f.Unmarshal
	}
	if err := unmarshal(body, dst); err != nil {
		return fmt.Errorf("cannot read %s: %w", f.Description, err)
	}
	return nil
}

// LoadResult is the result of Format.Load.
type LoadResult struct {
	Found    bool // the file exists and was decoded
	ModTime  time.Time
	Warnings []string
}

// Load decodes the file at path into dst. It renames a corrupt file and returns a warning.
func (f Format) Load(path string, dst any) LoadResult {
	info, statErr := os.Stat(path)
	b, err := os.ReadFile(path)
	err = cmp.Or(err, statErr)
	if errors.Is(err, fs.ErrNotExist) {
		return LoadResult{}
	}
	if err != nil {
		return LoadResult{Warnings: []string{"cannot read " + f.Description + " on disk: " + err.Error()}}
	}
	if err := f.Decode(b, dst); err != nil {
		return LoadResult{Warnings: []string{MoveCorrupt(path, err)}}
	}
	modTime := info.ModTime()
	if now := time.Now(); modTime.After(now) { // the clock was ahead; the content must still grow old
		modTime = now
	}
	return LoadResult{Found: true, ModTime: modTime}
}

// MaxCorruptFiles is how many corrupt versions of a cache file MoveCorrupt keeps for inspection. At
// the limit, it overwrites the newest.
const MaxCorruptFiles = 9

// MoveCorrupt renames an unreadable file and returns a warning for the operator.
func MoveCorrupt(path string, cause error) string {
	kind := "unreadable"
	if errors.Is(cause, errNewerFormat) {
		kind = "newer"
	}
	var to string
	for i := 1; i <= MaxCorruptFiles; i++ {
		to = fmt.Sprintf("%s.%s-%d", path, kind, i)
		if _, err := os.Lstat(to); errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	if err := os.Rename(path, to); err != nil {
		return fmt.Sprintf("%v; cannot rename the file: %v", cause, err)
	}
	return fmt.Sprintf("%v; the file was moved to %s", cause, filepath.Base(to))
}

// Save encodes x and atomically replaces the file at path.
func (f Format) Save(path string, x any) error {
	content, err := f.Encode(x)
	if err != nil {
		return err
	}
	return fsutil.RewriteFile(path, content)
}

// Where a client got its current routes or views: nowhere yet, its cache file, or a server.
const (
	SourceNone   = ""
	SourceDisk   = "disk"
	SourceStream = "stream"
)

// FlushDelay is how long a client waits before writing a received update to disk. The delay batches
// writes, and lets the client acknowledge the update first.
const FlushDelay = 5 * time.Millisecond

// FlushLoop calls flush after each signal on dirty, and a final time when ctx ends. If flush returns
// false, it is retried every second.
func FlushLoop(ctx context.Context, dirty <-chan struct{}, flush func() bool) {
	var retry <-chan time.Time
	for {
		select {
		case <-dirty:
			time.Sleep(FlushDelay)
		case <-retry:
		case <-ctx.Done():
			flush()
			return
		}
		if retry = nil; !flush() {
			retry = time.After(time.Second)
		}
	}
}
