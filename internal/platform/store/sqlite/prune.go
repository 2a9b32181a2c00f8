package sqlite

// pruneLimit is the maximum number of commits pruned per batch.
const pruneLimit = 4096

// pruneByAge deletes commits older than o.Retention from the commit log.
func (t *batchTx) pruneByAge(o Options) error {
	retention := o.Retention.Milliseconds()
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
	defer func() {
		if e := rows.Close(); err == nil {
			err = e
		}
	}()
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
