package auditlog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	defaultLimit    = 100
	maxLimit        = 1000
	maxPageSegments = 100 // ends a page early if few records match
)

// Query selects records. The zero Query selects the newest 100.
type Query struct {
	Service string
	Actor   string // NAME or ROLE/NAME
	Since   time.Time
	Until   time.Time // exclusive; zero means no limit
	// Search has words that must each be part of a record's actor, action, service, object, result or reason, in any case.
	Search string
	// Visible, if set, reports whether the reader may see the records of a service under an owner. The empty
	// name stands for the cluster as a whole.
	Visible   func(service, owner string) bool
	Limit     int
	PageToken string
}

// Page is part of the result of a Query.
type Page struct {
	Records []audit.Record // newest first
	// NextToken is set if there may be older records, even if Records is short.
	NextToken string
	// Problems explains why records may be missing.
	Problems alert.List
}

// List returns the newest records that match q. It reads only the segments that may hold them. If the
// bucket fails, it returns the other records and a problem.
func (l *Log) List(ctx context.Context, q Query) (Page, error) {
	if q.Limit < 0 {
		return Page{}, errcode.New(errcode.Invalid, "", "the limit cannot be negative")
	}
	if _, err := ulid.ParseStrict(q.PageToken); q.PageToken != "" && err != nil {
		return Page{}, errcode.New(errcode.Invalid, "pass the previous page's next_page_token", "invalid page token %q", q.PageToken)
	}
	q.Limit = min(cmp.Or(q.Limit, defaultLimit), maxLimit)
	// Records move from memory to the store to segments. Reading in that order misses none.
	s := search{Query: q, first: firstID(q.Since), last: cmp.Or(q.PageToken, "~"), words: strings.Fields(strings.ToLower(q.Search))}
	if !q.Until.IsZero() {
		s.last = min(s.last, firstID(q.Until))
	}
	s.add(l.cfg.Recorder.Unstored())
	if err := scanStore(ctx, l.cfg.Store, s.first, s.addDocuments); err != nil {
		return Page{}, err
	}
	h, err := readHead(ctx, l.cfg.Store)
	if err != nil {
		return Page{}, err
	}
	if err := l.searchSegments(ctx, h, &s); err != nil {
		s.Problems.Add("BucketUnavailable", "Sealed records cannot be read: {error}", err)
	}
	if len(s.Records) > q.Limit {
		s.Records, s.NextToken = s.Records[:q.Limit], s.Records[q.Limit].ID
	}
	return s.Page, ctx.Err()
}

// search collects the newest matching records with IDs from first to last. It keeps one more than the
// limit, which starts the next page.
type search struct {
	Query
	Page
	first, last string
	words       []string // of Search, in lower case
	segments    int      // read so far
}

func (s *search) matches(r audit.Record) bool {
	_, name, _ := strings.Cut(r.Actor, "/")
	return s.first <= r.ID && r.ID <= s.last &&
		(s.Service == "" || s.Service == r.Service) &&
		(s.Actor == "" || s.Actor == r.Actor || s.Actor == name) &&
		s.hasAllWords(r) &&
		(s.Visible == nil || s.Visible(r.Service, r.Owner))
}

func (s *search) hasAllWords(r audit.Record) bool {
	if len(s.words) == 0 {
		return true
	}
	text := strings.ToLower(strings.Join([]string{r.Actor, r.Action, r.Service, r.Object, r.Result, r.Reason}, " "))
	return !slices.ContainsFunc(s.words, func(word string) bool { return !strings.Contains(text, word) })
}

func (s *search) addDocuments(docs []store.Document) {
	var found []audit.Record
	for _, d := range docs {
		if r := (audit.Record{}); json.Unmarshal(d.Body, &r) == nil {
			found = append(found, r)
		}
	}
	s.add(found)
}

func (s *search) add(found []audit.Record) {
	all := append(slices.DeleteFunc(found, func(r audit.Record) bool { return !s.matches(r) }), s.Records...)
	slices.SortFunc(all, func(a, b audit.Record) int { return cmp.Compare(b.ID, a.ID) })
	s.Records = nil
	for _, r := range all {
		if n := len(s.Records); n > 0 && s.Records[n-1].ID == r.ID {
			s.Records[n-1] = s.Records[n-1].Merge(r)
		} else if n <= s.Limit {
			s.Records = append(s.Records, r)
		}
	}
}

// endsAt reports whether the page is complete without n and the segments before it.
func (s *search) endsAt(n segmentName) bool {
	if n.number == 0 || n.newest < s.first || len(s.Records) > s.Limit && n.newest < s.Records[s.Limit].ID {
		return true
	}
	if s.segments < maxPageSegments || n.newest >= s.last {
		return false
	}
	s.NextToken = n.newest
	s.Records = slices.DeleteFunc(s.Records, func(r audit.Record) bool { return r.ID <= n.newest })
	return true
}

// searchSegments follows the chain back from h. It lists a directory only to pass segments without
// reading them: those of earlier pages, and damaged ones.
func (l *Log) searchSegments(ctx context.Context, h head, s *search) error {
	names := nameFinder{log: l}
	for n := parseName(h.Segment); !s.endsAt(n); {
		if n.oldest <= s.last {
			found, err := l.read(ctx, h, n)
			if err == nil {
				s.add(found.records)
				s.segments++
				n = parseName(found.Previous)
				continue
			}
			problem, damaged := describeDamage(n, err)
			if !damaged {
				return err
			}
			if problem.Reason != reasonExpired {
				s.Problems = append(s.Problems, problem)
			}
		}
		previous, err := names.before(ctx, n.number)
		if err != nil {
			return err
		}
		if previous.number != 0 && previous.number+1 < n.number {
			s.Problems = append(s.Problems, missingRange(previous.number+1, n.number-1))
		}
		n = previous
	}
	return nil
}

// read returns a segment from the bucket, or from h if it is not written yet.
func (l *Log) read(ctx context.Context, h head, n segmentName) (segment, error) {
	if n.name == h.Segment && h.Unwritten != nil {
		return decodeSegment(n, h.Unwritten)
	}
	found, err := readSegment(ctx, l.bucket, n)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		err = errcode.New(errcode.Unavailable, "check the bucket", "the bucket did not respond for %s", bucketTimeout)
	}
	return found, err
}

// nameFinder finds segments by number, and caches the last directory that it listed.
type nameFinder struct {
	log       *Log
	directory string
	names     []segmentName
}

// before returns the segment with the highest number below the given one, or the zero name.
func (f *nameFinder) before(ctx context.Context, number uint64) (_ segmentName, err error) {
	for ; number > 1; number = (number - 1) / segmentsPerDirectory * segmentsPerDirectory {
		if dir := directory(number - 1); dir != f.directory {
			if f.names, err = listNames(ctx, f.log.bucket, dir, ""); err != nil {
				return segmentName{}, err
			}
			f.directory = dir
		}
		for _, n := range slices.Backward(f.names) {
			if n.number != 0 && n.number < number {
				return n, nil
			}
		}
	}
	return segmentName{}, nil
}
