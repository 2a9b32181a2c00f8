package postgres

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// tailLog follows the database's commit log on a dedicated connection, and passes the commits of all
// processes to this store's watchers until the store is closed.
func (s *Store) tailLog() {
	backoff := newBackoff()
	lost := false
	for !s.db.isClosed() {
		err := s.tailUntilError(func() {
			if lost {
				s.db.options.Log.Info("resumed reading the store's commit log", "store", s.db.location())
			}
			lost, backoff = false, newBackoff()
		})
		if s.db.isClosed() {
			return
		}
		if isReadOnly(err) { // reads must not stay with a former primary
			s.pool.Reset()
		}
		if !lost {
			lost = true
			s.db.options.Log.Warn("cannot read the store's commit log; watches are stalled", "store", s.db.location(), "error", err)
		}
		backoff.Sleep(s.db.storeCtx)
	}
}

// tailUntilError connects and passes new commits to watchers until an error occurs. It calls
// onCaughtUp each time it reaches the end of the commit log.
func (s *Store) tailUntilError(onCaughtUp func()) error {
	conn, err := s.db.connect(s.db.storeCtx)
	if err != nil {
		return err
	}
	defer func() { _ = closeNow(conn) }()
	if err := s.checkDelivered(conn); err != nil {
		return err
	}
	if err := s.listen(conn); err != nil { // before reading, so that no commit is missed
		return err
	}
	for {
		for more := true; more; {
			if more, err = s.readNextPage(conn); err != nil {
				return err
			}
		}
		onCaughtUp()
		if err := s.awaitCommit(conn); err != nil { // also polls, in case a notification is lost
			return err
		}
	}
}

// checkDelivered verifies that the server still has the last commit that watchers received. After a failover that lost
// it, another process may have committed under a higher number.
func (s *Store) checkDelivered(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(s.db.storeCtx, s.db.options.timeouts.read)
	defer cancel()
	delivered, id := s.feed.Newest()
	var newest uint64
	found := true
	if id == "" {
		return nil
	}
	err := conn.QueryRow(ctx, s.db.queries.hasCommit, int64(delivered), escapeTxnID(id)).Scan(&newest, &found)
	if err == nil && !found {
		s.db.reportLostCommits(s.feed, delivered, newest)
	}
	return err
}

// listen subscribes to commit notifications.
func (s *Store) listen(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(s.db.storeCtx, s.db.options.timeouts.connect)
	defer cancel()
	if _, err := conn.Exec(ctx, "LISTEN "+pgx.Identifier{s.db.queries.channel}.Sanitize()); err != nil {
		return fmt.Errorf("cannot listen for commit notifications: %w", err)
	}
	return nil
}

// awaitCommit waits until PostgreSQL announces an unseen commit, or the poll interval passes.
func (s *Store) awaitCommit(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(s.db.storeCtx, s.db.options.timeouts.poll)
	defer cancel()
	for {
		n, err := conn.WaitForNotification(ctx)
		if errors.Is(err, context.DeadlineExceeded) && s.db.storeCtx.Err() == nil {
			return s.refreshSettings(conn)
		}
		if err != nil {
			return err
		}
		sequence, err := strconv.ParseUint(n.Payload, 10, 64)
		if feedSequence := s.feed.NewestSequence(); err != nil || sequence > feedSequence {
			return nil
		}
	}
}

// refreshSettings checks the server's settings again and updates the reported durability.
func (s *Store) refreshSettings(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(s.db.storeCtx, s.db.options.timeouts.connect)
	defer cancel()
	return s.db.checkSettings(ctx, conn)
}

// readNextPage passes the next page of the commit log to watchers and reports whether more remain.
func (s *Store) readNextPage(conn *pgx.Conn) (more bool, _ error) {
	ctx, cancel := context.WithTimeout(s.db.storeCtx, s.db.options.timeouts.read)
	defer cancel()
	feedSequence := s.feed.NewestSequence() // read first, because the writer may append concurrently
	commits, newest, err := s.readLog(ctx, conn, feedSequence)
	switch {
	case errors.Is(err, store.ErrTooOld): // skip the pruned commits; watchers that need one get this error
		var prunedThrough uint64
		if err = conn.QueryRow(ctx, s.db.queries.getLogBounds).Scan(nil, &prunedThrough); err == nil {
			s.feed.Reset(prunedThrough)
		}
		return true, err
	case err != nil:
		return false, err
	case newest < feedSequence:
		s.db.reportLostCommits(s.feed, feedSequence, newest)
		return false, nil
	case len(commits) == 0:
		return false, nil
	}
	if !s.feed.Append(feedSequence, commits) {
		return true, nil // the writer appended first, but possibly not all of these commits
	}
	return commits[len(commits)-1].Sequence < newest, nil
}

// reportLostCommits fails all watchers, because the server lacks a commit that feed has delivered.
func (db *database) reportLostCommits(feed *commitlog.Feed, expected, newest uint64) {
	db.options.Log.Error("the PostgreSQL server has lost commits; restarting all watches", "store", db.location(),
		"expected_sequence", expected, "sequence", newest)
	feed.Invalidate(newest, fmt.Errorf("the PostgreSQL server has lost commits: %w (the latest is %d)", store.ErrFuture, newest))
}
