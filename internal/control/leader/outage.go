package leader

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file keeps a term going while the store is unavailable. The standbys then extend the lease in its
// place, by promising not to campaign. See docs/adr/0101.

// kindStandby holds the replicas that may campaign, by the random ID of their Elector.
var kindStandby = kind.New[standbyRecord]("standby")

type standbyRecord struct {
	Address string `json:"address"`
	// ClockOffset is how far the standby's clock is ahead of the leader's, in whole minutes.
	ClockOffset time.Duration `json:"clockOffset,omitempty"`
}

const (
	// overdueAfter is how long a replica's writes must have failed before it asks for a promise, or gives one.
	overdueAfter = 2 * renewInterval
	// maxStarvedSilence limits the promises to a leader that became short of CPU time before it could take a longer lease.
	maxStarvedSilence = 2 * leaseDuration
	// standbyRenewals is how many renewals of the lease a standby's record outlasts unless it is rewritten.
	standbyRenewals = 10
)

// Claim tells another replica that its sender leads.
type Claim struct {
	Epoch uint64
	// Standby, if set, is the ID of the replica that is asked not to campaign for the duration of a lease.
	Standby string
	// Starved means that the sender is short of CPU time, which may be why its renewal is late.
	Starved bool
	// Backlog, if set, replaces the receiver's [Term.InheritedBacklog].
	Backlog []byte
}

// runAnnouncements rewrites this replica's record while it is a standby. That also shows whether it could lead.
func (e *Elector) runAnnouncements(ctx context.Context) {
	for retry.Sleep(ctx, renewInterval) {
		if t := e.Term(); t != nil {
			for standby := range table.All(t.Snapshot(), kindStandby, "") {
				if standby.Name != e.id {
					e.recordPeer()
				}
			}
		}
		if e.Leading() || e.Suspended() {
			continue
		}
		var tx records.Tx
		e.mu.Lock()
		record := standbyRecord{e.cfg.Address, e.clockOffset}
		e.mu.Unlock()
		records.Overwrite(&tx, kindStandby, e.id, record)
		attempt, cancel := context.WithTimeout(ctx, leaseDuration)
		if tx.Commit(attempt, e.cfg.Store) == nil {
			e.mu.Lock()
			e.announcedAt = time.Now()
			e.mu.Unlock()
		}
		cancel()
	}
}

func (e *Elector) recordPeer() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.peerSeenAt = time.Now()
}

// Alerts reports the standbys whose clocks differ from the leader's, and a leader that has lost its last standby.
// Replicas are not declared, so after a day it assumes that the loss was intended.
func (e *Elector) Alerts() (out condition.Alerts) {
	for standby := range table.All(e.cfg.Tables.Snapshot(), kindStandby, "") {
		if s := standby.Value; s.ClockOffset != 0 && !(standby.Name == e.id && e.Leading()) {
			out.Raise(condition.StandbyClockSkew, "The clock of the standby at {address} differs from the leader's by {offset}. A leader with a wrong "+
				"clock rejects certificates, and cannot deploy. Check the clocks of both machines.", s.Address, s.ClockOffset.Abs())
		}
	}
	leading := e.Leading()
	e.mu.Lock()
	defer e.mu.Unlock()
	if alone := time.Since(e.peerSeenAt); leading && alone > standbyRenewals*renewInterval && alone < 24*time.Hour {
		out.Raise(condition.NoStandby, "No other control-plane replica has been running since {since}, so none can replace the leader. "+
			"Start a standby, or check its log.", e.peerSeenAt)
	}
	return out
}

// Answer handles another replica's claim, and reports whether this replica promises not to campaign. It does
// so only if it cannot write to the store either, or the leader is merely slow. A leader with an earlier epoch steps down.
func (e *Elector) Answer(c Claim) (promised bool) {
	if t := e.Term(); t != nil && t.Epoch().Number < c.Epoch {
		t.cancel(ErrDeposed)
	}
	latest := table.Get(e.cfg.Tables.Snapshot(), Kind, epochKey.Name).Value.Number
	if len(c.Backlog) > 0 && c.Epoch >= latest {
		e.backlog.Store(&c.Backlog)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	slow := c.Starved && time.Since(e.renewedAt) < maxStarvedSilence
	if c.Standby != e.id || c.Epoch < latest || time.Since(e.announcedAt) < overdueAfter && !slow {
		return false
	}
	e.promisedAt = time.Now()
	return true
}

// askStandbys returns nil if every standby has promised, before the deadline, not to campaign. One that does not
// answer may be on the other side of a partition, together with the store.
func (t *Term) askStandbys(ctx context.Context, deadline time.Time, starved bool) error {
	snapshot, epoch := t.Snapshot(), t.Epoch()
	if table.Get(snapshot, Kind, epochKey.Name).Value.Nonce != epoch.Nonce {
		return errors.New("the last epoch that was read from the store is not this leader's")
	}
	if !time.Now().Before(deadline) { // this process was paused, and a replica that it does not know may lead
		return errors.New("it had expired before the standbys were asked")
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	var asking errgroup.Group
	for standby := range table.All(snapshot, kindStandby, "") {
		if standby.Name == t.replica {
			continue
		}
		asking.Go(func() error {
			promised, err := t.cfg.SendClaim(ctx, standby.Value.Address, Claim{Epoch: epoch.Number, Standby: standby.Name, Starved: starved})
			switch {
			case err != nil || !time.Now().Before(deadline):
				return fmt.Errorf("cannot reach the standby at %s: %w", standby.Value.Address, cmp.Or(err, context.DeadlineExceeded))
			case !promised:
				return fmt.Errorf("the standby at %s may take over", standby.Value.Address)
			}
			return nil
		})
	}
	return asking.Wait()
}

// ShareBacklog keeps what the leader could not store from being lost with it. While the store is overdue, it passes
// the result of encode, unless that is empty, to every replica that may lead next. It returns when ctx is done.
func (t *Term) ShareBacklog(ctx context.Context, encode func() []byte) {
	delivered := map[string]*[]byte{} // by standby
	for running := !t.cfg.ExclusiveStore; running; {
		running = retry.Sleep(ctx, renewInterval)
		if storedAt, _ := t.leaseTimes(); time.Since(storedAt) < overdueAfter {
			clear(delivered)
			continue
		}
		backlog := encode()
		if len(backlog) == 0 {
			continue
		}
		t.backlog.Store(&backlog)
		var sending sync.WaitGroup
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), renewInterval)
		for standby := range table.All(t.Snapshot(), kindStandby, "") {
			if delivered[standby.Name] == nil {
				delivered[standby.Name] = new([]byte)
			}
			last := delivered[standby.Name]
			if bytes.Equal(*last, backlog) || standby.Name == t.replica || t.cfg.SendClaim == nil {
				continue
			}
			sending.Go(func() {
				if _, err := t.cfg.SendClaim(attempt, standby.Value.Address, Claim{Epoch: t.Epoch().Number, Backlog: backlog}); err == nil {
					*last = backlog
				}
			})
		}
		sending.Wait()
		cancel()
	}
}

// InheritedBacklog returns the last backlog that a leader has shared with this replica, or nil. It may be old, and the
// store may have all of it by now.
func (t *Term) InheritedBacklog() []byte { return *cmp.Or(t.backlog.Load(), new([]byte)) }

// standbyAges counts the renewals for which each version of a standby's record has existed.
type standbyAges map[uint64]int

// removeStoppedStandbys is called after each renewal. It deletes the records that are no longer rewritten.
func (t *Term) removeStoppedStandbys(ctx context.Context, before standbyAges) standbyAges {
	ages := standbyAges{}
	for standby := range table.All(t.Snapshot(), kindStandby, "") {
		if ages[standby.Version] = before[standby.Version] + 1; ages[standby.Version] > standbyRenewals {
			var tx records.Tx
			tx.Delete(kindStandby, standby.Name, standby.Version)
			_ = t.Commit(ctx, tx.Writes) // the next renewal tries again
		}
	}
	return ages
}

// deposePredecessor tells the leader whose lease has expired that it has a successor. If it lost the store before
// this replica started, it has not asked for this replica's promise, and would keep its hosts and clients.
func (t *Term) deposePredecessor(ctx context.Context) {
	for backoff := (retry.Backoff{Initial: pollInterval, Max: 10 * time.Second}); ; {
		attempt, cancel := context.WithTimeout(ctx, leaseDuration)
		_, err := t.cfg.SendClaim(attempt, t.predecessor, Claim{Epoch: t.Epoch().Number})
		if cancel(); err == nil || !backoff.Sleep(ctx) {
			return
		}
	}
}

// StoreOutage returns how long the store has not accepted this leader's writes. It returns zero if that is less
// than the duration of a lease, and on a standby.
func (e *Elector) StoreOutage() time.Duration {
	if t := e.Term(); t != nil {
		return t.StoreOutage()
	}
	return 0
}

// StoreOutage is like [Elector.StoreOutage].
func (t *Term) StoreOutage() (outage time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cfg.ExclusiveStore { // it has no lease to renew
		for _, start := range t.commits {
			outage = max(outage, time.Since(start))
		}
		t.inOutage = outage >= leaseDuration
	} else {
		outage = time.Since(t.storedAt)
		t.inOutage = t.inOutage || outage >= t.wantedLease() // only a renewal ends it
	}
	if !t.inOutage {
		return 0
	}
	return outage
}

// Confirm returns nil if this replica still leads. Call it before an effect that no epoch fences. It asks the
// store, and relies on the lease if the store does not answer.
func (t *Term) Confirm(ctx context.Context) error {
	attempt, cancel := context.WithTimeout(ctx, renewInterval)
	defer cancel()
	err := t.Commit(attempt, nil)
	if _, expiry := t.leaseTimes(); err != nil && time.Now().Before(expiry) {
		return context.Cause(t.ctx)
	}
	return err
}
