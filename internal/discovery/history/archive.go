package history

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
)

// RetentionYears is how long archived history is retained.
const RetentionYears = 5

const (
	ArchivePrefix = "history/"
	archiveFormat = "fairlead-history-1"
	maxPartBytes  = 256 << 20 // uncompressed
)

// Archive stores history in the bucket as immutable files, called parts. Each part belongs to one
// service and is retained until the date in its name.
type Archive struct{ bucket bucket.Bucket }

// NewArchive returns the archive in b.
func NewArchive(b bucket.Bucket) Archive { return Archive{b} }

// ArchivedDocument is a copy of a store document in the archive.
type ArchivedDocument struct {
	Kind        string          `json:"kind"`
	Name        string          `json:"name"`
	Incarnation string          `json:"incarnation"` // unique ID of the store that it came from
	At          time.Time       `json:"at"`
	Body        json.RawMessage `json:"body"`
}

// archiveHeader is the first line of a history file in the bucket.
type archiveHeader struct {
	Format  string    `json:"format"`
	Service string    `json:"service"`
	Lines   int       `json:"lines"`
	From    time.Time `json:"from"`
	To      time.Time `json:"to"`
	Until   time.Time `json:"until"` // end of retention
}

// Write durably stores the named service's documents as one archive file, sorted by time. Writing the
// same documents again yields the same file. Retention is counted from now.
func (a Archive) Write(ctx context.Context, name string, docs []ArchivedDocument, now time.Time) error {
	docs = slices.Clone(docs)
	slices.SortStableFunc(docs, func(x, y ArchivedDocument) int { return cmp.Or(x.At.Compare(y.At), cmp.Compare(x.Name, y.Name)) })
	h := archiveHeader{
		Format: archiveFormat, Service: name, Lines: len(docs), From: docs[0].At, To: docs[len(docs)-1].At, Until: now.AddDate(RetentionYears, 0, 0),
	}
	var lines bytes.Buffer
	enc := json.NewEncoder(&lines)
	for _, d := range docs {
		if err := enc.Encode(d); err != nil {
			return fmt.Errorf("cannot encode history: %w", err)
		}
	}
	body, err := encodePart(h, lines.Bytes())
	if err != nil {
		return err
	}
	sum := sha256.Sum256(lines.Bytes())
	part := fmt.Sprintf("%s%s/%012d-%012d-%s", ArchivePrefix, name, h.From.Unix(), h.To.Unix(), hex.EncodeToString(sum[:8]))
	_, err = a.bucket.Put(ctx, bucket.WithRetention(part, h.Until), bytes.NewReader(body), true)
	if err != nil && !errors.Is(err, bucket.ErrExists) {
		return fmt.Errorf("cannot archive history: %w", err)
	}
	return nil
}

// encodePart returns an archive file: h as a JSON line, then lines, compressed and checksummed.
func encodePart(h archiveHeader, lines []byte) ([]byte, error) {
	head, err := json.Marshal(h)
	if err != nil {
		return nil, fmt.Errorf("cannot encode history: %w", err)
	}
	z, err := zstd.NewWriter(nil, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return nil, fmt.Errorf("cannot compress history: %w", err)
	}
	return z.EncodeAll(lines, append(head, '\n')), z.Close()
}

// Read calls visit with the documents in each of a service's archive files, newest file first, until
// visit returns false. Unreadable files are skipped and reported in the error.
func (a Archive) Read(ctx context.Context, name string, visit func([]ArchivedDocument) (more bool)) error {
	list, err := a.bucket.List(ctx, ArchivePrefix+name+"/")
	if err != nil {
		return fmt.Errorf("cannot list archived history: %w", err)
	}
	slices.SortFunc(list, func(x, y bucket.Info) int { return cmp.Compare(partEndTime(y.Name), partEndTime(x.Name)) })
	var all []error
	for _, info := range list {
		docs, err := a.readPart(ctx, info.Name)
		if err != nil {
			all = append(all, fmt.Errorf("cannot read archived history %s: %w", info.Name, err))
			continue
		}
		if !visit(docs) {
			break
		}
	}
	return errors.Join(all...)
}

// Transitions adds a service's archived health changes to all, and returns them sorted by time. It
// keeps reading older archive files as long as more returns true for the records so far.
func (a Archive) Transitions(ctx context.Context, name string, all []Record, more func([]Record) bool) ([]Record, error) {
	seen := make(map[string]bool, len(all)) // by record name
	for _, r := range all {
		seen[r.Key().Name] = true
	}
	var err error
	if more(all) {
		err = a.Read(ctx, name, func(docs []ArchivedDocument) bool {
			for _, d := range docs {
				var r Record
				if d.Kind == KindTransition && json.Unmarshal(d.Body, &r) == nil && !seen[d.Name] {
					seen[d.Name], all = true, append(all, r)
				}
			}
			return more(all)
		})
	}
	slices.SortStableFunc(all, func(x, y Record) int { return cmp.Or(x.At.Compare(y.At), cmp.Compare(x.Tick, y.Tick)) })
	return all, err
}

// partEndTime returns the tail of an archive file's name, starting at its newest document's time.
func partEndTime(name string) string {
	_, span, _ := strings.Cut(strings.TrimPrefix(name, ArchivePrefix), "/")
	_, to, _ := strings.Cut(span, "-")
	return to
}

func (a Archive) readPart(ctx context.Context, name string) (docs []ArchivedDocument, err error) {
	r, _, err := a.bucket.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	all, err := io.ReadAll(io.LimitReader(r, maxPartBytes))
	if err != nil {
		return nil, err
	}
	line, rest, _ := bytes.Cut(all, []byte{'\n'})
	var h archiveHeader
	if err := json.Unmarshal(line, &h); err != nil || h.Format != archiveFormat {
		return nil, fmt.Errorf("missing %s header", archiveFormat)
	}
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxPartBytes))
	if err != nil {
		return nil, err
	}
	defer z.Close()
	lines, err := z.DecodeAll(rest, nil)
	if err != nil {
		return nil, err
	}
	for dec := json.NewDecoder(bytes.NewReader(lines)); dec.More(); {
		var d ArchivedDocument
		if err := dec.Decode(&d); err != nil {
			return nil, err
		}
		docs = append(docs, d)
	}
	if len(docs) != h.Lines {
		return nil, fmt.Errorf("found %d records, expected %d", len(docs), h.Lines)
	}
	return docs, nil
}

// Trim deletes the history files whose retention has expired.
func (a Archive) Trim(ctx context.Context, now time.Time) error {
	list, err := a.bucket.List(ctx, ArchivePrefix)
	if err != nil {
		return fmt.Errorf("cannot list archived history: %w", err)
	}
	for _, info := range list {
		if until, retained := bucket.RetainedUntil(info.Name); retained && now.After(until) {
			if err := a.bucket.Delete(ctx, info.Name); err != nil {
				return fmt.Errorf("cannot delete old history: %w", err)
			}
		}
	}
	return nil
}
