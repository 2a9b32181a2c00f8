package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// Peer is the authenticated remote side of a connection. The zero value is an anonymous peer.
type Peer struct {
	ID        ID
	Expired   bool // the certificate has expired or is not yet valid, so the peer may only renew it
	NotAfter  time.Time
	Serial    string // certificate serial number, in hex
	CAVersion uint64 // of the certificate; see credential.CAVersion
	Local     bool   // authenticated by the permissions of a Unix socket
	Host      string // for a service identity, the host to which it was issued
	UID       string // for a service identity that a host holds, the workload's unique ID
	Workload  string // for the role [AgentWorkload]
	Address   string // the client's HOST:PORT or "local", also if a standby forwarded the call

	// Application is that of a service identity's workload, if a host holds it.
	Application string
	// IssuedAhead is how far in the future the certificate was issued, if it is not yet valid.
	IssuedAhead time.Duration
	Attestation Attestation
	// User is set if the peer presented a bearer token. ID.Role is then [User].
	User *UserInfo
}

// User is the role of a person or CI system that presented a bearer token. No certificate has it.
const User Role = "user"

// AgentWorkload is the role of a peer whose certificate is for agent/NAME/WORKLOAD. Its ID has the agent's
// name, but not its role, so it gets none of the agent's access.
const AgentWorkload Role = "agent-workload"

// Caller returns the peer as caller policies name it.
func (p Peer) Caller() authz.Caller {
	if p.ID.Role == AgentWorkload {
		return authz.Caller{Role: authz.RoleAgent, Name: p.ID.Name, Workload: p.Workload}
	}
	return authz.Caller{Role: string(p.ID.Role), Name: p.ID.Name}
}

// UserInfo describes a user's authenticated credential.
type UserInfo struct {
	Grants rbac.Grants
	// Credential identifies the token in audit records. It is not secret.
	Credential string
}

// Grants returns the peer's user roles. An operator certificate and the local socket have the admin
// role. Other certificates have none.
func (p Peer) Grants() rbac.Grants {
	switch {
	case p.User != nil:
		return p.User.Grants
	case p.ID.Role == Operator && !p.Expired:
		return rbac.Grants{{Role: rbac.Admin}}
	}
	return nil
}

// Anonymous reports whether the peer presented no identity.
func (p Peer) Anonymous() bool { return p.ID.IsZero() }

func (p Peer) String() string {
	switch {
	case p.Anonymous():
		return "anonymous client (no certificate)"
	case p.IssuedAhead > 0:
		return p.ID.String() + " (not yet valid by the server's clock)"
	case p.Expired:
		return p.ID.String() + " (expired)"
	default:
		return p.ID.String()
	}
}

// LocalOperator returns the peer for a Unix socket, on which every client is an operator. The name
// appears in audit records.
func LocalOperator(trustDomain, name string) Peer {
	return Peer{ID: ID{TrustDomain: trustDomain, Role: Operator, Name: name}, Local: true, Address: "local"}
}

// PeerOf returns the peer of a connection, which one of this package's TLS configurations must have
// verified. It returns the zero Peer if no certificate was presented.
func PeerOf(cs tls.ConnectionState) (Peer, error) { return PeerAt(cs, time.Now()) }

// PeerAt is like [PeerOf], but evaluates certificate expiry at now.
func PeerAt(cs tls.ConnectionState, now time.Time) (Peer, error) {
	if len(cs.PeerCertificates) == 0 {
		return Peer{}, nil
	}
	return peerOfCert(cs.PeerCertificates[0], now)
}

// PeerFunc is the type of [PeerAt].
type PeerFunc func(cs tls.ConnectionState, now time.Time) (Peer, error)

// outageExtension is how long an expired certificate counts as valid once a gateway has accepted it during an outage.
const outageExtension = time.Hour

// DataPlanePeerAt is like [PeerAt], but accepts a certificate that has expired while the control plane was down. See
// [credential.Credential.PeerClock].
func (k *Keystore) DataPlanePeerAt(cs tls.ConnectionState, now time.Time) (Peer, error) {
	p, err := PeerAt(cs, now)
	if err != nil || !p.Expired {
		return p, err
	}
	if own, err := k.Current(); err == nil && own.VerifyCaller(cs.PeerCertificates, now) == nil {
		p.Expired, p.NotAfter = false, now.Add(outageExtension)
	}
	return p, nil
}

func peerOfCert(leaf *x509.Certificate, now time.Time) (Peer, error) {
	if len(leaf.URIs) != 1 {
		return Peer{}, fmt.Errorf("certificate %q has %d URI SANs, expected 1", leaf.Subject, len(leaf.URIs))
	}
	uri, workload := leaf.URIs[0].String(), ""
	if parts := strings.Split(leaf.URIs[0].Path, "/"); len(parts) == 4 && parts[1] == string(Agent) && parts[3] != "" {
		uri, workload = strings.TrimSuffix(uri, "/"+parts[3]), parts[3]
	}
	id, err := ParseID(uri)
	if err != nil {
		return Peer{}, err
	}
	if workload != "" {
		id.Role = AgentWorkload
	}
	p := Peer{
		ID:          id,
		Workload:    workload,
		Expired:     now.After(leaf.NotAfter) || now.Before(leaf.NotBefore),
		UID:         credential.WorkloadUID(leaf),
		Application: credential.Application(leaf),
		NotAfter:    leaf.NotAfter,
		CAVersion:   credential.CAVersion(leaf),
		Serial:      leaf.SerialNumber.Text(16),
		Attestation: ParseAttestation(leaf.Subject.Organization),
	}
	if len(leaf.Subject.OrganizationalUnit) == 1 {
		p.Host = leaf.Subject.OrganizationalUnit[0]
	}
	if now.Before(leaf.NotBefore) {
		p.IssuedAhead = leaf.NotBefore.Add(credential.Backdate).Sub(now)
	}
	return p, nil
}

type peerContextKey struct{}

// ContextWithPeer returns a context that carries p.
func ContextWithPeer(ctx context.Context, p Peer) context.Context {
	return context.WithValue(ctx, peerContextKey{}, p)
}

// PeerFromContext returns the peer stored in ctx, or an anonymous peer.
func PeerFromContext(ctx context.Context) Peer {
	p, _ := ctx.Value(peerContextKey{}).(Peer)
	return p
}
