package enrollment

import (
	"context"
	"crypto/x509"
	"encoding/json"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// syncCA keeps a replica that lags behind a CA rotation from signing with an outdated root.
func (s *Service) syncCA(ctx context.Context) error {
	if s.SyncCA == nil {
		return nil
	}
	if err := s.SyncCA(ctx); err != nil {
		return errcode.New(errcode.Unavailable, "retry, or use another replica", "cannot load the current CA: %v", err)
	}
	return nil
}

// sign issues a certificate. It returns the chain as PEM, and its leaf.
func (s *Service) sign(ctx context.Context, csr []byte, id identity.ID, opts ...identity.SignOption) ([]byte, *x509.Certificate, error) {
	if err := s.syncCA(ctx); err != nil {
		return nil, nil, err
	}
	cert, err := s.CA.Sign(csr, id, opts...)
	if err != nil {
		return nil, nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	chain, err := credential.ParseCerts(cert)
	if err != nil {
		return nil, nil, err
	}
	return cert, chain[0], nil
}

// recordRenewal notes a renewed certificate in the record of its identity. It fails only if the
// certificate is the peer's first at a new CA version, because a rotation then waits for the record.
func (s *Service) recordRenewal(ctx context.Context, p identity.Peer, leaf *x509.Certificate) error {
	version := credential.CAVersion(leaf)
	if version != p.CAVersion {
		s.Log.Info("certificate renewed for a CA rotation", "identity", p.ID.String(), "serial", p.Serial, "version", version)
	}
	if p.ID.Role == identity.Operator {
		return nil // it has no record
	}
	err := s.updateRecord(ctx, p.ID, func(rec *IssuedIdentity) {
		if p.ID.Role == identity.Caller && rec.CAVersion == version && !rec.Expires.IsZero() {
			return // many processes may share a caller's identity
		}
		rec.Expires = leaf.NotAfter
		if p.ID.Role != identity.Host { // see RenewAssignments
			rec.CAVersion = version
		}
	})
	if err != nil && version == p.CAVersion {
		s.Log.Warn("cannot record a renewal", "identity", p.ID.String(), "error", err)
		return nil
	}
	return err
}

// updateRecord changes the record of an identity. It recreates one that the store has lost.
func (s *Service) updateRecord(ctx context.Context, id identity.ID, change func(*IssuedIdentity)) (err error) {
	key := recordName(id.Role, id.Name)
	for range 3 {
		old, version, found, getErr := records.Get(ctx, s.Store, KindIdentity, key)
		if getErr != nil {
			return getErr
		}
		rec := old
		if !found {
			rec = IssuedIdentity{Role: id.Role, Name: id.Name, At: s.Now(), By: "renewal", Count: 1}
		}
		if change(&rec); rec == old {
			return nil
		}
		if err = records.Save(ctx, s.Store, KindIdentity, key, version, rec); store.AsConflict(err) == nil {
			break
		}
	}
	return err
}

// RenewAssignments signs the calling host's assignment tokens with the current root, and for the address
// with which the host was last admitted. The result is empty for a token that no trusted root signed for this
// host. A nonzero version records that all of the host's certificates and tokens have reached that CA version.
func (s *Service) RenewAssignments(ctx context.Context, tokens []string, version uint64) ([]string, error) {
	host := identity.PeerFromContext(ctx)
	if host.ID.Role != identity.Host {
		return nil, errcode.New(errcode.Forbidden, "", "only hosts can renew assignments")
	}
	if version > host.CAVersion {
		return nil, errcode.New(errcode.Invalid, "", "the host's own certificate has not reached CA version %d", version)
	}
	if err := s.syncCA(ctx); err != nil {
		return nil, err
	}
	admitted, _, _, err := records.Get(ctx, s.Store, service.KindHost, host.ID.Name)
	if err != nil {
		return nil, err
	}
	renewed := make([]string, len(tokens))
	for i, token := range tokens {
		var placement fleet.Placement
		payload, err := s.CA.VerifyAssignment(token)
		if err != nil || json.Unmarshal(payload, &placement) != nil || placement.Host != host.ID.Name {
			continue
		}
		if placement.IP != "" && admitted.IP != "" && placement.IP != admitted.IP {
			placement.IP = admitted.IP
			payload, _ = json.Marshal(placement) // it cannot fail
		}
		if renewed[i], err = s.CA.SignAssignment(payload); err != nil {
			return nil, err
		}
	}
	if version == 0 {
		return renewed, nil
	}
	return renewed, s.updateRecord(ctx, host.ID, func(rec *IssuedIdentity) { rec.CAVersion = version })
}
