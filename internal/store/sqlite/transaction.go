package sqlite

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// statements holds the prepared statements of the write connection.
type statements struct {
	getCommit, get, put, remove              *sql.Stmt
	insertCommit, insertChange, saveLogState *sql.Stmt
	listCommits, pruneCommits, pruneChanges  *sql.Stmt
}

// queries maps SQL text to the field for its prepared statement.
func (s *statements) queries() map[string]**sql.Stmt {
	return map[string]**sql.Stmt{
		`SELECT sequence, digest FROM commits WHERE apply_id = ?`:                              &s.getCommit,
		`SELECT version, body FROM documents WHERE kind = ? AND name = ?`:                      &s.get,
		`INSERT OR REPLACE INTO documents (kind, name, version, body) VALUES (?, ?, ?, ?)`:     &s.put,
		`DELETE FROM documents WHERE kind = ? AND name = ?`:                                    &s.remove,
		`INSERT INTO commits (sequence, apply_id, digest, at, bytes) VALUES (?, ?, ?, ?, ?)`:   &s.insertCommit,
		`INSERT INTO changes (sequence, position, kind, name, body) VALUES (?, ?, ?, ?, ?)`:    &s.insertChange,
		`UPDATE head SET sequence = ?, floor = ?, log_bytes = ?`:                               &s.saveLogState,
		`SELECT sequence, at, bytes FROM commits WHERE sequence > ? ORDER BY sequence LIMIT ?`: &s.listCommits,
		`DELETE FROM commits WHERE sequence <= ?`:                                              &s.pruneCommits,
		`DELETE FROM changes WHERE sequence <= ?`:                                              &s.pruneChanges,
	}
}

// batchTx is the in-memory state of one SQL transaction, which commits a batch of write requests.
type batchTx struct {
	*statements
	ctx       context.Context
	state     logState
	nowMillis int64 // Unix time
	commits   []store.Commit
}

// apply executes one write request. It checks all conditions before writing, so a conflict needs no
// rollback. If diskFull is set, it accepts only deletions and requests marked Essential.
func (t *batchTx) apply(r *commitlog.Request, diskFull bool) (store.Result, error) {
	if result, found, err := t.findCommitted(r); found || err != nil {
		return result, err
	}
	if err := r.Txn.CheckVersions(t.lookup); err != nil {
		return store.Result{}, err
	}
	if diskFull && !r.Txn.Essential && !r.Txn.OnlyDeletes() {
		return store.Result{}, errSpaceReserved
	}
	sequence := t.state.sequence + 1
	c := store.Commit{Sequence: sequence, TransactionID: r.Txn.ID}
	for _, w := range r.Txn.Writes {
		if err := t.writeOne(&c, w); err != nil {
			return store.Result{}, err
		}
	}
	size := int64(r.BodyBytes())
	if _, err := t.insertCommit.ExecContext(t.ctx, sequence, r.Txn.ID, r.Digest[:], t.nowMillis, size); err != nil {
		return store.Result{}, err
	}
	t.state.sequence = sequence
	t.state.logBytes += size
	t.state.oldestMillis = cmp.Or(t.state.oldestMillis, t.nowMillis)
	t.commits = append(t.commits, c)
	return store.Result{Sequence: sequence}, nil
}

// findCommitted returns the original result if a request with r's ID has already been committed.
func (t *batchTx) findCommitted(r *commitlog.Request) (_ store.Result, found bool, _ error) {
	var sequence uint64
	var digest []byte
	err := t.getCommit.QueryRowContext(t.ctx, r.Txn.ID).Scan(&sequence, &digest)
	if errors.Is(err, sql.ErrNoRows) {
		return store.Result{}, false, nil
	}
	if err != nil {
		return store.Result{}, false, err
	}
	if !bytes.Equal(digest, r.Digest[:]) {
		return store.Result{}, true, fmt.Errorf("%w: the ID was already used with different content at sequence %d", store.ErrInvalid, sequence)
	}
	return store.Result{Sequence: sequence, Repeated: true}, true, nil
}

func (t *batchTx) lookup(key store.Key) (store.Document, error) {
	d := store.Document{Key: key}
	err := t.get.QueryRowContext(t.ctx, key.Kind, key.Name).Scan(&d.Version, &d.Body)
	if errors.Is(err, sql.ErrNoRows) {
		return store.Document{}, nil
	}
	return d, err
}

// writeOne executes w and appends the resulting change, if any, to c.
func (t *batchTx) writeOne(c *store.Commit, w store.Write) error {
	change := store.Change{Document: store.Document{Key: w.Key, Version: c.Sequence, Body: w.Body}, Deleted: w.Delete}
	var body any = string(w.Body)
	if w.Delete {
		res, err := t.remove.ExecContext(t.ctx, w.Kind, w.Name)
		if err != nil {
			return err
		}
		if n, err := res.RowsAffected(); n == 0 || err != nil {
			return err
		}
		change.Body, body = nil, nil
	} else if _, err := t.put.ExecContext(t.ctx, w.Kind, w.Name, c.Sequence, body); err != nil {
		return err
	}
	if _, err := t.insertChange.ExecContext(t.ctx, c.Sequence, len(c.Changes), w.Kind, w.Name, body); err != nil {
		return err
	}
	c.Changes = append(c.Changes, change)
	return nil
}

// pruneAndSaveLogState prunes the commit log and stores the log's new bounds and size.
func (t *batchTx) pruneAndSaveLogState(o Options) error {
	if err := t.pruneByAge(); err != nil {
		return err
	}
	if err := t.pruneBySize(o); err != nil {
		return err
	}
	_, err := t.saveLogState.ExecContext(t.ctx, t.state.sequence, t.state.prunedThrough, t.state.logBytes)
	return err
}

// pruneLimit is the maximum number of commits pruned per batch.
const pruneLimit = 4096

// pruneByAge deletes commits older than store.Retention from the commit log.
func (t *batchTx) pruneByAge() error {
	retention := store.Retention.Milliseconds()
	if t.state.oldestMillis == 0 || t.state.oldestMillis >= t.nowMillis-retention-retention/64 { // the margin batches deletions
		return nil
	}
	upto, oldest, freed := uint64(0), int64(0), int64(0)
	err := t.eachCommit(0, func(sequence uint64, at, size int64) bool {
		if at >= t.nowMillis-retention {
			oldest = at
			return false
		}
		upto, oldest = sequence, at
		if sequence > t.state.prunedThrough {
			freed += size
		}
		return true
	})
	if err != nil {
		return err
	}
	t.state.oldestMillis = oldest
	if upto == 0 {
		return nil
	}
	if _, err := t.pruneCommits.ExecContext(t.ctx, upto); err != nil {
		return err
	}
	return t.pruneChangesThrough(upto, freed)
}

// pruneBySize shrinks an oversized commit log to three quarters of o.MaxLogBytes by deleting the
// oldest document changes. It keeps the transaction IDs, so that retries are still detected.
func (t *batchTx) pruneBySize(o Options) error {
	if t.state.logBytes <= o.MaxLogBytes {
		return nil
	}
	upto, freed := t.state.prunedThrough, int64(0)
	err := t.eachCommit(t.state.prunedThrough, func(sequence uint64, _, size int64) bool {
		upto, freed = sequence, freed+size
		return t.state.logBytes-freed > o.MaxLogBytes/4*3
	})
	if err != nil {
		return err
	}
	return t.pruneChangesThrough(upto, freed)
}

// pruneChangesThrough deletes the logged document changes of all commits up to lastSequence.
// freedBytes is the total size of those changes.
func (t *batchTx) pruneChangesThrough(lastSequence uint64, freedBytes int64) error {
	if lastSequence <= t.state.prunedThrough {
		return nil
	}
	if _, err := t.pruneChanges.ExecContext(t.ctx, lastSequence); err != nil {
		return err
	}
	t.state.prunedThrough = lastSequence
	t.state.logBytes -= freedBytes
	return nil
}

// eachCommit visits up to pruneLimit commits newer than afterSequence, oldest first, until visit
// returns false.
func (t *batchTx) eachCommit(afterSequence uint64, visit func(sequence uint64, unixMillis, bodyBytes int64) bool) (err error) {
	rows, err := t.listCommits.QueryContext(t.ctx, afterSequence, pruneLimit)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, rows.Close()) }()
	for rows.Next() {
		var sequence uint64
		var at, size int64
		if err := rows.Scan(&sequence, &at, &size); err != nil {
			return err
		}
		if !visit(sequence, at, size) {
			return nil
		}
	}
	return rows.Err()
}
