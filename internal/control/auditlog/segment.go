package auditlog

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	// Prefix starts the name of every segment.
	Prefix = "audit/"
	// segmentsPerDirectory lets a reader list the newest segments without listing all of them.
	segmentsPerDirectory = 1000
	maxSegmentRecords    = 1000
	maxSegmentBytes      = 2 << 20  // before compression; the head must fit in a store document
	maxDecodedBytes      = 16 << 20 // protects readers from a forged segment
)

// errEdited means that a segment's content does not match its name.
var errEdited = errors.New("the content does not match the hash")

// segmentName is a parsed name: audit/DIRECTORY/NUMBER-OLDEST-NEWEST-HASH.jsonl.gz.until-DATE.
type segmentName struct {
	name   string
	number uint64 // from 1
	// oldest is the lowest record ID in this segment. newest is the highest in this segment or any
	// earlier one, so a reader that goes back in time knows where to stop.
	oldest, newest string
	hash           string
}

var namePattern = regexp.MustCompile(`^(audit/\d{9}/)(\d{12})-(\w{26})-(\w{26})-([0-9a-f]{64})\.jsonl\.gz\.until-[\d-]{10}$`)

// parseName returns a segmentName with number zero if name is not a segment's.
func parseName(name string) segmentName {
	if m := namePattern.FindStringSubmatch(name); m != nil {
		if number, _ := strconv.ParseUint(m[2], 10, 64); m[1] == directory(number) {
			return segmentName{name, number, m[3], m[4], m[5]}
		}
	}
	return segmentName{name: name}
}

func directory(number uint64) string {
	return fmt.Sprintf("%s%09d/", Prefix, number/segmentsPerDirectory)
}

func (n segmentName) expired() bool {
	until, ok := bucket.RetainedUntil(n.name)
	return ok && time.Now().After(until)
}

// firstID returns a string that sorts just before the IDs of records made at or after t.
func firstID(t time.Time) string {
	var id ulid.ULID
	if t.Unix() <= 0 {
		return ""
	}
	_ = id.SetTime(min(ulid.Timestamp(t), ulid.MaxTime())) // fails only above MaxTime
	return id.String()[:10]
}

// header is the first line of a segment. Each further line is a record.
type header struct {
	Previous string       `json:"previous"` // the previous segment's name
	Sealed   time.Time    `json:"sealed"`
	Resumed  []resumption `json:"resumed,omitempty"`
}

type segment struct {
	header
	records []audit.Record
}

// encodeSegment returns the head that follows h once docs, which are ordered by name, are sealed.
func encodeSegment(h head, docs []store.Document, now time.Time, retention time.Duration) (head, error) {
	var lines bytes.Buffer
	err := json.NewEncoder(&lines).Encode(header{Previous: h.Segment, Sealed: now.UTC(), Resumed: h.Resumed})
	previous := parseName(h.Segment)
	oldest, newest := "", previous.newest
	for _, d := range docs {
		err = errors.Join(err, json.Compact(&lines, d.Body))
		lines.WriteByte('\n')
		id := idOf(d.Name).String()
		oldest, newest = min(cmp.Or(oldest, id), id), max(newest, id)
	}
	var content bytes.Buffer
	w, _ := gzip.NewWriterLevel(&content, gzip.BestSpeed) // the level is valid
	_, writeErr := lines.WriteTo(w)
	err = errors.Join(err, writeErr, w.Close())
	number := previous.number + 1
	name := fmt.Sprintf("%s%012d-%s-%s-%s.jsonl.gz", directory(number), number, oldest, newest, hashOf(content.Bytes()))
	return head{Segment: bucket.WithRetention(name, now.Add(retention)), Unwritten: content.Bytes()}, err
}

func hashOf(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// decodeSegment returns errEdited unless content is the named segment.
func decodeSegment(n segmentName, content []byte) (s segment, err error) {
	r, err := gzip.NewReader(bytes.NewReader(content))
	if err != nil || hashOf(content) != n.hash {
		return s, errEdited
	}
	lines := json.NewDecoder(io.LimitReader(r, maxDecodedBytes))
	if lines.Decode(&s.header) != nil || parseName(s.Previous).number != n.number-1 {
		return s, errEdited
	}
	for lines.More() {
		var line json.RawMessage
		if lines.Decode(&line) != nil {
			return s, errEdited
		}
		// A document that was corrupt in the store is sealed as it is, and not listed.
		if record := (audit.Record{}); json.Unmarshal(line, &record) == nil {
			s.records = append(s.records, record)
		}
	}
	return s, nil
}

func readSegment(ctx context.Context, b bucket.Bucket, n segmentName) (segment, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	r, _, err := b.Open(ctx, n.name)
	if err != nil {
		return segment{}, err
	}
	defer r.Close()
	content, err := io.ReadAll(r)
	if err != nil {
		return segment{}, err
	}
	return decodeSegment(n, content)
}

// listNames returns the names in the bucket that have the prefix and sort after the given name.
func listNames(ctx context.Context, b bucket.Bucket, prefix, after string) ([]segmentName, error) {
	limit := bucketTimeout
	if prefix == Prefix {
		limit = 10 * time.Minute // S3 lists 1,000 names per request, and limits each request itself
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	blobs, err := b.List(ctx, prefix, after)
	names := make([]segmentName, len(blobs))
	for i, blob := range blobs {
		names[i] = parseName(blob.Name)
	}
	return names, err
}

// ReadSealed passes to visit the records in b that were made at or after t. It needs no store, so it does not verify the
// chain. It skips the segments that it cannot read.
func ReadSealed(ctx context.Context, b bucket.Bucket, t time.Time, visit func(audit.Record)) error {
	names, err := listNames(ctx, b, Prefix, "")
	for _, n := range names {
		if n.number == 0 || n.newest < firstID(t) {
			continue
		}
		found, _ := readSegment(ctx, b, n)
		for _, r := range found.records {
			if !r.Time.Before(t) {
				visit(r)
			}
		}
	}
	return err
}
