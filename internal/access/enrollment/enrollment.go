// Package enrollment manages join tokens and issues, renews and revokes identities. It also stores the
// certificates that gateways obtain by ACME.
package enrollment

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	KindToken    = kind.New[identity.TokenRecord]("token") // join tokens, by ID
	KindIdentity = kind.New[IssuedIdentity]("identity")    // by ROLE.NAME
)

// CA signs identity certificates.
type CA interface {
	Sign(csrPEM []byte, id identity.ID, opts ...identity.SignOption) ([]byte, error)
	SignAssignment(payload []byte) (string, error)
	VerifyAssignment(token string) ([]byte, error)
	// Bundle returns the trusted roots as PEM.
	Bundle() []byte
	// Fingerprint returns the SHA-256 hash of the signing root's public key, in hex.
	Fingerprint() string
	TrustDomain() string
}

// Service issues and revokes identities. Its methods read the authenticated caller from the context,
// and return certificates in PEM format.
type Service struct {
	Store *table.DB
	CA    CA
	// SyncCA, if set, brings CA up to date with the other replicas. It is called before signing.
	SyncCA func(context.Context) error
	// Revocations is this server's copy of the revocation list.
	Revocations *identity.RevocationList
	// Subscribed reports whether an identity is subscribed to endpoint updates.
	Subscribed func(role identity.Role, name string) bool
	// CheckAssigned returns an error unless the host runs that revision of the service.
	CheckAssigned func(ctx context.Context, host, service, revisionUID string) error
	// ApplicationOf, if set, returns the application of a workload's revision, or "".
	ApplicationOf func(ctx context.Context, service, revisionUID string) (string, error)
	// IsRelayHost reports whether an admin has set a host name aside for relays. If it is nil, none is.
	IsRelayHost func(host string) bool
	// IsControlPlaneHost, if set, reports whether clients verify the control plane by this host name.
	IsControlPlaneHost func(ctx context.Context, host string) (bool, error)
	Now                func() time.Time
	Log                *slog.Logger

	// peerRevocations has one entry per connected gateway or relay. The key (*[]string) points to the
	// revocation list that it reported, and is unique per connection. The value is its identity.Peer.
	peerRevocations sync.Map
}

func peerName(ctx context.Context) string { return identity.PeerFromContext(ctx).ID.Name }

// Renew issues a new certificate for the caller's identity, even if the current one has expired.
// A service cannot renew its own, so a copy of its key is useful only until it expires.
// A relay may request a hostName for its certificate.
func (s *Service) Renew(ctx context.Context, csr []byte, hostName string) ([]byte, error) {
	p := identity.PeerFromContext(ctx)
	if p.Anonymous() || p.Local {
		return nil, errcode.New(errcode.Unauthenticated, "join with a token", "cannot renew an identity without a client certificate")
	}
	if p.ID.Role == identity.Control {
		return nil, errcode.New(errcode.Forbidden, "", "control-plane certificates cannot be renewed remotely")
	}
	if p.Attestation.Binding != "" {
		return nil, errcode.New(errcode.Forbidden, "use --attest, or `fairlead identity attest DIR --watch`",
			"the certificate of %s is renewed only by attesting again", p.ID)
	}
	if p.ID.Role == identity.Service {
		return nil, errcode.New(errcode.Forbidden, "read the renewed files in $FAIRLEAD_IDENTITY", "the certificate of %s is renewed only by its host", p.ID)
	}
	cert, leaf, err := s.signForHost(ctx, csr, p.ID, hostName)
	if err != nil {
		return nil, err
	}
	// Check the store, because this replica's revocation list may be a second out of date.
	if err := s.checkNotRevoked(ctx, p.ID.Role, p.ID.Name); err != nil {
		return nil, err
	}
	if err := s.recordRenewal(ctx, p, leaf); err != nil {
		return nil, err
	}
	if hostName != "" {
		s.Log.Info("certificate issued for a host name", "identity", p.ID.String(), "host", hostName)
	}
	return cert, nil
}

// IssueAgentWorkload issues a certificate for one of the calling agent's workloads. It is revoked with the agent
// or its binding.
func (s *Service) IssueAgentWorkload(ctx context.Context, workload string, csr []byte) ([]byte, error) {
	p := identity.PeerFromContext(ctx)
	if p.ID.Role != identity.Agent || p.Expired {
		return nil, errcode.New(errcode.Forbidden, "", "only an agent with a valid certificate can request one for a workload")
	}
	if err := identity.CheckName(workload); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	if err := s.checkNotRevoked(ctx, p.ID.Role, p.ID.Name); err != nil {
		return nil, err
	}
	cert, _, err := s.sign(ctx, csr, p.ID, identity.ForAgentWorkload(workload), identity.Attested(p.Attestation))
	return cert, err
}

// signForHost is like sign, and adds host to the certificate if it is set and the role may have it. Clients
// such as curl check only the host name, so a relay must not get one that a replica has or may get later.
func (s *Service) signForHost(ctx context.Context, csr []byte, id identity.ID, host string, opts ...identity.SignOption) ([]byte, *x509.Certificate, error) {
	switch ip := net.ParseIP(host); {
	case host == "":
		return s.sign(ctx, csr, id, opts...)
	case id.Role != identity.Relay:
		return nil, nil, errcode.New(errcode.Forbidden, "", "only relays can request a host name")
	case validate.Address(net.JoinHostPort(host, "1")) != nil || ip.IsUnspecified() || ip.IsMulticast():
		return nil, nil, errcode.New(errcode.Invalid, "check the relay's --advertise", "%q is not the DNS name or IP address of a machine", host)
	case s.IsRelayHost == nil || !s.IsRelayHost(host):
		return nil, nil, errcode.New(errcode.Forbidden, "give the relay a name or address that no replica will have, and start every replica "+
			"with --relay-host for it; only gRPC's xDS clients need this", "%s is not a name for relays", host)
	case s.IsControlPlaneHost != nil: // a replica may have been started with another list
		if taken, err := s.IsControlPlaneHost(ctx, host); err != nil {
			return nil, nil, err
		} else if taken {
			return nil, nil, errcode.New(errcode.Forbidden, "set the relay's --advertise to a DNS name of its own", "%s is a name of the control plane", host)
		}
	}
	return s.sign(ctx, csr, id, append(opts, identity.WithAltNames(host))...)
}

// IssueCaller issues a certificate for a client that does not run on a Fairlead host. If the name is
// already in use, it fails unless reissue is set.
func (s *Service) IssueCaller(ctx context.Context, name string, csr []byte, reissue bool) ([]byte, error) {
	if err := identity.CheckName(name); err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	id := identity.ID{TrustDomain: s.CA.TrustDomain(), Role: identity.Caller, Name: name}
	cert, leaf, err := s.sign(ctx, csr, id)
	if err != nil {
		return nil, err
	}
	if err := s.claimName(ctx, id, leaf, "", reissue); err != nil {
		return nil, err
	}
	s.Log.Info("caller identity issued", "identity", id.String(), "by", peerName(ctx))
	return cert, nil
}

// IssueService issues a service's certificate to a host that runs the given revision of it.
func (s *Service) IssueService(ctx context.Context, name, revisionUID string, csr []byte) ([]byte, error) {
	p := identity.PeerFromContext(ctx)
	if p.ID.Role != identity.Host {
		return nil, errcode.New(errcode.Forbidden, "", "only hosts can request service identities")
	}
	if err := naming.CheckServiceName(name); err != nil {
		return nil, err
	}
	if err := s.CheckAssigned(ctx, p.ID.Name, name, revisionUID); err != nil {
		return nil, err
	}
	if err := s.checkNotRevoked(ctx, identity.Service, name); err != nil {
		return nil, err
	}
	uid, err := s.workloadUID(ctx, name)
	if err != nil {
		return nil, err
	}
	// If the service was deleted meanwhile, uid may be the one that its successor will have.
	if err := s.CheckAssigned(ctx, p.ID.Name, name, revisionUID); err != nil {
		return nil, err
	}
	id := identity.ID{TrustDomain: s.CA.TrustDomain(), Role: identity.Service, Name: name}
	var application string
	if s.ApplicationOf != nil {
		if application, err = s.ApplicationOf(ctx, name, revisionUID); err != nil {
			return nil, err
		}
	}
	cert, _, err := s.sign(ctx, csr, id, identity.ForHost(p.ID.Name), identity.ForWorkload(uid), identity.InApplication(application))
	return cert, err
}

// IssuedIdentity records that a certificate was issued for an identity, which reserves its name.
type IssuedIdentity struct {
	Role  identity.Role `json:"role"`
	Name  string        `json:"name"`
	At    time.Time     `json:"at"` // most recent issue
	By    string        `json:"by,omitempty"`
	Token string        `json:"token,omitempty"` // ID of the join token, if one was used
	Owner string        `json:"owner,omitempty"` // the workload, if it joined by attestation
	Count uint32        `json:"count"`           // times issued, excluding renewals

	// Expires and CAVersion describe the latest certificate. A caller's are updated only in a CA rotation.
	Expires   time.Time `json:"expires,omitzero"`
	CAVersion uint64    `json:"caVersion,omitempty"`
}

// recordName names an identity's records of kinds KindIdentity and identity.KindRevocation.
func recordName(role identity.Role, name string) string { return string(role) + "." + name }

// claimName reserves an identity's name in the store. Of several concurrent claims, only one
// succeeds. A name that is already in use is an error unless reissue is set. tokenID is the join
// token, if any.
func (s *Service) claimName(ctx context.Context, id identity.ID, leaf *x509.Certificate, tokenID string, reissue bool) error {
	if err := s.checkNotRevoked(ctx, id.Role, id.Name); err != nil {
		return err
	}
	key := recordName(id.Role, id.Name)
	rec, version, found, err := records.Get(ctx, s.Store, KindIdentity, key)
	switch {
	case err != nil:
		return err
	case tokenID != "" && rec.Token == tokenID: // a retry of the same join
		return s.updateRecord(ctx, id, func(rec *IssuedIdentity) {
			if version := credential.CAVersion(leaf); version != rec.CAVersion {
				rec.Expires, rec.CAVersion = leaf.NotAfter, version
			}
		})
	case found && !reissue && tokenID != "":
		return nameInUseError(id.Role, id.Name)
	case found && !reissue:
		return errcode.New(errcode.Exists,
			"to renew it, run `fairlead identity renew DIR`; to issue it for another key, add --reissue; "+
				"if the key is lost or stolen, run `fairlead identity revoke "+id.Name+"` and use a new name",
			"the identity of caller %s was already issued on %s by %s", id.Name, rec.At.UTC().Format("2006-01-02 15:04 UTC"), cmp.Or(rec.By, "an unknown user"))
	}
	var tx records.Tx
	tx.RequireVersion(identity.KindRevocation, key, 0)
	records.Put(&tx, KindIdentity, key, version, IssuedIdentity{
		Role: id.Role, Name: id.Name, At: s.Now(), By: peerName(ctx), Token: tokenID, Count: rec.Count + 1,
		Expires: leaf.NotAfter, CAVersion: credential.CAVersion(leaf),
	})
	err = tx.Commit(ctx, s.Store)
	if store.AsConflict(err) != nil {
		return errcode.New(errcode.Conflict, "check `fairlead get identities` and try again",
			"%s was issued or revoked by a concurrent request", id)
	}
	return err
}

// IsAttested reports whether a name belongs to a workload that joined by attestation.
func (s *Service) IsAttested(ctx context.Context, role identity.Role, name string) (bool, error) {
	rec, _, _, err := records.Get(ctx, s.Store, KindIdentity, recordName(role, name))
	return rec.Owner != "", err
}

// List returns the records of issued and revoked identities.
func (s *Service) List(ctx context.Context) ([]IssuedIdentity, []identity.Revocation, error) {
	issued, err := records.List(ctx, s.Store, KindIdentity, "")
	if err != nil {
		return nil, nil, err
	}
	revoked, err := records.List(ctx, s.Store, identity.KindRevocation, "")
	return issued, revoked, err
}

// Maintain deletes expired join tokens and the revocations of deleted workloads, and releases the names of
// stopped workloads.
func (s *Service) Maintain(ctx context.Context) error {
	return errors.Join(s.DeleteExpiredTokens(ctx), s.ForgetDeletedWorkloads(ctx), s.ReleaseExpiredNames(ctx))
}

// prune deletes up to 100 obsolete records of a kind. It keeps corrupt ones.
func prune[T any](ctx context.Context, st store.Store, k kind.Of[T], obsolete func(T) bool) error {
	docs, _, err := st.List(ctx, store.Query{Kind: k.Name})
	var tx records.Tx
	for _, d := range docs {
		if v, corrupt := k.Decode(d.Body); corrupt == nil && len(tx.Writes) < 100 && obsolete(v) {
			tx.DeleteDocument(d)
		}
	}
	return cmp.Or(err, tx.Commit(ctx, st))
}
