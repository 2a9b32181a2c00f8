package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// ClientCredentials returns gRPC credentials that accept servers with one of the expected roles.
func ClientCredentials(k *Keystore, expect ...Role) credentials.TransportCredentials {
	return clientCreds{credentials.NewTLS(k.ClientTLS(expect...)), k}
}

// NamedClientCredentials is like [ClientCredentials], but also verifies the server's name. It is for the data plane,
// and so keeps working during an outage of the control plane.
func NamedClientCredentials(k *Keystore, role Role, name string) credentials.TransportCredentials {
	// It has no session cache, because sessions are cached by IP address, which peers may share.
	cfg := withValidLeaf(credential.DataPlaneTLS(k, k.now, string(role)))
	cfg = credential.WithLeafCheck(cfg, func(leaf *x509.Certificate) error {
		p, err := peerOfCert(leaf, time.Now())
		if err == nil && p.ID.Name != name {
			return fmt.Errorf("%w: expected %s %s, got %s", credential.ErrWrongRole, role, name, p.ID)
		}
		return err
	})
	return clientCreds{credentials.NewTLS(cfg), k}
}

// clientCreds closes a connection when the root of the server's certificate is retired.
type clientCreds struct {
	credentials.TransportCredentials
	keys *Keystore
}

func (c clientCreds) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	untrack := c.keys.track(&peerConn{conn: conn, chain: info.(credentials.TLSInfo).State.PeerCertificates})
	return &trackedConn{conn, untrack}, info, nil
}

func (c clientCreds) Clone() credentials.TransportCredentials {
	return clientCreds{c.TransportCredentials.Clone(), c.keys}
}

// ServerCredentials returns gRPC credentials for a listener that has already completed the TLS
// handshake. They accept only peers that pass [MayUseInternalGRPC]. Each connection is closed when
// its certificate expires or is revoked, and at each step of a CA rotation.
func (k *Keystore) ServerCredentials(revoked *RevocationList) credentials.TransportCredentials {
	return serverCreds{keys: k, revoked: revoked, peerAt: PeerAt}
}

// DataPlaneCredentials is like [Keystore.ServerCredentials], but identifies peers with [Keystore.DataPlanePeerAt].
func (k *Keystore) DataPlaneCredentials(revoked *RevocationList) credentials.TransportCredentials {
	return serverCreds{keys: k, revoked: revoked, peerAt: k.DataPlanePeerAt}
}

// TLSServerCredentials returns gRPC server credentials for a plain TCP listener. They perform the TLS
// handshake and then check the peer as [Keystore.ServerCredentials] does.
func (k *Keystore) TLSServerCredentials(opt ServerOptions) credentials.TransportCredentials {
	opt.NextProtos = []string{"h2"}
	return serverCreds{keys: k, tlsConfig: k.ServerTLS(opt), revoked: opt.Revoked, thirdParty: opt.ThirdParty, peerAt: PeerAt}
}

type serverCreds struct {
	keys       *Keystore
	tlsConfig  *tls.Config     // nil if the listener performs the handshake
	revoked    *RevocationList // may be nil
	thirdParty bool
	peerAt     PeerFunc
}

func (c serverCreds) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	now := time.Now
	conn, ok := raw.(*tls.Conn)
	if c.tlsConfig != nil {
		conn, ok = tls.Server(raw, c.tlsConfig), true
		now = c.tlsConfig.Time
		// grpc-go sets a deadline on the connection, which limits the handshake.
		if err := conn.Handshake(); err != nil {
			return nil, nil, errors.Join(fmt.Errorf("TLS handshake failed: %w", err), raw.Close())
		}
	}
	if !ok || !conn.ConnectionState().HandshakeComplete {
		return nil, nil, errors.Join(errors.New("the TLS handshake is not complete"), raw.Close())
	}
	cs := conn.ConnectionState()
	p, err := internalGRPCPeer(c.peerAt, cs, now())
	if err != nil {
		return nil, nil, errors.Join(err, raw.Close())
	}
	info := credentials.TLSInfo{
		State:          cs,
		CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		SPIFFEID:       &url.URL{Scheme: "spiffe", Host: p.ID.TrustDomain, Path: "/" + string(p.ID.Role) + "/" + p.ID.Name},
	}
	stop := c.revoked.OnRevoke(p, func() { _ = conn.Close() })
	tracked := &peerConn{conn: conn, chain: cs.PeerCertificates, notify: true}
	if c.thirdParty {
		tracked.thirdParty = &p
	}
	untrack := c.keys.track(tracked)
	expiry := time.AfterFunc(p.NotAfter.Sub(now()), func() { _ = conn.Close() })
	return &trackedConn{conn, func() {
		expiry.Stop()
		stop()
		untrack()
	}}, info, nil
}

// MayUseInternalGRPC reports whether the peer may use the internal gRPC services: it negotiated HTTP/2 and has an
// unexpired certificate for a role other than operator or control.
func MayUseInternalGRPC(cs tls.ConnectionState, now time.Time) bool {
	_, err := internalGRPCPeer(PeerAt, cs, now)
	return err == nil
}

// internalGRPCPeer returns the connection's peer, or an error if it may not use internal gRPC.
func internalGRPCPeer(peerAt PeerFunc, cs tls.ConnectionState, now time.Time) (Peer, error) {
	p, err := peerAt(cs, now)
	switch {
	case err != nil:
		return Peer{}, err
	case p.Anonymous(), p.Expired, p.ID.Role == Operator, p.ID.Role == Control:
		return Peer{}, fmt.Errorf("%w: %s may not use the internal gRPC services", credential.ErrWrongRole, p)
	case cs.NegotiatedProtocol != "h2":
		return Peer{}, fmt.Errorf("%s negotiated protocol %q, but HTTP/2 is required", p, cs.NegotiatedProtocol)
	default:
		return p, nil
	}
}

func (c serverCreds) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("server credentials cannot be used by a client")
}

func (c serverCreds) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (c serverCreds) Clone() credentials.TransportCredentials { return c }

func (c serverCreds) OverrideServerName(string) error { return nil }
