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

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

const (
	ArchivePrefix = "history/"
	archiveFormat = "fairlead-history-1"
	maxFileBytes  = 256 << 20 // uncompressed
	// listTimeout limits how long a bucket outage delays a query, which then returns the stored records.
	listTimeout = 5 * time.Second
)

// Archive stores old health and policy changes in the bucket as immutable files. Each file belongs to
// one service and is retained until the date in its name.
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

// archiveHeader is the first line of a history file in the bucket. The documents follow as compressed
// lines of JSON.
type archiveHeader struct {
	Format      string    `json:"format"`
	Service     string    `json:"service"`
	Lines       int       `json:"lines"`
	From        time.Time `json:"from"`
	To          time.Time `json:"to"`
	RetainUntil time.Time `json:"until"` // end of retention
}

// Write durably stores a service's documents as one archive file, sorted by time. docs must not be
// empty. The file is retained until retainUntil. Repeating a call creates no duplicate.
func (a Archive) Write(ctx context.Context, service string, docs []ArchivedDocument, retainUntil time.Time) error {
	docs = slices.Clone(docs)
	slices.SortStableFunc(docs, func(x, y ArchivedDocument) int { return cmp.Or(x.At.Compare(y.At), cmp.Compare(x.Name, y.Name)) })
	h := archiveHeader{
		Format: archiveFormat, Service: service, Lines: len(docs), From: docs[0].At, To: docs[len(docs)-1].At, RetainUntil: retainUntil,
	}
	var lines bytes.Buffer
	enc := json.NewEncoder(&lines)
	for _, d := range docs {
		if err := enc.Encode(d); err != nil {
			return fmt.Errorf("cannot encode history: %w", err)
		}
	}
	head, err := json.Marshal(h)
	const window = 256 << 10 // records are a few kilobytes, and the default allocates 16 MiB for every file
	z, zstdErr := zstd.NewWriter(nil, zstd.WithEncoderCRC(true), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window))
	if err = cmp.Or(err, zstdErr); err != nil {
		return fmt.Errorf("cannot encode history: %w", err)
	}
	defer z.Close()
	body := z.EncodeAll(lines.Bytes(), append(head, '\n'))
	sum := sha256.Sum256(lines.Bytes())
	fileName := fmt.Sprintf("%s%s/%012d-%012d-%s", ArchivePrefix, service, h.From.Unix(), h.To.Unix(), hex.EncodeToString(sum[:8]))
	_, err = a.bucket.Put(ctx, bucket.WithRetention(fileName, h.RetainUntil), bytes.NewReader(body), true)
	if err != nil && !errors.Is(err, bucket.ErrExists) {
		return fmt.Errorf("cannot archive history: %w", err)
	}
	return nil
}

// Read calls visit with the documents in each of a service's archive files, newest file first, until
// visit returns false. Unreadable files are skipped and reported in the error.
func (a Archive) Read(ctx context.Context, service string, visit func([]ArchivedDocument) (more bool)) error {
	listCtx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	list, err := a.bucket.List(listCtx, ArchivePrefix+service+"/", "")
	if err != nil {
		return fmt.Errorf("cannot list archived history: %w", err)
	}
	slices.SortFunc(list, func(x, y bucket.Info) int { return cmp.Compare(endTimeSortKey(y.Name), endTimeSortKey(x.Name)) })
	var errs []error
	for _, info := range list {
		docs, err := a.readFile(ctx, info.Name)
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot read archived history %s: %w", info.Name, err))
			if errors.Is(err, errcode.Unavailable) { // every other file would take as long to fail
				break
			}
			continue
		}
		if !visit(docs) {
			break
		}
	}
	return errors.Join(errs...)
}

// AppendTransitions appends a service's archived verdict changes to dst and sorts the result by time.
// It reads the newest files first, and stops when needMore returns false for the records so far.
func (a Archive) AppendTransitions(ctx context.Context, service string, dst []Record, needMore func([]Record) bool) ([]Record, error) {
	seen := make(map[string]bool, len(dst)) // by record name
	for _, r := range dst {
		seen[r.Key().Name] = true
	}
	var err error
	if needMore(dst) {
		err = a.Read(ctx, service, func(docs []ArchivedDocument) bool {
			for _, d := range docs {
				var r Record
				if d.Kind == KindTransition.Name && json.Unmarshal(d.Body, &r) == nil && !seen[d.Name] {
					seen[d.Name], dst = true, append(dst, r)
				}
			}
			return needMore(dst)
		})
	}
	slices.SortStableFunc(dst, func(x, y Record) int { return cmp.Or(x.At.Compare(y.At), cmp.Compare(x.Tick, y.Tick)) })
	return dst, err
}

// endTimeSortKey returns a string that orders archive files by the time of their newest document.
func endTimeSortKey(fileName string) string {
	_, span, _ := strings.Cut(strings.TrimPrefix(fileName, ArchivePrefix), "/")
	_, to, _ := strings.Cut(span, "-")
	return to
}

func (a Archive) readFile(ctx context.Context, name string) (docs []ArchivedDocument, err error) {
	r, _, err := a.bucket.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	all, err := io.ReadAll(io.LimitReader(r, maxFileBytes))
	if err != nil {
		return nil, err
	}
	line, rest, _ := bytes.Cut(all, []byte{'\n'})
	var h archiveHeader
	if err := json.Unmarshal(line, &h); err != nil || h.Format != archiveFormat {
		return nil, fmt.Errorf("missing %s header", archiveFormat)
	}
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFileBytes))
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
	list, err := a.bucket.List(ctx, ArchivePrefix, "")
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
