package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// The CA and all certificates are created while the clock is wrong.
func TestCertificates_RecoverWhenClockIsCorrected(t *testing.T) {
	const day = 24 * time.Hour
	for name, offset := range map[string]time.Duration{
		"an hour ahead": time.Hour, "days ahead": 11 * day, "decades ahead": 20 * 365 * day,
		"weeks behind": -40 * day, "at the Unix epoch": -time.Since(time.Unix(60, 0)),
	} {
		t.Run(name, func(t *testing.T) {
			c, operatorDir := newClock(), t.TempDir()
			c.add(offset)
			ca, control := newCA(t, c.now), newKeystore(t, c.now)
			refresh := func() {
				if err := ca.EnsureControlPlaneCert(control, ""); err != nil {
					t.Fatal(err)
				}
				if err := WriteOperatorCredential(ca, operatorDir, "root"); err != nil {
					t.Fatal(err)
				}
			}
			refresh()
			host := newRole(t, ca, Host, "h", c.now)
			c.add(-offset)
			refresh()

			addr := serveTLS(t, control.ServerTLS(ServerOptions{}), &logs{})
			if err := handshake(addr, must[*tls.Config](t)(OperatorTLS(operatorDir))); err != nil {
				t.Errorf("the operator cannot connect: %v", err)
			}
			if err := handshake(addr, host.ClientTLS(Control)); err != nil {
				t.Errorf("the host cannot connect to renew its certificate: %v", err)
			}
			mayOnlyRenew := func() bool { return must[Peer](t)(peerOfCert(host.current.Leaf, c.now())).Expired }
			if wait := host.current.UntilRenewal(c.now()); wait != 0 || !mayOnlyRenew() {
				t.Errorf("renewal is due in %v, restricted to renewal = %v; want now and true", wait, mayOnlyRenew())
			}
			err := credential.Renew(t.Context(), host, func(_ context.Context, csr []byte) ([]byte, []byte, error) { return signHost(ca, csr) })
			if err != nil || mayOnlyRenew() {
				t.Errorf("after renewal: error = %v, restricted to renewal = %v", err, mayOnlyRenew())
			}
		})
	}
}

// Timers do not notice a correction of the clock or a suspension. Here the certificate's dates move under
// the sleeping renewer instead, which looks the same to it.
func TestRenewer_NoticesClockJump(t *testing.T) {
	for name, offset := range map[string]time.Duration{"set back": 11 * 24 * time.Hour, "suspended": -40 * 24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := newCA(t, time.Now)
				k := newRole(t, ca, Host, "h", time.Now)
				leaf := k.current.Leaf
				go credential.Renewer{}.RunWhenIssued(t.Context(), k, func(_ context.Context, csr []byte) ([]byte, []byte, error) {
					return signHost(ca, csr)
				})
				synctest.Wait()
				shiftValidity(leaf, offset)
				time.Sleep(15 * time.Second)
				if !must[*credential.Credential](t)(k.Current()).ValidAt(time.Now()) {
					t.Error("the certificate was not renewed within 15 s")
				}
			})
		})
	}
}

// shiftValidity has the effect of a jump of the clock. The renewer must be asleep in virtual time, which
// orders its reads after this write, although the race detector does not know that.
//
//go:norace
func shiftValidity(leaf *x509.Certificate, offset time.Duration) {
	leaf.NotBefore, leaf.NotAfter = leaf.NotBefore.Add(offset), leaf.NotAfter.Add(offset)
}
