package carotation

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	reportInterval = 5 * time.Second
	// replicaTimeout is the age at which a report means that its replica has stopped. A replica loads
	// the stored state before it serves again.
	replicaTimeout = 30 * time.Second
)

// Reason explains how an identity is behind the CA.
type Reason string

// The reasons of a [Dependent].
const (
	// OldBundle means that it lacks the new root or, after retirement, still trusts the old one.
	OldBundle Reason = "OldBundle"
	// OldCertificate means that the old root signed its certificate, or one that a host holds for a service.
	OldCertificate Reason = "OldCertificate"
	// OldConnection means that an xDS client is connected with a certificate from the old root, even if the
	// identity has been renewed.
	OldConnection Reason = "OldConnection"
	// RelayDisconnected means that a relay cannot report which root its xDS clients use.
	RelayDisconnected Reason = "RelayDisconnected"
	// AttestedCertificates means that the old root may have signed certificates for a binding. Those are
	// not recorded, so they count until they have expired.
	AttestedCertificates Reason = "AttestedCertificates"
	// ReplicaBehind means that a control-plane replica has not applied the current phase.
	ReplicaBehind Reason = "ReplicaBehind"
	// LockedOut means that its root was retired, so it must join again or be reissued.
	LockedOut Reason = "LockedOut"
)

// Dependent is an identity that has not caught up with the CA's phase.
type Dependent struct {
	Role   identity.Role
	Name   string
	Reason Reason
	Until  time.Time // for AttestedCertificates
	Error  string    // for ReplicaBehind; may be empty
}

// Status returns the CA's state and the identities that have not caught up with it.
func (m *Manager) Status(ctx context.Context) (*identity.Roots, []Dependent, error) {
	if err := m.Sync(ctx); err != nil {
		return nil, nil, err
	}
	roots := m.CA.Roots()
	dependents, err := m.dependents(ctx, roots)
	return roots, dependents, err
}

func (m *Manager) dependents(ctx context.Context, roots *identity.Roots) ([]Dependent, error) {
	if roots.Version == 0 {
		return nil, nil
	}
	out, relays, err := m.reportedDependents(ctx, roots)
	if err != nil {
		return nil, err
	}
	// Operator credentials are not recorded, but an operator must not lock itself out.
	if p := identity.PeerFromContext(ctx); p.ID.Role == identity.Operator && !p.Local &&
		roots.Phase() == identity.Reissuing && p.CAVersion < roots.Version {
		out = append(out, Dependent{Role: p.ID.Role, Name: p.ID.Name, Reason: OldCertificate})
	}
	bound, err := m.Bound(ctx)
	if err != nil {
		return nil, err
	}
	isBound := map[identity.ID]bool{}
	until := roots.Since.Add(identity.AttestedLifetime)
	for _, id := range bound {
		if !isBound[id] && roots.Phase() == identity.Reissuing && time.Now().Before(until) {
			out = append(out, Dependent{Role: id.Role, Name: id.Name, Reason: AttestedCertificates, Until: until})
		}
		isBound[id] = true
	}
	issued, err := m.activeIdentities(ctx)
	for _, rec := range issued {
		// The record of a bound caller only reserves its name, unless a certificate was issued directly.
		reserved := isBound[identity.ID{Role: rec.Role, Name: rec.Name}] && rec.Expires.IsZero()
		reason := reasonFor(rec.CAVersion, roots)
		// An identity that an earlier rotation locked out does not delay this one.
		if rec.CAVersion < roots.Version && !reserved && (reason != LockedOut || roots.Phase() == identity.Stable) {
			out = append(out, Dependent{Role: rec.Role, Name: rec.Name, Reason: reason})
		} else if rec.Role == identity.Relay && rec.CAVersion == roots.Version && roots.Phase() == identity.Reissuing &&
			rec.Owner == "" && !slices.Contains(relays, rec.Name) { // an attested relay is a pod, which was probably replaced
			out = append(out, Dependent{Role: rec.Role, Name: rec.Name, Reason: RelayDisconnected})
		}
	}
	return out, err
}

// reasonFor classifies a certificate that was issued at an earlier version than that of roots.
func reasonFor(issuedAt uint64, roots *identity.Roots) Reason {
	switch {
	case issuedAt < roots.OldestTrustedVersion():
		return LockedOut
	case roots.Phase() == identity.Reissuing:
		return OldCertificate
	}
	return OldBundle
}

// activeIdentities lists the issued identities, except those that are revoked or can never be renewed.
func (m *Manager) activeIdentities(ctx context.Context) ([]enrollment.IssuedIdentity, error) {
	issued, revocations, err := (&enrollment.Service{Store: m.Store}).List(ctx)
	revoked := map[identity.ID]bool{}
	for _, r := range revocations {
		revoked[identity.ID{Role: r.Role, Name: r.Name}] = true
	}
	return slices.DeleteFunc(issued, func(rec enrollment.IssuedIdentity) bool {
		return revoked[identity.ID{Role: rec.Role, Name: rec.Name}] || rec.Owner != "" && time.Since(rec.At) > identity.AttestedLifetime
	}), err
}

// summarize names the first few dependents.
func summarize(dependents []Dependent) string {
	const maxListed = 5
	var names []string
	for _, d := range dependents[:min(len(dependents), maxListed)] {
		if name := string(d.Role) + "/" + d.Name; !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(dependents) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), len(dependents)-maxListed)
	}
	return strings.Join(names, ", ")
}

// replicaRecord is a replica's report of its progress.
type replicaRecord struct {
	Name           string    `json:"name"`
	Version        uint64    `json:"version"`
	Error          string    `json:"error,omitempty"`
	At             time.Time `json:"at"`
	Relays         []string  `json:"relays,omitempty"`
	OldRootClients []string  `json:"oldRootClients,omitempty"`
}

// report stores this replica's version, and the error that keeps it from advancing.
func (p *poller) report(ctx context.Context, cause error) error {
	rec := replicaRecord{Name: p.Replica, Version: p.OwnVersion(), At: p.reported.At}
	if cause != nil {
		rec.Error = cause.Error()
	}
	if relays, clients := p.OldRootClients(); len(relays) > 0 {
		rec.Relays, rec.OldRootClients = relays, clients[:min(len(clients), identity.MaxOldRootClients)]
	}
	if reflect.DeepEqual(rec, p.reported) && time.Since(rec.At) < reportInterval {
		return nil
	}
	rec.At = time.Now()
	tx := records.Tx{Transaction: store.Transaction{Essential: true}}
	records.Overwrite(&tx, kindReplica, p.Replica, rec)
	if err := tx.Commit(ctx, p.Store); err != nil {
		return err
	}
	p.reported = rec
	return nil
}

// reportedDependents returns the replicas that are behind and the clients that replicas report, and the
// relays that the reports cover.
func (m *Manager) reportedDependents(ctx context.Context, roots *identity.Roots) (out []Dependent, relays []string, _ error) {
	replicas, err := records.List(ctx, m.Store, kindReplica, "")
	for _, r := range replicas {
		// A replica stops reporting when it has applied the retirement, so only an error counts then.
		if r.Version < roots.Version && time.Since(r.At).Abs() < replicaTimeout && (roots.Phase() != identity.Stable || r.Error != "") {
			out = append(out, Dependent{Role: identity.Control, Name: r.Name, Reason: ReplicaBehind, Error: r.Error})
		}
		if roots.Phase() == identity.Reissuing && time.Since(r.At).Abs() < replicaTimeout {
			relays = append(relays, r.Relays...)
			for _, client := range r.OldRootClients {
				role, name, _ := strings.Cut(client, "/")
				out = append(out, Dependent{Role: identity.Role(role), Name: name, Reason: OldConnection})
			}
		}
	}
	return out, relays, err
}

func (m *Manager) deleteStaleReplicas(ctx context.Context) error {
	docs, _, err := m.Store.List(ctx, store.Query{Kind: kindReplica.Name})
	if err != nil {
		return err
	}
	var tx records.Tx
	for _, d := range docs {
		if r, err := kindReplica.Decode(d.Body); err != nil || time.Since(r.At).Abs() > replicaTimeout {
			tx.DeleteDocument(d)
		}
	}
	return ignoreConflict(tx.Commit(ctx, m.Store))
}
