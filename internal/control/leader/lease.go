package leader

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kind holds the epoch, and the heartbeat that renews its lease.
var Kind = kind.New[epochRecord](kind.Cluster)

const (
	leaseDuration  = 5 * time.Second
	pollInterval   = 500 * time.Millisecond
	renewInterval  = time.Second
	releaseTimeout = time.Second

	// A leader that is short of CPU time takes a longer lease: leasePerDelay times the scheduler's latency, up to
	// maxLeaseDuration. A renewal is scheduled about ten times, so that leaves room for five.
	leasePerDelay    = 50
	maxLeaseDuration = 30 * time.Second

	// A standby whose clock differs from the leader's by maxClockOffset waits for skewedDelay before it takes over.
	// As the leader it might reject its hosts' certificates, so any other standby is a better choice.
	maxClockOffset = time.Minute
	skewedDelay    = 2 * time.Second

	reasonFirstElection = "FirstElection"
)

// Store keys of the epoch record and the latest lease renewal. They are separate because every commit
// by the leader requires the epoch record to be unchanged.
var (
	epochKey     = store.Key{Kind: Kind.Name, Name: "epoch"}
	heartbeatKey = store.Key{Kind: Kind.Name, Name: "heartbeat"}
)

var (
	errLeaseExpired = errors.New("the lease could not be renewed in time")
	errRewound      = errors.New("the store has lost commits")
)

// epochRecord is the stored record of the current epoch and its leader.
type epochRecord struct {
	Number     uint64    `json:"number"`
	Nonce      string    `json:"nonce"`            // random; unique even if Number is reused
	Holder     string    `json:"holder,omitempty"` // the leader's name
	Address    string    `json:"address,omitempty"`
	AcquiredAt time.Time `json:"acquiredAt"`
}

// heartbeatRecord is the leader's latest lease renewal. Nonce matches the leader's epochRecord.
type heartbeatRecord struct {
	Nonce string    `json:"nonce"`
	At    time.Time `json:"at"`
	// Extension is how much longer than leaseDuration this renewal lasts.
	Extension time.Duration `json:"extension,omitempty"`
	// Released means that the leader has stopped, so a successor need not wait for expiry.
	Released bool `json:"released,omitempty"`
}

// lease is a snapshot of the stored epoch and heartbeat records. A missing record has version zero.
type lease struct {
	epochVersion, heartbeatVersion uint64

	epoch     epochRecord
	renewedAt time.Time // by the leader's clock
	extension time.Duration
	released  bool // the leader gave up the lease
	exited    bool // it has missed a renewal, and nothing listens at its address
}

// duration returns how long after its last renewal and any extension the lease ends.
func (l lease) duration() time.Duration {
	switch {
	case l.released:
		return 0
	case l.exited:
		return overdueAfter
	}
	return leaseDuration
}

func readLease(ctx context.Context, s store.Getter) (lease, error) {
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
		l.renewedAt, l.released = heartbeat.At, heartbeat.Released && heartbeat.Nonce == l.epoch.Nonce
		l.extension = min(heartbeat.Extension, maxLeaseDuration-leaseDuration) // it outlasts [Term.RaiseEpoch]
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
			if !since.IsZero() {
				e.recordPeer()
			}
			if l.heartbeatVersion > last.heartbeatVersion && time.Since(since) < leaseDuration { // so the renewal is recent
				e.compareClocks(l.renewedAt)
			}
			last, since = l, time.Now() // not start: the renewal may have happened during the read
		}
		l.exited = start.Sub(since) >= overdueAfter && e.hasExited(ctx, l.epoch)
		if l.exited || l.epoch.Address == e.cfg.Address { // no process is left that needs more time
			l.extension = 0
		}
		e.mu.Lock()
		e.knownLeader, e.renewedAt = Info{Holder: l.epoch.Holder, Address: l.epoch.Address}, since.Add(l.extension)
		unrenewed := min(start.Sub(e.renewedAt), start.Sub(e.promisedAt))
		yielding := e.clockOffset != 0 && unrenewed < l.duration()+skewedDelay
		e.mu.Unlock()
		if reason := e.reasonToAcquire(l, unrenewed); reason != "" && !yielding {
			if t, err := e.acquire(ctx, l, reason); store.AsConflict(err) == nil {
				return t, err
			}
			since = time.Time{} // another candidate won, or the leader renewed
		}
	}
	return nil, ctx.Err()
}

// compareClocks records the offset of this replica's clock, given the leader's time.
func (e *Elector) compareClocks(leaderTime time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.clockOffset = 0
	if offset := time.Since(leaderTime) + e.cfg.clockError; offset.Abs() >= maxClockOffset && !leaderTime.IsZero() {
		e.clockOffset = offset.Round(time.Minute)
	}
}

// hasExited reports whether another replica that holds a lease refuses connections. A firewall can do that too, so it
// is evidence only together with a missed renewal.
func (e *Elector) hasExited(ctx context.Context, holder epochRecord) bool {
	if holder.Address == e.cfg.Address || e.cfg.SendClaim == nil {
		return false
	}
	const refusalTime = 100 * time.Millisecond // short, because the wait delays the election after a machine has failed
	ctx, cancel := context.WithTimeout(ctx, refusalTime)
	defer cancel()
	_, err := e.cfg.SendClaim(ctx, holder.Address, Claim{})
	return errors.Is(err, syscall.ECONNREFUSED)
}

// reasonToAcquire returns why this replica may take over the leader lease, or "" if it may not.
func (e *Elector) reasonToAcquire(l lease, timeSinceRenewal time.Duration) string {
	switch {
	case l.epochVersion == 0:
		return reasonFirstElection
	case l.released:
		return "LeaseReleased"
	case e.cfg.ExclusiveStore:
		return "ExclusiveStore"
	case timeSinceRenewal < l.duration():
		return ""
	case l.exited:
		return "LeaderExited"
	}
	return "LeaseExpired"
}

// acquire makes this replica the leader if the store still holds observedLease. reason is logged.
func (e *Elector) acquire(ctx context.Context, observedLease lease, reason string) (*Term, error) {
	t := &Term{cfg: e.cfg, reason: reason, replica: e.id, backlog: &e.backlog, nonces: map[string]bool{}, commits: map[string]time.Time{}}
	t.epochVersion = observedLease.epochVersion
	if address := observedLease.epoch.Address; !observedLease.released && address != e.cfg.Address {
		t.predecessor = address
	}
	t.extendLease(time.Now(), leaseDuration, true)
	err := t.writeEpoch(ctx, observedLease.epoch.Number, store.Check{Key: heartbeatKey, Version: observedLease.heartbeatVersion})
	t.FirstCommit, t.FirstEpoch = t.epochVersion, t.epoch.Number
	return t, err
}

// keepAlive renews the leader lease in the store, until ctx is done.
func (t *Term) keepAlive(ctx context.Context) {
	var failures logthrottle.Throttle
	var standbys standbyAges
	for ctx.Err() == nil {
		start := time.Now()
		_, expiry := t.leaseTimes()
		duration := max(t.wantedLease(), expiry.Sub(start)) // a renewal replaces the last one, so it must not end sooner
		attempt, cancel := context.WithTimeout(ctx, duration)
		switch err := t.writeHeartbeat(attempt, heartbeatRecord{Extension: duration - leaseDuration}); {
		case err == nil:
			if outage := t.StoreOutage(); outage > 0 {
				t.cfg.Logger.Info("renewed the leader lease in the store again", "after", outage.Round(time.Second))
			}
			t.extendLease(start, duration, true)
			failures.RecordSuccess(time.Now())
			standbys = t.removeStoppedStandbys(attempt, standbys)
		case errors.Is(err, store.ErrGone): // the replicas of the new store do not know this one
			t.cancel(err)
		case ctx.Err() == nil && failures.RecordFailure(time.Now()):
			t.cfg.Logger.Warn("cannot renew the leader lease in the store", "error", err)
		}
		cancel()
		retry.Sleep(ctx, renewInterval-time.Since(start))
	}
}

// measureDelay tracks how long this process's goroutines wait to run, until ctx is done.
func (t *Term) measureDelay(ctx context.Context) {
	var previous time.Duration
	for start := time.Now(); retry.Sleep(ctx, pollInterval+t.cfg.extraDelay()); start = time.Now() {
		runtime.Gosched() // a timer wakes a goroutine ahead of the runnable ones, but the network does not
		delay := min(time.Since(start)-pollInterval, maxLeaseDuration/leasePerDelay)
		t.delay.Store(max(int64(min(delay, previous)), t.delay.Load()*19/20)) // a single pause is no shortage
		previous = delay
	}
}

// wantedLease returns the duration of a lease that this leader can renew in time. A leader that is short of CPU time is
// still better than an election, whose cost would starve its successor too.
func (t *Term) wantedLease() time.Duration {
	return max(leaseDuration, leasePerDelay*time.Duration(t.delay.Load()))
}

// enforceLease gives up leadership before another replica can consider the lease expired. While the store does
// not renew the lease, it asks the standbys to.
func (t *Term) enforceLease(ctx context.Context) {
	for ctx.Err() == nil {
		start, cause := time.Now(), errLeaseExpired
		if storedAt, expiry := t.leaseTimes(); t.cfg.SendClaim != nil && start.Sub(storedAt) >= overdueAfter {
			if err := t.askStandbys(ctx, expiry, t.wantedLease() > leaseDuration); err != nil {
				cause = fmt.Errorf("%w: %w", cause, err)
			} else {
				t.extendLease(start, leaseDuration, false)
			}
		}
		_, expiry := t.leaseTimes()
		if !time.Now().Before(expiry) {
			t.cancel(cause)
		}
		retry.Sleep(ctx, min(pollInterval, time.Until(expiry)))
	}
}

// extendLease records a renewal that was requested at start, from the store or else from the standbys.
func (t *Term) extendLease(start time.Time, d time.Duration, stored bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if stored {
		t.storedAt, t.inOutage = start, false
	}
	if expiry := start.Add(d); expiry.After(t.expiry) {
		t.expiry = expiry
	}
}

func (t *Term) leaseTimes() (storedAt, expiry time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.storedAt, t.expiry
}

// writeHeartbeat renews the leader lease, or gives it up, as beat says. It does not retry.
func (t *Term) writeHeartbeat(ctx context.Context, beat heartbeatRecord) error {
	fence := t.epochCheck()
	beat.Nonce, beat.At = t.Epoch().Nonce, time.Now()
	writes := []store.Write{records.Replacement(kind.InCluster[heartbeatRecord](), heartbeatKey.Name, beat)}
	_, err := t.cfg.Store.Apply(ctx, store.Transaction{ID: newID(), Checks: []store.Check{fence}, Writes: writes, Essential: true})
	if conflict := store.AsConflict(err); conflict != nil {
		return cmp.Or(t.resolveEpochConflict(conflict), err)
	}
	return err
}

// releaseLease gives up the leader lease, so that a standby need not wait for it to expire. All of the
// leader's tasks must have returned.
func (t *Term) releaseLease(ctx context.Context) {
	if t.cfg.ExclusiveStore {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	if err := t.writeHeartbeat(ctx, heartbeatRecord{Released: true}); err != nil {
		t.cfg.Logger.Warn("cannot release the leader lease; it will expire", "error", err)
	}
}

func newID() string { return ulid.MustNew(ulid.Now(), rand.Reader).String() }
