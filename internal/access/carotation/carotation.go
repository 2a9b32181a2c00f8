// Package carotation rotates the cluster's certificate authority. It shares the CA's state among the
// replicas through the store, tracks what depends on the old root, and raises certificate alerts.
// ADR 0065 describes the steps.
package carotation

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	kindReplica = kind.New[replicaRecord]("careplica") // by replica; only during a rotation
	kindRoots   = kind.New[rootsRecord]("caroots")     // one record
)

const (
	nameRoots = "current"

	pollInterval = time.Second
	storeTimeout = 10 * time.Second
	// minDistribution gives every replica time to report whether it can load the new root.
	minDistribution = 3 * pollInterval
	// maxDistribution limits the wait for gateways, hosts and relays. Those that miss it can still
	// verify certificates from the new root, because the old root signs it.
	maxDistribution = time.Minute
)

// Reasons of the errors that a Manager returns.
const (
	ReasonWrongPhase = "WrongCAPhase"
	ReasonRootInUse  = "OldRootInUse"
)

// rootsRecord is the stored state of a CA that has been rotated.
type rootsRecord struct {
	Origin  string `json:"origin"`
	Version uint64 `json:"version"`
	Sealed  []byte `json:"sealed"` // the encrypted result of identity.CA.EncodeRoots
}

var sealContext = []byte(kindRoots.Name)

// Manager rotates the CA of one replica. It is safe for concurrent use. Only [Manager.Sync] and
// [Manager.Discard] may be called before all fields are set.
type Manager struct {
	Store   *table.DB
	Keyring *keyring.Keyring
	CA      *identity.CA
	// Replica is this replica's name, and OwnVersion returns the CA version of its certificate.
	Replica    string
	OwnVersion func() uint64
	// Bound lists the services and callers that obtain certificates by attestation.
	Bound func(context.Context) ([]identity.ID, error)
	// OldRootClients lists the connected relays, and their xDS clients (ROLE/NAME) that use a certificate from
	// the old root. Only the leader knows them, so they are part of its report in the store.
	OldRootClients func() (relays, clients []string)
	Log            *slog.Logger

	renewalAlerts atomic.Pointer[condition.Alerts]
}

// Sync adopts the stored state if it is newer than this replica's.
func (m *Manager) Sync(ctx context.Context) error {
	_, _, err := m.sync(ctx)
	return err
}

// sync is like Sync, and also returns the record and its version in the store.
func (m *Manager) sync(ctx context.Context) (rootsRecord, uint64, error) {
	rec, version, _, err := records.Get(ctx, m.Store, kindRoots, nameRoots)
	if err != nil || rec.Origin != m.CA.Origin() || rec.Version <= m.CA.Roots().Version {
		return rec, version, err
	}
	content, err := m.Keyring.Open(rec.Sealed, sealContext)
	if err != nil {
		const hint = "copy the secret key file from another replica or a backup; if it is lost, use --new-ca and join every role again"
		return rec, version, errcode.New(errcode.NeedsOperator, hint, "cannot decrypt the rotated CA: %v", err)
	}
	roots, err := m.CA.DecodeRoots(content)
	if err != nil {
		return rec, version, fmt.Errorf("cannot read the rotated CA: %w", err)
	}
	return rec, version, m.adopt(roots)
}

func (m *Manager) adopt(roots *identity.Roots) error {
	if err := m.CA.Adopt(roots); err != nil {
		return err
	}
	m.Log.Info("the CA changed", "phase", roots.Phase(), "version", roots.Version, "signer", m.CA.Fingerprint())
	return nil
}

// Discard deletes the stored state, so that this replica's CA directory replaces it.
func (m *Manager) Discard(ctx context.Context) error {
	var tx records.Tx
	tx.Add(records.Removal(kindRoots, nameRoots))
	return tx.Commit(ctx, m.Store)
}

// save stores roots if the record still has the given version.
func (m *Manager) save(ctx context.Context, roots *identity.Roots, version uint64) error {
	// Sealing may register the secret key. That write must not carry the request's audit record.
	sealCtx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()
	sealed, err := m.Keyring.Seal(sealCtx, m.CA.EncodeRoots(roots), sealContext)
	if err != nil {
		return err
	}
	tx := records.Tx{Transaction: store.Transaction{Essential: true}}
	records.Put(&tx, kindRoots, nameRoots, version, rootsRecord{Origin: m.CA.Origin(), Version: roots.Version, Sealed: sealed})
	return tx.Commit(ctx, m.Store)
}

// step moves the CA to its next phase, unless check returns an error for the current state.
func (m *Manager) step(ctx context.Context, check func(*identity.Roots) error) error {
	_, version, err := m.sync(ctx)
	if err != nil {
		return err
	}
	current := m.CA.Roots()
	if err := check(current); err != nil {
		return err
	}
	next, err := m.CA.NextRoots(current)
	if err == nil {
		err = m.save(ctx, next, version)
	}
	if store.AsConflict(err) != nil {
		return errcode.New(errcode.Conflict, "check `fairlead cluster ca status`", "another request changed the CA at the same time")
	}
	if err != nil {
		return err
	}
	if err := m.adopt(next); err != nil {
		m.Log.Warn("cannot apply the stored change of the CA; will retry", "error", err)
	}
	return nil
}

func refuse(reason, hint, format string, args ...any) error {
	return errcode.New(errcode.Conflict, hint, format, args...).WithReason(reason)
}

// Rotate adds a successor to the root with the given fingerprint. [Manager.Run] later makes it the signer.
func (m *Manager) Rotate(ctx context.Context, root string) error {
	return m.step(ctx, func(r *identity.Roots) error {
		if r.Phase() != identity.Stable {
			return refuse(ReasonWrongPhase, "check `fairlead cluster ca status`, and finish it with `fairlead cluster ca retire`",
				"a CA rotation is already in progress")
		}
		if current := credential.Fingerprint(r.Trusted[0]); root != current {
			return errcode.New(errcode.Invalid, "check `fairlead cluster ca status`", "cannot replace root %q: the current root is %s", root, current)
		}
		return nil
	})
}

// Retire stops trusting the old root. Unless force is set, it fails while anything depends on that root.
func (m *Manager) Retire(ctx context.Context, force bool) error {
	return m.step(ctx, func(r *identity.Roots) error {
		switch {
		case r.Phase() == identity.Stable:
			return refuse(ReasonWrongPhase, "start one with `fairlead cluster ca rotate`", "no CA rotation is in progress")
		case r.Phase() == identity.Distributing:
			return refuse(ReasonWrongPhase, "wait until `fairlead cluster ca status` shows the phase reissuing",
				"cannot retire the old root: it still signs certificates")
		case force:
			return nil
		}
		dependents, err := m.dependents(ctx, r)
		if err == nil && len(dependents) > 0 {
			return refuse(ReasonRootInUse, "`fairlead cluster ca status` lists them; renew, restart or revoke them, or add --force to lock them out",
				"cannot retire the old root: it may still be used by %s", summarize(dependents))
		}
		return err
	})
}

// Run follows the stored state and advances a rotation until ctx is done. Every replica calls it.
func (m *Manager) Run(ctx context.Context) error {
	var throttle logthrottle.Throttle
	p := poller{Manager: m}
	for retry.Sleep(ctx, pollInterval) {
		limited, cancel := context.WithTimeout(ctx, storeTimeout)
		err := p.poll(limited)
		cancel()
		if err == nil {
			throttle.RecordSuccess(time.Now())
		} else if ctx.Err() == nil && throttle.RecordFailure(time.Now()) {
			m.Log.Warn("cannot synchronize the CA with the store; will retry", "error", err, "hint", errcode.HintOf(err))
		}
	}
	return nil
}

// poller holds the state of [Manager.Run].
type poller struct {
	*Manager
	reported  replicaRecord // the latest report
	readable  uint64        // store version of the record that was last decrypted
	checkedAt time.Time     // when renewals were last checked

	distributing uint64    // the latest version that was seen in that phase
	seenAt       time.Time // when it was first seen
}

func (p *poller) poll(ctx context.Context) error {
	before := p.CA.Roots() // a concurrent step must not make the record look outdated
	rec, version, err := p.sync(ctx)
	roots := p.CA.Roots()
	if roots.Phase() != identity.Stable || rec.Origin == p.CA.Origin() && rec.Version > roots.Version {
		err = errors.Join(err, p.report(ctx, err))
	}
	if err != nil {
		return err
	}
	if p.needsRepair(rec, version, before) {
		p.Log.Warn("the store lacks the rotated CA, or cannot decrypt it; restoring it from this replica")
		return ignoreConflict(p.save(ctx, roots, version))
	}
	if roots.Phase() == identity.Distributing {
		return p.activateIfReady(ctx, roots)
	}
	if time.Since(p.checkedAt) < renewalCheckInterval {
		return nil
	}
	p.checkedAt = time.Now()
	return errors.Join(p.checkRenewals(ctx), p.deleteStaleReplicas(ctx))
}

// needsRepair reports whether the store was lost or restored, or the secret key was replaced.
func (p *poller) needsRepair(rec rootsRecord, version uint64, local *identity.Roots) bool {
	switch {
	case local.Version == 0, version != 0 && rec.Origin != p.CA.Origin():
		return false
	case rec.Version < local.Version:
		return true
	case version == p.readable:
		return false
	}
	_, err := p.Keyring.Open(rec.Sealed, sealContext)
	if err == nil {
		p.readable = version
	}
	return err != nil
}

// activateIfReady makes the new root the signer once it is distributed.
func (p *poller) activateIfReady(ctx context.Context, roots *identity.Roots) error {
	if p.distributing != roots.Version {
		p.distributing, p.seenAt = roots.Version, time.Now()
	}
	elapsed := max(time.Since(roots.Since), time.Since(p.seenAt)) // the clock may have been ahead
	if elapsed < minDistribution {
		return nil
	}
	dependents, err := p.dependents(ctx, roots)
	if err != nil {
		return err
	}
	for _, d := range dependents {
		isServer := d.Role == identity.Gateway || d.Role == identity.Host || d.Role == identity.Relay
		if d.Role == identity.Control || isServer && elapsed < maxDistribution {
			return nil
		}
	}
	return ignoreConflict(p.step(ctx, func(current *identity.Roots) error {
		if current.Version != roots.Version {
			return errcode.Conflict
		}
		return nil
	}))
}

// ignoreConflict returns nil if err means that another replica made the change first.
func ignoreConflict(err error) error {
	if store.AsConflict(err) != nil || errors.Is(err, errcode.Conflict) {
		return nil
	}
	return err
}
