package sqlite

// pruneLimit is the maximum number of commits pruned per batch.
const pruneLimit = 4096

// pruneByAge deletes expired commits and their apply IDs. To work in bulk, it waits until the oldest
// commit is overdue by 1/64 of the retention.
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

// pruneBySize shrinks an oversized log to three quarters of Options.LogBytes by deleting the oldest
// changes. It retains apply IDs.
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

// eachCommit calls visit with the sequence, Unix time in milliseconds and size in bytes of up to
// pruneLimit commits that follow sequence after, oldest first, until visit returns false.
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
