package postgres

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/queue"
)

// maxStatementBytes is the total size of documents beyond which an INSERT is split into several.
const maxStatementBytes = 16 << 20

// applyRecord holds the sequence number and hash of a committed write request, to detect retries.
type applyRecord struct {
	sequence uint64
	digest   []byte
}

type applyResponse struct {
	result store.Result
	err    error
}

// changeIndex locates a change within transaction.commits.
type changeIndex struct{ commit, position int }

// transaction holds the uncommitted state of a batch of write requests in one SQL transaction.
type transaction struct {
	batch     []*queue.Request
	head      head
	sequences []uint64                     // unused commit sequences, ascending; empty on a read-only server
	applied   map[string]applyRecord       // requests that are already committed, by ID
	current   map[store.Key]store.Document // Body is set only if this batch wrote it

	responses []applyResponse // one per request in batch
	commits   []store.Commit
	digests   [][]byte                  // request hashes, one per commit
	last      map[store.Key]changeIndex // the batch's last change to each key
}

func newTransaction(batch []*queue.Request) *transaction {
	return &transaction{batch: batch, applied: map[string]applyRecord{}, current: map[store.Key]store.Document{}, last: map[store.Key]changeIndex{}}
}

func (t *transaction) encodedApplyIDs() []string {
	ids := make([]string, len(t.batch))
	for i, r := range t.batch {
		ids[i] = escapeApplyID(r.Apply.ID)
	}
	return ids
}

// keys returns the distinct keys that the batch checks or writes, as parallel slices.
func (t *transaction) keys() (kinds, names []string) {
	seen := map[store.Key]bool{}
	add := func(k store.Key) {
		if !seen[k] {
			seen[k] = true
			kinds, names = append(kinds, k.Kind), append(names, k.Name)
		}
	}
	for _, r := range t.batch {
		for _, c := range r.Apply.Checks {
			add(c.Key)
		}
		for _, w := range r.Apply.Writes {
			add(w.Key)
		}
	}
	return kinds, names
}

func (t *transaction) scanAllocatedSequences(rows pgx.Rows) error {
	var err error
	t.sequences, err = pgx.CollectRows(rows, pgx.RowTo[uint64])
	return err
}

func (t *transaction) scanApplyRecords(rows pgx.Rows) error {
	for rows.Next() {
		var id string
		var d applyRecord
		if err := rows.Scan(&id, &d.sequence, &d.digest); err != nil {
			return err
		}
		t.applied[unescapeApplyID(id)] = d
	}
	return rows.Err()
}

func (t *transaction) scanDocumentVersions(rows pgx.Rows) error {
	for rows.Next() {
		var d store.Document
		if err := rows.Scan(&d.Kind, &d.Name, &d.Version); err != nil {
			return err
		}
		t.current[d.Key] = d
	}
	return rows.Err()
}

// evaluateAll applies each request of the batch in memory and records its response.
func (t *transaction) evaluateAll() {
	t.responses = make([]applyResponse, len(t.batch))
	for i, r := range t.batch {
		result, err := t.evaluate(r)
		t.responses[i] = applyResponse{result: result, err: err}
	}
}

// evaluate applies one request in memory. An error affects only that request.
func (t *transaction) evaluate(r *queue.Request) (store.Result, error) {
	if d, found := t.applied[r.Apply.ID]; found {
		return d.replay(r)
	}
	if err := r.Apply.CheckVersions(func(k store.Key) (store.Document, error) { return t.current[k], nil }); err != nil {
		return store.Result{}, err
	}
	if len(t.sequences) == 0 {
		return store.Result{}, fmt.Errorf("cannot apply %s: %w: %w: the PostgreSQL server is a standby or is configured as read-only", r.Apply.ID, errNothingWritten, store.ErrReadOnly)
	}
	c := store.Commit{Sequence: t.sequences[0], ApplyID: r.Apply.ID}
	t.sequences = t.sequences[1:]
	for _, w := range r.Apply.Writes {
		t.writeOne(&c, w)
	}
	t.commits = append(t.commits, c)
	t.digests = append(t.digests, r.Digest[:])
	t.applied[r.Apply.ID] = applyRecord{sequence: c.Sequence, digest: r.Digest[:]}
	return store.Result{Sequence: c.Sequence}, nil
}

// replay returns the original result for a retried request, or an error if its content differs.
func (d applyRecord) replay(r *queue.Request) (store.Result, error) {
	if !bytes.Equal(d.digest, r.Digest[:]) {
		return store.Result{}, fmt.Errorf("%w: ID %s was already used with different content at sequence %d", store.ErrInvalid, r.Apply.ID, d.sequence)
	}
	return store.Result{Sequence: d.sequence, Repeated: true}, nil
}

// writeOne applies w in memory and appends the resulting change, if any, to c.
func (t *transaction) writeOne(c *store.Commit, w store.Write) {
	if w.Delete && t.current[w.Key].Version == 0 {
		return
	}
	change := store.Change{Document: store.Document{Key: w.Key, Version: c.Sequence, Body: w.Body}, Deleted: w.Delete}
	if w.Delete {
		change.Body = nil
		t.current[w.Key] = store.Document{}
	} else {
		t.current[w.Key] = change.Document
	}
	t.last[w.Key] = changeIndex{commit: len(t.commits), position: len(c.Changes)}
	c.Changes = append(c.Changes, change)
}

var errRolledBack = errors.New("the server rolled the transaction back")

// checkCommitted checks the result of COMMIT, which silently rolls back a failed transaction.
func checkCommitted(tag pgconn.CommandTag) error {
	if tag.String() != "COMMIT" {
		return errRolledBack
	}
	return nil
}

// queueLog adds to b the INSERTs that record t's commits and document changes, and returns the number
// of changes. now timestamps the commits; if it is nil, the server's clock does.
func (t *transaction) queueLog(q *queries, b *pgx.Batch, now func() time.Time) int64 {
	var at *time.Time
	if now != nil {
		n := now()
		at = &n
	}
	var sequences []int64
	var ids []string
	var columns changeColumns
	rows := 0
	for _, c := range t.commits {
		sequences, ids = append(sequences, int64(c.Sequence)), append(ids, escapeApplyID(c.ApplyID))
		for i, x := range c.Changes {
			if columns.bytes > maxStatementBytes {
				columns.queue(q, b)
			}
			columns.add(c.Sequence, i, x)
			rows++
		}
	}
	b.Queue(q.commits, sequences, ids, t.digests, at)
	columns.queue(q, b)
	return int64(rows)
}

// changeColumns accumulates rows of the changes table as column arrays.
type changeColumns struct {
	sequences    []int64
	positions    []int32
	kinds, names []string
	bodies       []*string
	bytes        int // total size of bodies
}

func (c *changeColumns) add(sequence uint64, position int, x store.Change) {
	c.sequences, c.positions = append(c.sequences, int64(sequence)), append(c.positions, int32(position))
	c.kinds, c.names = append(c.kinds, x.Kind), append(c.names, x.Name)
	var body *string
	if !x.Deleted {
		text := string(x.Body)
		body = &text
	}
	c.bodies = append(c.bodies, body)
	c.bytes += len(x.Body)
}

// queue adds an INSERT of the accumulated rows to b, and resets c.
func (c *changeColumns) queue(q *queries, b *pgx.Batch) {
	if len(c.sequences) > 0 {
		b.Queue(q.changes, c.sequences, c.positions, c.kinds, c.names, c.bodies)
	}
	*c = changeColumns{}
}

// queueDocuments adds to b the statements that store or delete each document that t changed. The
// server copies bodies from the changes table, so that each is sent only once.
func (t *transaction) queueDocuments(q *queries, b *pgx.Batch) {
	var kinds, names []string
	var sequences []int64
	var positions []int32
	for k, p := range t.last {
		c := t.commits[p.commit]
		if c.Changes[p.position].Deleted {
			kinds, names = append(kinds, k.Kind), append(names, k.Name)
		} else {
			sequences, positions = append(sequences, int64(c.Sequence)), append(positions, int32(p.position))
		}
	}
	if len(kinds) > 0 {
		b.Queue(q.remove, kinds, names)
	}
	if len(sequences) > 0 {
		b.Queue(q.put, sequences, positions)
	}
}

// escapeApplyID escapes NUL, which is valid in a transaction ID but not in a text column.
func escapeApplyID(id string) string {
	if !strings.ContainsAny(id, "\\\x00") {
		return id
	}
	return strings.NewReplacer(`\`, `\\`, "\x00", `\0`).Replace(id)
}

func unescapeApplyID(id string) string {
	if !strings.Contains(id, `\`) {
		return id
	}
	return strings.NewReplacer(`\\`, `\`, `\0`, "\x00").Replace(id)
}

// conflicting returns the batch's conflict errors whose Current.Body has yet to be loaded.
func (t *transaction) conflicting() []*store.ConflictError {
	var all []*store.ConflictError
	for _, a := range t.responses {
		if c := store.AsConflict(a.err); c != nil && c.Current.Version != 0 && c.Current.Body == nil {
			all = append(all, c)
		}
	}
	return slices.Clip(all)
}
