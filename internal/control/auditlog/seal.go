package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	sealDelay  = 5 * time.Minute // how long a record waits for a segment to fill
	retryDelay = 10 * time.Second
	alertDelay = time.Minute
)

// Sealer moves records from the store to the bucket while this replica is the leader.
//
// One fenced commit replaces the records by a new head that contains the segment. The segment is then
// written to the bucket, and a second commit removes it from the head. Any leader that finds an
// unwritten segment writes the same bytes under the same name, so the chain cannot fork.
type Sealer struct {
	cfg      Config
	bucket   bucket.Bucket
	backlog  *backlog
	requests chan chan error
	sealed   atomic.Uint64 // segments written

	mu      sync.Mutex
	leading bool
	since   time.Time // when the current attempts began; zero if there are none
	lastErr error
}

// Index implements [leader.Indexer].
func (s *Sealer) Index(*leader.Term) table.Index { return s.backlog }

// Lead implements [leader.Component].
func (s *Sealer) Lead(t *leader.Term) { leader.Func(s.run).Lead(t) }

func (s *Sealer) run(ctx context.Context, term *leader.Term) {
	s.setStatus(true, time.Time{}, nil)
	defer s.setStatus(false, time.Time{}, nil)
	defer s.backlog.Load(table.Empty())
	s.persevere(ctx, func() error { return s.resume(ctx, term) })
	var due <-chan time.Time
	for ctx.Err() == nil {
		count, oldest := s.backlog.size()
		if count > 0 && due == nil {
			due = time.After(min(sealDelay, sealDelay-time.Since(oldest)))
		}
		var reply chan error
		if count < maxSegmentRecords {
			select {
			case <-s.backlog.changed:
				continue
			case <-ctx.Done():
				return
			case reply = <-s.requests:
			case <-due:
			}
		}
		s.persevere(ctx, func() error { return s.seal(ctx, term) })
		if due = nil; reply != nil {
			reply <- ctx.Err()
		}
	}
}

// persevere repeats step until it succeeds or ctx is done.
func (s *Sealer) persevere(ctx context.Context, step func() error) {
	var failures logthrottle.Throttle
	start := time.Now()
	s.setStatus(true, start, nil)
	for err := step(); err != nil && ctx.Err() == nil; err = step() {
		s.setStatus(true, start, err)
		if failures.RecordFailure(time.Now()) {
			s.cfg.Logger.Warn("cannot seal audit records; they stay in the store", "error", err)
		}
		retry.Sleep(ctx, retryDelay)
	}
	s.setStatus(true, time.Time{}, nil)
}

func (s *Sealer) setStatus(leading bool, since time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leading, s.since, s.lastErr = leading, since, err
}

func (s *Sealer) status() (leading bool, since time.Time, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leading, s.since, s.lastErr
}

// Flush seals one segment now, if this replica is the leader and sealing is not failing.
func (s *Sealer) Flush(ctx context.Context) error {
	if leading, _, err := s.status(); !leading || err != nil {
		return err
	}
	reply := make(chan error, 1)
	select {
	case s.requests <- reply:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-reply:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// resume finishes the previous leader's work. If the store was restored from a backup, it also moves
// the head over the segments that continue the chain, so that new segments do not fork it.
func (s *Sealer) resume(ctx context.Context, term *leader.Term) error {
	h, err := s.writeUnwritten(ctx, term)
	if err != nil {
		return err
	}
	names, err := listNames(ctx, s.bucket, Prefix, h.Segment)
	if err != nil {
		return err
	}
	start := parseName(h.Segment)
	end := start
	for _, n := range names {
		isFirst := end.number == 0 // earlier segments may have expired
		if n.number == 0 || !isFirst && n.number != end.number+1 {
			continue
		}
		switch next, err := readSegment(ctx, s.bucket, n); {
		case errors.Is(err, errEdited): // Verify reports it
		case err != nil:
			return err
		case isFirst || next.Previous == end.name:
			end = n
		}
	}
	if end == start {
		return nil
	}
	resumed := resumption{Time: time.Now().UTC(), From: start.number, To: end.number}
	request, _ := json.Marshal(resumed) // cannot fail
	ctx, finish := s.cfg.Recorder.Begin(ctx, audit.Record{Actor: "control/leader", Action: "ResumeAuditLog", Request: request}, false)
	audit.Skip(ctx)
	err = commitHead(ctx, term, h.version, head{Segment: end.name, Resumed: append(h.Resumed, resumed)}, nil)
	if finish(err); err == nil {
		s.cfg.Logger.Warn("the bucket has newer audit segments than the store, as it does after a restore; "+
			"continuing after them", "from", start.number, "to", end.number)
	}
	return err
}

// seal moves the oldest records into one segment.
func (s *Sealer) seal(ctx context.Context, term *leader.Term) error {
	h, err := s.writeUnwritten(ctx, term)
	if err != nil {
		return err
	}
	docs, _, err := s.cfg.Store.List(ctx, store.Query{Kind: audit.Kind.Name, Limit: maxSegmentRecords})
	if err != nil || len(docs) == 0 {
		return err
	}
	size := 0
	for i, d := range docs {
		if size += len(d.Body); size > maxSegmentBytes && i > 0 {
			docs = docs[:i]
			break
		}
	}
	next, err := encodeSegment(h, docs, time.Now(), s.cfg.Retention)
	if err != nil {
		return fmt.Errorf("cannot encode an audit segment: %w", err)
	}
	if err := commitHead(ctx, term, h.version, next, docs); err != nil {
		return err
	}
	_, err = s.writeUnwritten(ctx, term)
	return err
}

// writeUnwritten returns the head once its segment is in the bucket.
func (s *Sealer) writeUnwritten(ctx context.Context, term *leader.Term) (head, error) {
	h, err := readHead(ctx, s.cfg.Store)
	if err != nil || h.Unwritten == nil {
		return h, err
	}
	put, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	_, err = s.bucket.Put(put, h.Segment, bytes.NewReader(h.Unwritten), true)
	if errors.Is(err, bucket.ErrExists) { // keep the only good copy if the bucket has another
		_, err = readSegment(ctx, s.bucket, parseName(h.Segment))
	}
	if err != nil {
		return h, fmt.Errorf("cannot write %s: %w", h.Segment, err)
	}
	if err := commitHead(ctx, term, h.version, head{Segment: h.Segment}, nil); err != nil {
		return h, err
	}
	s.sealed.Add(1)
	return readHead(ctx, s.cfg.Store)
}

// commitHead replaces the head and deletes docs, and waits until the backlog reflects that.
func commitHead(ctx context.Context, term *leader.Term, version uint64, next head, docs []store.Document) error {
	var tx records.Tx
	tx.Essential = true // sealing frees space
	records.Put(&tx, headKind, headName, version, next)
	for _, d := range docs {
		tx.DeleteDocument(d)
	}
	sequence, err := term.Apply(ctx, tx.Transaction)
	if err != nil {
		return err
	}
	return term.WaitIndexed(ctx, sequence)
}

// Alerts reports whether sealing is failing, and whether this replica has lost records.
func (s *Sealer) Alerts() (out condition.Alerts) {
	if _, since, err := s.status(); !since.IsZero() && time.Since(since) >= alertDelay {
		count, _ := s.backlog.size()
		out.Raise(condition.AuditSealingFailed, "Audit records cannot be moved to the bucket, "+
			"and {records} are waiting in the store: {error}. Operations are unaffected. Check the bucket.",
			count, cmp.Or(err, errors.New("no response")))
		out[0].Since = since
	}
	if n := s.cfg.Recorder.Dropped(); n > 0 {
		out.Raise(condition.AuditRecordsDropped, "This replica dropped {records} audit records of calls that changed nothing, "+
			"because the store was unavailable or full. Restart the replica to clear this alert.", n)
	}
	return out
}

// Collector returns the audit log's metrics.
func (s *Sealer) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_audit_"}
	segments := c.Desc("segments_total", "Audit segments that this replica wrote to the bucket.")
	waiting := c.Desc("backlog_records", "Audit records in the store that wait to be sealed. Zero on a standby.")
	stalled := c.Desc("sealing_stalled_seconds", "How long the leader has been trying to write an audit segment.")
	dropped := c.Desc("dropped_records_total", "Audit records that were lost because the store failed for too long.")
	c.Scrape = func(out telemetry.Samples) {
		count, _ := s.backlog.size()
		_, since, _ := s.status()
		now := time.Now()
		out.Counter(segments, s.sealed.Load())
		out.Gauge(waiting, float64(count))
		out.Gauge(stalled, now.Sub(cmp.Or(since, now)).Seconds())
		out.Counter(dropped, uint64(s.cfg.Recorder.Dropped()))
	}
	return c
}

// backlog is an index of the names of unsealed records.
type backlog struct {
	changed chan struct{} // signaled when the first record arrives, and when a segment is full

	mu    sync.Mutex
	names map[string]struct{}
}

func (b *backlog) Load(tables *table.Snapshot) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.names = map[string]struct{}{}
	for _, d := range tables.Documents() {
		if d.Kind == audit.Kind.Name {
			b.names[d.Name] = struct{}{}
		}
	}
	notify.Signal(b.changed)
}

func (b *backlog) Apply(_ *table.Snapshot, c store.Commit) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, change := range c.Changes {
		switch {
		case change.Kind != audit.Kind.Name:
		case change.Deleted:
			delete(b.names, change.Name)
		default:
			if b.names[change.Name] = struct{}{}; len(b.names) == 1 || len(b.names) == maxSegmentRecords {
				notify.Signal(b.changed)
			}
		}
	}
}

func (*backlog) Updated() {}

// size returns the number of records and, unless they fill a segment, the time of the oldest.
func (b *backlog) size() (count int, oldest time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.names) >= maxSegmentRecords {
		return len(b.names), oldest
	}
	var first string
	for name := range b.names {
		first = min(cmp.Or(first, name), name)
	}
	return len(b.names), idOf(first).Timestamp()
}

// idOf returns the ID in the name of a record's document, or the zero ID if there is none.
func idOf(name string) ulid.ULID {
	id, err := ulid.ParseStrict(name[:min(len(name), ulid.EncodedSize)])
	if err != nil {
		return ulid.ULID{}
	}
	return id
}
