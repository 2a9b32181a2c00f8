package identity

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
)

func TestTLS_BothSidesRejectOtherCA(t *testing.T) {
	p := startServer(t)
	other := newCA(t, time.Now)
	untrusted := newRole(t, other, Host, "h", time.Now)
	if err := handshake(p.addr, untrusted.ClientTLS(Control)); !errors.Is(err, credential.ErrUntrusted) {
		t.Errorf("handshake = %v, want ErrUntrusted", err)
	}
	insecure := untrusted.ClientTLS(Control)
	insecure.VerifyConnection = nil
	if err := handshake(p.addr, insecure); err == nil {
		t.Error("the server accepted a host from another CA")
	}
	p.logs.await(t, "the certificate of spiffe://fairlead/host/h is signed by a different CA")
}

func TestVerifyChain_IgnoresPeerSuppliedRoot(t *testing.T) {
	p := startServer(t)
	untrusted := newRole(t, newCA(t, time.Now), Control, "a", time.Now)
	// The chain includes its own root, which must be ignored.
	if len(untrusted.current.TLS.Certificate) != 2 {
		t.Fatal("the chain carries no root")
	}
	v := credential.Verifier{TrustDomain: DefaultTrustDomain, Roots: p.control.current.Bundle, Now: time.Now()}
	err := v.VerifyChain(append(untrusted.current.Bundle[:0:0], untrusted.current.Leaf, untrusted.current.Bundle[0]))
	if !errors.Is(err, credential.ErrUntrusted) {
		t.Error(err)
	}
}

func TestVerifyChain_RejectsOtherTrustDomain(t *testing.T) {
	a := newCA(t, time.Now)
	k := newRole(t, a, Host, "h", time.Now)
	v := credential.Verifier{TrustDomain: "elsewhere", Roots: k.current.Bundle, Now: time.Now()}
	if err := v.VerifyChain(append(k.current.Bundle[:0:0], k.current.Leaf)); !errors.Is(err, credential.ErrUntrusted) {
		t.Error(err)
	}
	if _, err := a.Sign(must[[]byte](t)(k.NewCSR()), ID{"elsewhere", Host, "h"}); err == nil {
		t.Error("the CA signed for another trust domain")
	}
}

func TestBootstrapTLS_TrustsOnlyTokenCA(t *testing.T) {
	p := startServer(t)
	if err := handshake(p.addr, bootstrapTLS(newToken(t, p.ca), time.Now)); err != nil {
		t.Error(err)
	}
	if err := handshake(p.addr, bootstrapTLS(newToken(t, newCA(t, time.Now)), time.Now)); !errors.Is(err, credential.ErrUntrusted) {
		t.Errorf("token from another cluster: %v", err)
	}
	if err := handshake(p.addr, bootstrapTLS(Token{}, time.Now)); !errors.Is(err, credential.ErrUntrusted) {
		t.Errorf("empty token: %v", err)
	}
	gateway := newRole(t, p.ca, Gateway, "g", time.Now)
	addr := serveTLS(t, gateway.ServerTLS(ServerOptions{}), io.Discard)
	if err := handshake(addr, bootstrapTLS(newToken(t, p.ca), time.Now)); !errors.Is(err, credential.ErrWrongRole) {
		t.Errorf("joining through a gateway: got %v, want ErrWrongRole", err)
	}
}

// serveTLS starts a TLS server that writes one byte to each client.
func serveTLS(t *testing.T, cfg *tls.Config, log io.Writer) string {
	t.Helper()
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	roles, others := listen.Splitter{Match: MayUseInternalGRPC, Log: slog.New(slog.NewTextHandler(log, nil))}.Split(ln, cfg)
	done := make(chan struct{}, 2)
	for _, listener := range []net.Listener{roles, others} {
		go func() {
			defer func() { done <- struct{}{} }()
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				if err := answerOnce(conn); err != nil {
					t.Log("answering:", err)
				}
			}
		}()
	}
	t.Cleanup(func() {
		if err := errors.Join(roles.Close(), others.Close()); err != nil {
			t.Error(err)
		}
		<-done
		<-done
	})
	return ln.Addr().String()
}

func TestTLS_ClientReportsClockSkew(t *testing.T) {
	p := startServer(t)
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		offset time.Duration
		want   string
	}{
		"ahead":        {31*day + time.Hour, "this machine's clock is 31 days ahead of the certificate's issue time"},
		"behind":       {-5 * day, "this machine's clock is 5 days behind the certificate's issue time"},
		"hours behind": {-3*time.Hour - time.Minute, "this machine's clock is 3 hours behind the certificate's issue time"},
	} {
		wrong := newClock()
		wrong.add(c.offset)
		host := newRole(t, p.ca, Host, "h", time.Now)
		host.now = wrong.now
		for state, cfg := range map[string]*tls.Config{"joined": host.ClientTLS(Control), "joining": bootstrapTLS(newToken(t, p.ca), wrong.now)} {
			err := handshake(p.addr, cfg)
			var clock *credential.ClockError
			if !errors.As(err, &clock) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s, %s: %v", name, state, err)
			}
		}
		fresh := newKeystore(t, wrong.now)
		err := p.ca.Issue(fresh, ID{DefaultTrustDomain, Host, "h"})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s, installing: %v", name, err)
		}
	}
}

func TestTLS_NewConnectionUsesRenewedCertificate(t *testing.T) {
	a := newCA(t, time.Now)
	server := newRole(t, a, Control, "a", time.Now)
	host := newRole(t, a, Host, "h", time.Now)
	cfg := host.ClientTLS(Control)
	seen := make(chan tls.ConnectionState, 1)
	serverCfg := server.ServerTLS(ServerOptions{})
	verify := serverCfg.VerifyConnection
	serverCfg.VerifyConnection = func(cs tls.ConnectionState) error {
		seen <- cs
		return verify(cs)
	}
	addr := serveTLS(t, serverCfg, io.Discard)
	dial := func(resumed bool) {
		t.Helper()
		if err := handshake(addr, cfg); err != nil {
			t.Fatal(err)
		}
		cs := <-seen
		if cs.DidResume != resumed || !cs.PeerCertificates[0].Equal(host.current.Leaf) {
			t.Errorf("resumed %v; client serial = %v, want %v", cs.DidResume, cs.PeerCertificates[0].SerialNumber, host.current.Leaf.SerialNumber)
		}
	}
	dial(false)
	dial(true)
	for _, k := range []*Keystore{host, server} {
		if err := a.Issue(k, must[ID](t)(k.ID())); err != nil {
			t.Fatal(err)
		}
	}
	dial(false)
	conn := must[*tls.Conn](t)(tls.Dial("tcp", addr, withoutResumption(host)))
	if got := conn.ConnectionState().PeerCertificates[0]; !got.Equal(server.current.Leaf) {
		t.Errorf("server serial = %v, want %v", got.SerialNumber, server.current.Leaf.SerialNumber)
	}
	<-seen
	if err := conn.Close(); err != nil {
		t.Log("closing:", err)
	}
}

func withoutResumption(k *Keystore) *tls.Config {
	cfg := k.ClientTLS(Control)
	cfg.ClientSessionCache = nil
	return cfg
}

func TestTLS_RequiresIdentity(t *testing.T) {
	p := startServer(t)
	empty := newKeystore(t, time.Now)
	if err := handshake(p.addr, empty.ClientTLS(Control)); !errors.Is(err, ErrNotJoined) {
		t.Error(err)
	}
	if err := handshake(serveTLS(t, empty.ServerTLS(ServerOptions{}), io.Discard), bootstrapTLS(newToken(t, p.ca), time.Now)); err == nil {
		t.Error("served without an identity")
	}
}

func TestTLS_RequiresVersion13(t *testing.T) {
	p := startServer(t)
	cfg := newRole(t, p.ca, Host, "h", time.Now).ClientTLS(Control)
	cfg.MinVersion, cfg.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	if err := handshake(p.addr, cfg); err == nil {
		t.Error("the server accepted TLS 1.2")
	}
}
