package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// advance moves the CA through the given number of phases.
func advance(t *testing.T, ca *CA, steps int) {
	t.Helper()
	for range steps {
		if err := ca.Adopt(must[*Roots](t)(ca.NextRoots(ca.Roots()))); err != nil {
			t.Fatal(err)
		}
	}
}

func reissue(t *testing.T, ca *CA, k *Keystore) {
	t.Helper()
	if err := ca.Issue(k, must[ID](t)(k.ID())); err != nil {
		t.Fatal(err)
	}
}

// chainOf returns the certificates that the keystore presents to peers.
func chainOf(k *Keystore) (chain []*x509.Certificate) {
	for _, der := range k.current.TLS.Certificate {
		cert, _ := x509.ParseCertificate(der)
		chain = append(chain, cert)
	}
	return chain
}

// bufferedPipe is like net.Pipe, but both sides can write at once, as they do in a TLS handshake.
func bufferedPipe() (server, client net.Conn) {
	ln, dialed := bufconn.Listen(1<<16), make(chan net.Conn)
	go func() {
		conn, _ := ln.Dial()
		dialed <- conn
	}()
	server, _ = ln.Accept()
	return server, <-dialed
}

// pipeHandshake connects two configurations in memory, and returns the client's view and both errors.
func pipeHandshake(server, client *tls.Config) (_ tls.ConnectionState, serverErr, clientErr error) {
	a, b := bufferedPipe()
	done := make(chan error)
	go func() {
		_, err := tls.Server(a, server).Write([]byte("x"))
		a.Close()
		done <- err
	}()
	client.ServerName = "server" // the key of the session cache
	conn := tls.Client(b, client)
	_, clientErr = conn.Read(make([]byte, 1))
	b.Close()
	return conn.ConnectionState(), <-done, clientErr
}

func TestRotation_TrustBetweenVersions(t *testing.T) {
	ca := newCA(t, time.Now)
	var holders []*Keystore
	var tokens []Token
	var assignments []string
	for range 7 { // two rotations
		k := newRole(t, ca, Control, "a", time.Now)
		holders = append(holders, must[*Keystore](t)(OpenKeystore(k.dir))) // as after a restart
		tokens = append(tokens, newToken(t, ca))
		assignments = append(assignments, must[string](t)(ca.SignAssignment([]byte("slot"))))
		server, oldest := holders[len(holders)-1], ca.Roots().OldestTrustedVersion()
		for version, holder := range holders {
			want := uint64(version) >= oldest
			if got := server.trusts(chainOf(holder)); got != want {
				t.Errorf("version %d trusts version %d: %v, want %v", len(holders)-1, version, got, want)
			}
			if !holder.trusts(chainOf(server)) {
				t.Errorf("version %d cannot verify version %d", version, len(holders)-1)
			}
			if err := bootstrapTLS(tokens[version], time.Now).VerifyConnection(tls.ConnectionState{PeerCertificates: chainOf(server)}); err != nil {
				t.Errorf("a join token of version %d cannot verify version %d: %v", version, len(holders)-1, err)
			}
			if _, err := ca.VerifyAssignment(assignments[version]); (err == nil) != want {
				t.Errorf("version %d verifies an assignment of version %d: %v, want success = %v", len(holders)-1, version, err, want)
			}
			if _, err := ca.VerifyPastAssignment(assignments[version]); err != nil {
				t.Errorf("logs of version %d are unreadable: %v", version, err)
			}
		}
		advance(t, ca, 1)
	}
	if got := holders[6].current.Bundle; len(got) != 1 || credential.Fingerprint(got[0]) == ca.Origin() {
		t.Errorf("after retirement, %d roots are trusted, want only the newest", len(got))
	}
}

func TestRotation_RootWithPathLengthLimitCanSignSuccessor(t *testing.T) {
	ca := newCA(t, time.Now)
	limited := *ca.cert
	limited.MaxPathLen, limited.MaxPathLenZero = 0, true
	ca.Roots().Trusted[0] = must[*x509.Certificate](t)(signCertificate(&limited, &limited, limited.PublicKey, ca.key))
	old := newRole(t, ca, Host, "h", time.Now)
	advance(t, ca, 2)
	if !old.trusts(chainOf(newRole(t, ca, Control, "a", time.Now))) {
		t.Error("the old root cannot verify a certificate from the new one")
	}
}

func TestRotation_SessionsAreNotResumedAcrossVersions(t *testing.T) {
	ca := newCA(t, time.Now)
	server, client := newRole(t, ca, Control, "a", time.Now), newRole(t, ca, Host, "h", time.Now)
	cfg := server.ServerTLS(ServerOptions{})
	for i, wantResumed := range []bool{false, true, false, false, false, true} {
		if i == 2 {
			advance(t, ca, 1)
			reissue(t, ca, server)
		} else if i == 4 {
			reissue(t, ca, client)
		}
		cs, serverErr, clientErr := pipeHandshake(cfg, client.ClientTLS(Control))
		if err := errors.Join(serverErr, clientErr); err != nil || cs.DidResume != wantResumed {
			t.Errorf("handshake %d: resumed = %v, error = %v, want %v", i, cs.DidResume, err, wantResumed)
		}
	}
}

type closeFlag struct{ atomic.Bool }

func (c *closeFlag) Close() error {
	c.Store(true)
	return nil
}

func TestRotation_ClosesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t, time.Now)
		server, old := newRole(t, ca, Relay, "r", time.Now), newRole(t, ca, Caller, "old", time.Now)
		connect := func(peer *Keystore, notify bool) *closeFlag {
			conn := &closeFlag{}
			server.track(&peerConn{conn: conn, chain: chainOf(peer), notify: notify})
			return conn
		}
		step := func(steps int) {
			advance(t, ca, steps)
			reissue(t, ca, server)
			time.Sleep(sweepDelay + reconnectWindow)
		}
		outdated, untilRetired := connect(old, true), connect(old, false)
		step(2)
		if !outdated.Load() || untilRetired.Load() {
			t.Errorf("before retirement, closed = %v and %v, want only the first", outdated.Load(), untilRetired.Load())
		}
		renewed := connect(newRole(t, ca, Caller, "new", time.Now), false)
		step(1)
		if !untilRetired.Load() || renewed.Load() {
			t.Errorf("after retirement, closed = %v and %v, want only the first", untilRetired.Load(), renewed.Load())
		}
		if !connect(old, false).Load() {
			t.Error("a handshake that finished after retirement kept its connection")
		}
	})
}

func TestRotation_ListsThirdPartyClientsWithOldRoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t, time.Now)
		server, old := newRole(t, ca, Relay, "r", time.Now), newRole(t, ca, Caller, "envoy", time.Now)
		connect := func(peer *Keystore, thirdParty bool) net.Conn {
			a, b := bufferedPipe()
			cfg := peer.ClientTLS(Relay)
			cfg.NextProtos = []string{"h2"}
			go func() { _, _ = tls.Client(b, cfg).Read(make([]byte, 1)) }()
			conn, _, err := server.TLSServerCredentials(ServerOptions{ThirdParty: thirdParty}).ServerHandshake(a)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			return conn
		}
		want := func(clients ...string) {
			t.Helper()
			if got := server.OldRootClients(); !slices.Equal(got, clients) {
				t.Errorf("OldRootClients = %q, want %q", got, clients)
			}
		}
		advance(t, ca, 2)
		reissue(t, ca, server)
		connect(old, false) // a resolver keeps its connection after it renews
		connect(newRole(t, ca, Caller, "restarted", time.Now), true)
		want()
		envoy := connect(old, true)
		want("caller/envoy")
		envoy.Close()
		want("caller/envoy") // it may be reconnecting
		time.Sleep(reconnectWait + time.Second)
		want()
		connect(old, true).Close()
		connect(newRole(t, ca, Caller, "envoy", time.Now), true)
		want()
	})
}

func TestRotation_ClosesHTTPConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t, time.Now)
		server, operator := newRole(t, ca, Control, "a", time.Now), newRole(t, ca, Operator, "o", time.Now)
		a, b := bufferedPipe()
		closed := make(chan error)
		go func() {
			_, err := tls.Client(b, operator.ClientTLS(Control)).Read(make([]byte, 1))
			closed <- err
		}()
		conn := tls.Server(a, server.ServerTLS(ServerOptions{}))
		if err := conn.Handshake(); err != nil {
			t.Fatal(err)
		}
		server.HTTPConnState()(conn, http.StateNew)
		advance(t, ca, 3)
		reissue(t, ca, server)
		<-closed
	})
}

func TestRotation_RenewsWhenServerHasHigherVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t, time.Now)
		client, renewals := newRole(t, ca, Host, "h", time.Now), atomic.Int32{}
		id := must[ID](t)(client.ID())
		go credential.Renewer{}.RunWhenIssued(t.Context(), client, func(_ context.Context, csr []byte) ([]byte, []byte, error) {
			renewals.Add(1)
			cert, err := ca.Sign(csr, id)
			return cert, ca.Bundle(), err
		})
		meet := func(server *Keystore, want int32) {
			t.Helper()
			if _, _, err := pipeHandshake(server.ServerTLS(ServerOptions{}), client.ClientTLS(Control)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if got := renewals.Load(); got != want {
				t.Errorf("%d renewals, want %d", got, want)
			}
		}
		meet(newRole(t, ca, Control, "a", time.Now), 0)
		advance(t, ca, 1)
		meet(newRole(t, ca, Control, "a", time.Now), 1)
		// A version that the CA does not have causes one renewal, not a loop.
		actual, forged := ca.Roots(), *ca.Roots()
		forged.Version = 1000
		ca.roots.Store(&forged)
		impostor := newRole(t, ca, Control, "a", time.Now)
		ca.roots.Store(actual)
		meet(impostor, 2)
	})
}
