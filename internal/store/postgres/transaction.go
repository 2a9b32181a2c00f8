package postgres

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// maxStatementBytes is the total size of documents beyond which an INSERT is split into several.
const maxStatementBytes = 16 << 20

// committedTxn holds the sequence number and hash of a committed transaction, to detect retries.
type committedTxn struct {
	sequence uint64
	digest   []byte
}

// changeIndex locates one document change: batchTx.commits[commit].Changes[position].
type changeIndex struct{ commit, position int }

// batchTx is the in-memory state of one SQL transaction, which commits a batch of write requests.
type batchTx struct {
	batch         []*commitlog.Request
	storeMetadata metadata
	freeSequences []uint64                     // allocated for commits, ascending
	committed     map[string]committedTxn      // by transaction ID, to detect retries
	documents     map[store.Key]store.Document // current versions; Body is set only if this batch wrote it

	responses  []commitlog.Response // one per request in batch
	commits    []store.Commit
	digests    [][]byte                  // request hashes, one per commit
	lastChange map[store.Key]changeIndex // the batch's last change to each key
}

func newBatchTx(batch []*commitlog.Request) *batchTx {
	return &batchTx{batch: batch, committed: map[string]committedTxn{}, documents: map[store.Key]store.Document{}, lastChange: map[store.Key]changeIndex{}}
}

// escapedTxnIDs returns each request's transaction ID, escaped for a PostgreSQL text column.
func (t *batchTx) escapedTxnIDs() []string {
	ids := make([]string, len(t.batch))
	for i, r := range t.batch {
		ids[i] = escapeTxnID(r.Txn.ID)
	}
	return ids
}

// keys returns the distinct keys that the batch checks or writes, as parallel slices.
func (t *batchTx) keys() (kinds, names []string) {
	seen := map[store.Key]bool{}
	add := func(k store.Key) {
		if !seen[k] {
			seen[k] = true
			kinds, names = append(kinds, k.Kind), append(names, k.Name)
		}
	}
	for _, r := range t.batch {
		for _, c := range r.Txn.Checks {
			add(c.Key)
		}
		for _, w := range r.Txn.Writes {
			add(w.Key)
		}
	}
	return kinds, names
}

func (t *batchTx) scanAllocatedSequences(rows pgx.Rows) (err error) {
	t.freeSequences, err = pgx.CollectRows(rows, pgx.RowTo[uint64])
	return err
}

// scanCommittedTxns reads rows of the commits table into t.committed, to detect retries.
func (t *batchTx) scanCommittedTxns(rows pgx.Rows) error {
	var id string
	var d committedTxn
	return forEachRow(rows, []any{&id, &d.sequence, &d.digest}, func() { t.committed[unescapeTxnID(id)] = d })
}

func (t *batchTx) scanDocumentVersions(rows pgx.Rows) error {
	var d store.Document
	return forEachRow(rows, []any{&d.Kind, &d.Name, &d.Version}, func() { t.documents[d.Key] = d })
}

// forEachRow scans each row into dest and calls visit. It closes rows.
func forEachRow(rows pgx.Rows, dest []any, visit func()) error {
	_, err := pgx.ForEachRow(rows, dest, func() error {
		visit()
		return nil
	})
	return err
}

// evaluate applies one request in memory. An error affects only that request.
func (t *batchTx) evaluate(r *commitlog.Request) (store.Result, error) {
	if d, found := t.committed[r.Txn.ID]; found {
		return d.resultForRetry(r)
	}
	if err := r.Txn.CheckVersions(func(k store.Key) (store.Document, error) { return t.documents[k], nil }); err != nil {
		return store.Result{}, err
	}
	c := store.Commit{Sequence: t.freeSequences[0], TransactionID: r.Txn.ID}
	t.freeSequences = t.freeSequences[1:]
	for _, w := range r.Txn.Writes {
		t.writeOne(&c, w)
	}
	t.commits = append(t.commits, c)
	t.digests = append(t.digests, r.Digest[:])
	t.committed[r.Txn.ID] = committedTxn{sequence: c.Sequence, digest: r.Digest[:]}
	return store.Result{Sequence: c.Sequence}, nil
}

// resultForRetry returns the original result for a retried request. It fails if the content differs.
func (t committedTxn) resultForRetry(r *commitlog.Request) (store.Result, error) {
	if !bytes.Equal(t.digest, r.Digest[:]) {
		return store.Result{}, fmt.Errorf("%w: ID %s was already used with different content at sequence %d", store.ErrInvalid, r.Txn.ID, t.sequence)
	}
	return store.Result{Sequence: t.sequence, Repeated: true}, nil
}

// writeOne applies w in memory and appends the resulting change, if any, to c.
func (t *batchTx) writeOne(c *store.Commit, w store.Write) {
	if w.Delete && t.documents[w.Key].Version == 0 {
		return
	}
	change := store.Change{Document: store.Document{Key: w.Key, Version: c.Sequence, Body: w.Body}, Deleted: w.Delete}
	if w.Delete {
		change.Body = nil
		t.documents[w.Key] = store.Document{}
	} else {
		t.documents[w.Key] = change.Document
	}
	t.lastChange[w.Key] = changeIndex{commit: len(t.commits), position: len(c.Changes)}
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

// queueLogInserts adds to b the INSERTs that append t's commits to the commit log. If at is nil, the
// server's clock supplies the timestamps.
func (t *batchTx) queueLogInserts(q *queries, b *pgx.Batch, at *time.Time) (changeCount int64) {
	var sequences []int64
	var ids []string
	var columns changeColumns
	for _, c := range t.commits {
		sequences, ids = append(sequences, int64(c.Sequence)), append(ids, escapeTxnID(c.TransactionID))
		for i, x := range c.Changes {
			if columns.bytes > maxStatementBytes {
				columns.flush(q, b)
			}
			columns.add(c.Sequence, i, x)
			changeCount++
		}
	}
	b.Queue(q.insertCommits, sequences, ids, t.digests, at)
	columns.flush(q, b)
	return changeCount
}

// changeColumns accumulates rows of the changes table as column arrays.
type changeColumns struct {
	sequences    []int64
	positions    []int32
	kinds, names []string
	bodies       []*string
	bytes        int // total size of bodies
}

// add buffers one document change as a row for a bulk INSERT into the changes table.
func (c *changeColumns) add(commitSequence uint64, indexInCommit int, change store.Change) {
	c.sequences, c.positions = append(c.sequences, int64(commitSequence)), append(c.positions, int32(indexInCommit))
	c.kinds, c.names = append(c.kinds, change.Kind), append(c.names, change.Name)
	var body *string
	if !change.Deleted {
		body = new(string(change.Body))
	}
	c.bodies = append(c.bodies, body)
	c.bytes += len(change.Body)
}

// flush adds an INSERT of the accumulated rows to b, and resets c.
func (c *changeColumns) flush(q *queries, b *pgx.Batch) {
	if len(c.sequences) > 0 {
		b.Queue(q.insertChanges, c.sequences, c.positions, c.kinds, c.names, c.bodies)
	}
	*c = changeColumns{}
}

// queueDocuments adds to b the statements that store or delete each document that t changed. The
// server copies bodies from the changes table, so that each is sent only once.
func (t *batchTx) queueDocuments(q *queries, b *pgx.Batch) {
	var kinds, names []string
	var sequences []int64
	var positions []int32
	for k, p := range t.lastChange {
		c := t.commits[p.commit]
		if c.Changes[p.position].Deleted {
			kinds, names = append(kinds, k.Kind), append(names, k.Name)
		} else {
			sequences, positions = append(sequences, int64(c.Sequence)), append(positions, int32(p.position))
		}
	}
	if len(kinds) > 0 {
		b.Queue(q.deleteDocuments, kinds, names)
	}
	if len(sequences) > 0 {
		b.Queue(q.putDocuments, sequences, positions)
	}
}

// escapeTxnID escapes NUL, which is valid in a transaction ID but not in a text column.
func escapeTxnID(id string) string { return idEscaper.Replace(id) }

func unescapeTxnID(id string) string { return idUnescaper.Replace(id) }

var (
	idEscaper   = strings.NewReplacer(`\`, `\\`, "\x00", `\0`)
	idUnescaper = strings.NewReplacer(`\\`, `\`, `\0`, "\x00")
)
