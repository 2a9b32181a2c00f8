package leader

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Kind is the document kind under which leader election records are stored.
const Kind = "leader"

const (
	leaseDuration  = 5 * time.Second
	pollInterval   = time.Second
	renewInterval  = time.Second
	releaseTimeout = time.Second
)

// Store keys of the latest election result and the latest lease renewal. They are separate because
// every commit by the leader requires the election record to be unchanged.
var (
	epochKey     = store.Key{Kind: Kind, Name: "epoch"}
	heartbeatKey = store.Key{Kind: Kind, Name: "heartbeat"}
)

var errExpired = fmt.Errorf("the lease could not be renewed for %s", leaseDuration)

// epochRecord is the stored result of the latest leader election.
type epochRecord struct {
	Number     uint64    `json:"number"`
	Nonce      string    `json:"nonce"`            // random; unique even if Number is reused
	Holder     string    `json:"holder,omitempty"` // the leader's name
	Address    string    `json:"address,omitempty"`
	AcquiredAt time.Time `json:"acquiredAt"`
}

// heartbeatRecord is the leader's latest lease renewal. Nonce identifies the election that it won.
type heartbeatRecord struct {
	Nonce string    `json:"nonce"`
	At    time.Time `json:"at"`
	// Released means that the leader has stopped, so a successor need not wait for expiry.
	Released bool `json:"released,omitempty"`
}

// lease is the stored state of the election. The version of a missing record is zero.
type lease struct {
	epochVersion, heartbeatVersion uint64

	epoch    epochRecord
	released bool // the leader gave up the lease
}

func readLease(ctx context.Context, s store.Store) (lease, error) {
	var docs [2]store.Document
	for i, key := range []store.Key{epochKey, heartbeatKey} {
		if d, err := s.Get(ctx, key); err == nil {
			docs[i] = d
		} else if !errors.Is(err, store.ErrNotFound) {
			return lease{}, fmt.Errorf("cannot read %s: %w", key, err)
		}
	}
	l := lease{epochVersion: docs[0].Version, heartbeatVersion: docs[1].Version}
	var heartbeat heartbeatRecord
	if json.Unmarshal(docs[0].Body, &l.epoch) != nil {
		// Continue from the version of an unreadable record, because each election takes a commit.
		l.epoch = epochRecord{Number: l.epochVersion}
	} else if json.Unmarshal(docs[1].Body, &heartbeat) == nil {
		l.released = heartbeat.Released && heartbeat.Nonce == l.epoch.Nonce
	}
	return l, nil
}

// campaign polls the leader lease until this replica becomes the leader or the store fails.
func (e *Elector) campaign(ctx context.Context) (*Term, error) {
	var last lease
	var since time.Time // when last was first seen
	for ; ctx.Err() == nil; retry.Sleep(ctx, pollInterval) {
		start := time.Now()
		l, err := readLease(ctx, e.cfg.Store)
		if err != nil {
			return nil, err
		}
		if since.IsZero() || l.epochVersion != last.epochVersion || l.heartbeatVersion != last.heartbeatVersion {
			last, since = l, time.Now() // not start: the renewal may have happened during the read
		}
		e.mu.Lock()
		e.other, e.renewedAt = Info{Holder: l.epoch.Holder, Address: l.epoch.Address}, since
		e.mu.Unlock()
		if reason := e.reasonToAcquire(l, start.Sub(since)); reason != "" {
			if t, err := e.acquire(ctx, l, reason); store.AsConflict(err) == nil {
				return t, err
			}
			since = time.Time{} // another candidate won, or the leader renewed
		}
	}
	return nil, ctx.Err()
}

// reasonToAcquire returns why this replica may take over the leader lease l, or "" if it may not. age
// is the time since the lease was last seen to change.
func (e *Elector) reasonToAcquire(l lease, age time.Duration) string {
	switch {
	case l.epochVersion == 0:
		return "FirstElection"
	case l.released:
		return "LeaseReleased"
	case e.cfg.LockIsLease:
		return "ExclusiveStore"
	case age >= leaseDuration:
		return "LeaseExpired"
	}
	return ""
}

// acquire makes this replica the leader if the stored lease is still l. reason is for the log.
func (e *Elector) acquire(ctx context.Context, l lease, reason string) (*Term, error) {
	t := &Term{cfg: e.cfg, reason: reason, acquired: time.Now(), nonces: map[string]bool{}}
	t.version = l.epochVersion
	err := t.writeEpoch(ctx, l.epoch.Number, store.Check{Key: heartbeatKey, Version: l.heartbeatVersion})
	t.FirstCommit, t.FirstEpoch = t.version, t.epoch.Number
	return t, err
}

// keepAlive renews the leader lease periodically. If renewals keep failing, it gives up leadership
// before another replica can consider the lease expired.
func (t *Term) keepAlive(ctx context.Context) {
	if t.cfg.LockIsLease {
		return
	}
	for renewed := t.acquired; ctx.Err() == nil; retry.Sleep(ctx, renewInterval) {
		start := time.Now()
		left := leaseDuration - start.Sub(renewed)
		if left <= 0 {
			t.cancel(errExpired)
			return
		}
		attempt, cancel := context.WithTimeout(ctx, left)
		err := t.heartbeat(attempt, false)
		cancel()
		if err == nil {
			renewed = start
		} else if ctx.Err() == nil {
			t.cfg.Logger.Warn("cannot renew the leader lease", "error", err)
		}
	}
}

// heartbeat writes a lease renewal, or gives up the lease if released is set. It does not retry a
// commit with an unknown outcome, because the next heartbeat replaces it.
func (t *Term) heartbeat(ctx context.Context, released bool) error {
	fence := t.fence()
	body, err := json.Marshal(heartbeatRecord{Nonce: t.Epoch().Nonce, At: time.Now(), Released: released})
	if err != nil {
		return err
	}
	writes := []store.Write{{Key: heartbeatKey, Unconditional: true, Body: body}}
	_, err = t.cfg.Store.Apply(ctx, store.Apply{ID: newID(), Checks: []store.Check{fence}, Writes: writes})
	if conflict := store.AsConflict(err); conflict != nil {
		return cmp.Or(t.resolveConflict(conflict), err)
	}
	return err
}

// release gives up the leader lease, so that a standby need not wait for it to expire. All of the
// leader's tasks must have returned.
func (t *Term) release(ctx context.Context) {
	if t.cfg.LockIsLease {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := t.heartbeat(ctx, true); err != nil {
		t.cfg.Logger.Warn("cannot release the leader lease; it will expire", "error", err)
	}
}

func newID() string { return ulid.MustNew(ulid.Now(), rand.Reader).String() }
