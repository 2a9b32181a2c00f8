package sqlite

// pruneLimit is the maximum number of commits pruned per batch.
const pruneLimit = 4096

// pruneByAge deletes commits older than o.Retention, with the IDs that detect their retries. To
// delete in bulk, it does nothing until the oldest commit exceeds that age by o.Retention/64.
func (t *transaction) pruneByAge(o Options) error {
	retention := o.Retention.Milliseconds()
	if t.state.oldest == 0 || t.state.oldest >= t.now-retention-retention/64 {
		return nil
	}
	upto, oldest, freed := uint64(0), int64(0), int64(0)
	err := t.eachCommit(0, func(sequence uint64, at, size int64) bool {
		if at >= t.now-retention {
			oldest = at
			return false
		}
		upto, oldest = sequence, at
		if sequence > t.state.floor {
			freed += size
		}
		return true
	})
	if err != nil {
		return err
	}
	t.state.oldest = oldest
	if upto == 0 {
		return nil
	}
	if _, err := t.pruneCommits.ExecContext(t.ctx, upto); err != nil {
		return err
	}
	return t.raiseFloor(upto, freed)
}

// pruneBySize shrinks an oversized commit log to three quarters of o.LogBytes by deleting the oldest
// document changes. It keeps the transaction IDs, so that retries are still detected.
func (t *transaction) pruneBySize(o Options) error {
	if t.state.logBytes <= o.LogBytes {
		return nil
	}
	upto, freed := t.state.floor, int64(0)
	err := t.eachCommit(t.state.floor, func(sequence uint64, _, size int64) bool {
		upto, freed = sequence, freed+size
		return t.state.logBytes-freed > o.LogBytes/4*3
	})
	if err != nil {
		return err
	}
	return t.raiseFloor(upto, freed)
}

// raiseFloor deletes the change history up to commit sequence floor, which becomes the oldest point
// from which a watch can start. freed is the size of the deleted changes in bytes.
func (t *transaction) raiseFloor(floor uint64, freed int64) error {
	if floor <= t.state.floor {
		return nil
	}
	if _, err := t.pruneChanges.ExecContext(t.ctx, floor); err != nil {
		return err
	}
	t.state.floor = floor
	t.state.logBytes -= freed
	return nil
}

// eachCommit visits the commits whose sequence number is greater than after, oldest first. It stops
// after pruneLimit commits or when visit returns false. at is in Unix milliseconds, size in bytes.
func (t *transaction) eachCommit(after uint64, visit func(sequence uint64, at, size int64) bool) (err error) {
	rows, err := t.listCommits.QueryContext(t.ctx, after, pruneLimit)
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
