package identity

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

const (
	// sweepDelay lets the request that changed the CA, and handshakes in progress, finish first.
	sweepDelay = time.Second
	// Outdated clients are disconnected one per reconnectSpacing, but all within reconnectWindow.
	reconnectSpacing = 5 * time.Millisecond
	reconnectWindow  = time.Minute
	// reconnectWait exceeds the longest reconnection backoff of Envoy and gRPC.
	reconnectWait = 3 * time.Minute
)

// peerConn is an open connection whose peer presented a certificate.
type peerConn struct {
	conn  io.Closer
	chain []*x509.Certificate
	// notify means that the connection is also closed if the peer's CA version is out of date. The
	// peer then sees the current version in the next handshake, and renews its certificate.
	notify bool
	// thirdParty is the peer if the server has the option ThirdParty, and otherwise nil.
	thirdParty *Peer
}

// track closes c when a CA rotation requires that, until untrack is called.
func (k *Keystore) track(c *peerConn) (untrack func()) {
	k.conns.Store(c, nil)
	// A peer can prolong its handshake until after the sweep that would have closed it.
	if own, err := k.Current(); err == nil && credential.CAVersion(own.Leaf) > 0 && !k.trusts(c.chain) {
		_ = c.conn.Close()
	}
	return func() {
		if _, open := k.conns.LoadAndDelete(c); open && c.thirdParty != nil {
			k.departed.Store(c.thirdParty, nil)
			time.AfterFunc(reconnectWait, func() { k.departed.Delete(c.thirdParty) })
		}
	}
}

// MaxOldRootClients limits the lists of clients that are connected with the old root.
const MaxOldRootClients = 100

// OldRootClients lists the third-party clients that are connected with a certificate from the old root, or
// recently were and have not returned with a new one, as sorted ROLE/NAME. It is empty
// unless k's own certificate was issued in the phase [Reissuing].
func (k *Keystore) OldRootClients() []string {
	own, err := k.Current()
	if err != nil {
		return nil
	}
	roots := Roots{Version: credential.CAVersion(own.Leaf)}
	if roots.Phase() != Reissuing {
		return nil
	}
	found, renewed := map[string]bool{}, map[ID]bool{}
	for c := range k.conns.Range {
		if p := c.(*peerConn).thirdParty; p != nil && p.CAVersion < roots.Version {
			found[string(p.ID.Role)+"/"+p.ID.Name] = true
		} else if p != nil {
			renewed[p.ID] = true
		}
	}
	for key := range k.departed.Range {
		if p := key.(*Peer); p.CAVersion < roots.Version && !renewed[p.ID] {
			found[string(p.ID.Role)+"/"+p.ID.Name] = true
		}
	}
	return slices.Sorted(maps.Keys(found))[:min(len(found), MaxOldRootClients)]
}

func (k *Keystore) trusts(chain []*x509.Certificate) bool {
	own, err := k.Current()
	return err == nil && own.Verifier(k.now()).VerifyChain(chain) == nil
}

// sweep closes the connections of peers that are no longer trusted, and then those of clients that
// must be notified of the CA version.
func (k *Keystore) sweep(version uint64) {
	var outdated []io.Closer
	for key := range k.conns.Range {
		c := key.(*peerConn)
		if !k.trusts(c.chain) {
			go c.conn.Close() // closing a TLS connection blocks if the peer does not read
		} else if c.notify && credential.CAVersion(c.chain[0]) < version {
			outdated = append(outdated, c.conn)
		}
	}
	for i, conn := range outdated {
		spacing := min(reconnectSpacing, reconnectWindow/time.Duration(len(outdated)))
		time.AfterFunc(time.Duration(i)*spacing, func() { _ = conn.Close() })
	}
}

// HTTPConnState returns an http.Server.ConnState hook that closes a connection when the root of its
// client certificate is retired. The server's listener must complete the TLS handshakes.
func (k *Keystore) HTTPConnState() func(net.Conn, http.ConnState) {
	var tracked sync.Map // the untrack function of each net.Conn
	return func(conn net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			if tlsConn, ok := conn.(*tls.Conn); ok {
				if chain := tlsConn.ConnectionState().PeerCertificates; len(chain) > 0 {
					tracked.Store(conn, k.track(&peerConn{conn: conn, chain: chain}))
				}
			}
		case http.StateClosed, http.StateHijacked:
			if untrack, ok := tracked.LoadAndDelete(conn); ok {
				untrack.(func())()
			}
		}
	}
}

// trackedConn calls untrack when it is closed.
type trackedConn struct {
	net.Conn
	untrack func()
}

func (c *trackedConn) Close() error {
	c.untrack()
	return c.Conn.Close()
}
