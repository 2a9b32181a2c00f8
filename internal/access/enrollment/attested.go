package enrollment

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Grant describes the certificate that a binding gives to a verified workload.
type Grant struct {
	Role identity.Role
	Name string
	// Names lists every name that the workload may use. Revoking any of them locks it out.
	Names []string
	// Owner identifies the workload, if it must be the only one with this name.
	Owner       string
	Attestation identity.Attestation
	CSR         []byte
	HostName    string // optional, as in Renew
}

// IssueAttested issues a short-lived certificate, which [Service.Renew] does not renew.
func (s *Service) IssueAttested(ctx context.Context, g Grant) ([]byte, error) {
	for _, name := range g.Names {
		if err := s.checkNotRevoked(ctx, g.Role, name); err != nil {
			return nil, err
		}
	}
	opts := []identity.SignOption{identity.Attested(g.Attestation)}
	if g.HostName != "" {
		if err := s.checkHostName(g.Role, g.HostName); err != nil {
			return nil, err
		}
		opts = append(opts, identity.WithAltNames(g.HostName))
	}
	cert, leaf, err := s.sign(ctx, g.CSR, identity.ID{TrustDomain: s.CA.TrustDomain(), Role: g.Role, Name: g.Name}, opts...)
	if err != nil {
		return nil, err
	}
	if g.Owner != "" {
		if err := s.claimForOwner(ctx, g, credential.CAVersion(leaf)); err != nil {
			return nil, err
		}
	}
	return cert, nil
}

// claimForOwner reserves a name for a workload, unless a join token or another workload has used it.
func (s *Service) claimForOwner(ctx context.Context, g Grant, caVersion uint64) error {
	key := issuedRecordKey(g.Role, g.Name)
	rec, version, found, err := records.Get(ctx, s.Store, KindIdentity, key.Name)
	if err == nil && !found {
		err = s.checkNameUnused(ctx, g.Role, g.Name)
	}
	if errors.Is(err, errcode.Exists) || err == nil && found && rec.Owner != g.Owner {
		return errcode.New(errcode.Exists, "rename the pod, or set --name to POD.SOURCE", "%s %q already exists, and belongs to another workload", g.Role, g.Name)
	}
	if err != nil {
		return err
	}
	var tx records.Tx
	records.Put(&tx, KindIdentity, key.Name, version, IssuedIdentity{Role: g.Role, Name: g.Name, At: s.Now(), By: "attestation", Owner: g.Owner, Count: 1, CAVersion: caVersion})
	return tx.Commit(ctx, s.Store)
}

// Reserve prepares to bind the name of a service or caller. It adds a write to tx if one is needed to
// keep join tokens from claiming the name.
func (s *Service) Reserve(ctx context.Context, tx *records.Tx, role identity.Role, name string) error {
	if err := s.checkNotRevoked(ctx, role, name); err != nil || role != identity.Caller {
		return err
	}
	key := issuedRecordKey(role, name)
	_, err := s.Store.Get(ctx, key)
	if errors.Is(err, store.ErrNotFound) {
		records.Put(tx, KindIdentity, key.Name, 0, IssuedIdentity{Role: role, Name: name, At: s.Now(), By: peerName(ctx), Count: 1})
		return nil
	}
	return err
}

// ReleaseExpiredNames frees up to 100 names whose workloads have not attested for a day, so that
// replaced pods do not accumulate. A gateway or prober keeps its name while it is a member.
func (s *Service) ReleaseExpiredNames(ctx context.Context) error {
	docs, _, err := s.Store.List(ctx, store.Query{Kind: KindIdentity.Name})
	if err != nil {
		return err
	}
	var tx records.Tx
	for _, d := range docs {
		var rec IssuedIdentity
		if json.Unmarshal(d.Body, &rec) != nil || rec.Owner == "" || s.Now().Sub(rec.At) < 24*time.Hour || len(tx.Writes) == 100 {
			continue
		}
		if kind := recordKindByRole[rec.Role]; kind != "" {
			if _, err := s.Store.Get(ctx, store.Key{Kind: kind, Name: rec.Name}); !errors.Is(err, store.ErrNotFound) {
				continue
			}
		}
		tx.DeleteDocument(d)
	}
	return tx.Commit(ctx, s.Store)
}
