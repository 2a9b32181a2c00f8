package enrollment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// checkNotRevoked returns a Forbidden error if the store has a revocation for the identity.
func (s *Service) checkNotRevoked(ctx context.Context, role identity.Role, name string) error {
	rec, _, found, err := records.Get(ctx, s.Store, identity.KindRevocation, recordName(role, name))
	if err != nil || !found {
		return err
	}
	return errcode.New(errcode.Forbidden, "use a new name; revoked names cannot be reused",
		"the identity of %s %s was revoked on %s by %s", role, name, rec.At.UTC().Format("2006-01-02 15:04 UTC"), cmp.Or(rec.By, "an unknown user"))
}

// Revoke permanently revokes the identity that subject names as "ROLE/NAME".
func (s *Service) Revoke(ctx context.Context, subject, reason string) (identity.ID, error) {
	const maxReason = 500
	role, name, err := identity.ParseRevocable(subject)
	if err != nil {
		return identity.ID{}, errcode.Wrap(errcode.Invalid, "use ROLE/NAME; `fairlead identity revoke --help` lists the roles", err)
	}
	id := identity.ID{TrustDomain: s.CA.TrustDomain(), Role: role, Name: name}
	reason = strings.ToValidUTF8(reason[:min(len(reason), maxReason)], "")
	return id, s.RevokeInTransaction(ctx, role, name, reason, func(w ...store.Write) error {
		tx := records.Tx{Transaction: store.Transaction{Writes: w, Essential: true}}
		return tx.Commit(ctx, s.Store)
	})
}

// CheckIssued returns an error if the store has no trace of the identity that subject names. Revoking a mistyped
// name would leave the intended one valid. isWorkload reports whether a name may have a service's certificate.
func (s *Service) CheckIssued(ctx context.Context, subject string, isWorkload func(name string) bool) error {
	role, name, err := identity.ParseRevocable(subject)
	switch {
	case err != nil, role == identity.Operator: // Revoke reports the former, and the latter has no records
		return nil
	case s.Revocations.Contains(identity.ID{Role: role, Name: name}), role == identity.Service && isWorkload(name):
		return nil
	}
	if _, err = s.Store.Get(ctx, records.Key(KindIdentity, recordName(role, name))); !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return errcode.New(errcode.NotFound, "use a ROLE/NAME from `fairlead get identities`; if its record was lost or has expired, add --force",
		"there is no record of the identity %s/%s", role, name)
}

// RevokeInTransaction revokes an identity by passing the necessary writes to commit, which must store
// them. If the identity is already revoked, commit receives no writes and the original record stays.
func (s *Service) RevokeInTransaction(
	ctx context.Context, role identity.Role, name, reason string, commit func(...store.Write) error,
) error {
	key := records.Key(identity.KindRevocation, recordName(role, name))
	if _, err := s.Store.Get(ctx, key); err == nil {
		return commit()
	} else if !errors.Is(err, store.ErrNotFound) {
		return err
	}
	rec := identity.Revocation{Role: role, Name: name, At: s.Now(), By: peerName(ctx), Reason: reason}
	if err := commit(records.Replacement(identity.KindRevocation, key.Name, rec)); err != nil {
		return err
	}
	s.Store.OnCommit(ctx, func() {
		subject := string(role) + "/" + name
		s.Log.Info("identity revoked", "identity", subject, "by", rec.By, "reason", reason)
		if err := s.Revocations.Add([]string{subject}); err != nil {
			s.Log.Warn("cannot save the local copy of the revocation list; will retry", "error", err)
		}
	})
	return nil
}

// ErrRevocationsNotSaved means that all revocations are in effect, but persisting them failed.
var ErrRevocationsNotSaved = errors.New("cannot save revocations")

// SyncRevocations copies missing revocations both ways between the store and this server's local
// list. The store can lack some if it was restored from a backup taken before they were made.
func (s *Service) SyncRevocations(ctx context.Context) error {
	local, _ := s.Revocations.List() // before the store, so a concurrent revocation does not look lost
	docs, _, err := s.Store.List(ctx, store.Query{Kind: identity.KindRevocation.Name})
	if err != nil {
		return err
	}
	stored := make(map[string]bool, len(docs))
	for _, d := range docs {
		stored[strings.Replace(d.Name, ".", "/", 1)] = true // the key, in case the body is corrupt
	}
	deleted, listErr := s.deletedSubjects(ctx)
	err = s.Revocations.Add(slices.AppendSeq(deleted, maps.Keys(stored)))
	if listErr != nil {
		return listErr
	}
	for _, subject := range local {
		if stored[subject] || identity.IsDeleted(subject) {
			continue
		}
		_, restoreErr := s.Revoke(ctx, subject, "missing from the store; recovered from the replica's local copy")
		err = cmp.Or(err, restoreErr)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRevocationsNotSaved, err)
	}
	return nil
}

// TrackPeerRevocations records the identities ("ROLE/NAME") that a gateway or relay treats as
// revoked. Until stop is called, [Service.Alerts] reports those missing from the control plane's own
// list.
func (s *Service) TrackPeerRevocations(peer identity.Peer, subjects []string) (stop func()) {
	s.peerRevocations.Store(&subjects, peer)
	return func() { s.peerRevocations.Delete(&subjects) }
}

// Alerts reports revocations that a connected gateway or relay enforces but the control plane lacks.
// This happens when the control plane's whole data directory is restored from a backup.
func (s *Service) Alerts() (alerts condition.Alerts) {
	const maxListed = 10
	for subjects, peer := range s.peerRevocations.Range {
		var lost []string
		for _, subject := range *subjects.(*[]string) {
			role, name, err := identity.ParseRevocable(subject)
			if err == nil && !s.Revocations.Contains(identity.ID{Role: role, Name: name}) {
				lost = append(lost, subject)
			}
		}
		if len(lost) > 0 {
			alerts.Raise(condition.RevocationsMissing, "The control plane lacks {count} of the revocations that {peer} enforces, "+
				"probably after a restore: {identities}. Run `fairlead identity revoke --force` for each.",
				len(lost), peer, lost[:min(len(lost), maxListed)])
		}
	}
	slices.SortFunc(alerts, func(a, b condition.Alert) int { return strings.Compare(a.Message, b.Message) })
	return slices.CompactFunc(alerts, func(a, b condition.Alert) bool { return maps.Equal(a.Details, b.Details) })
}
