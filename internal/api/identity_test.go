package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestJoin_UnboundTokenCannotUseExistingName(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		known := store.Transaction{ID: "known", Writes: []store.Write{{Key: store.Key{Kind: service.KindHost.Name, Name: "h1"}, Body: []byte(`{"name":"h1"}`)}}}
		if _, err := w.st.Apply(w.ctx, known); err != nil {
			t.Fatal(err)
		}
		newToken := func(name string) string {
			token, _, err := w.api.Enrollment.CreateToken(w.ctx, identity.Host, name, 0)
			if err != nil {
				t.Fatal(err)
			}
			return token
		}
		err := w.join(w.keystore(), newToken(""), "h1")
		if !errors.Is(err, errcode.Exists) || !strings.Contains(errcode.HintOf(err), "--name h1") {
			t.Errorf("got %v (%s)", err, errcode.HintOf(err))
		}
		if err := w.join(w.keystore(), newToken("h1"), "h1"); err != nil {
			t.Errorf("token bound to the name: %v", err)
		}
		if err := w.join(w.keystore(), newToken(""), "h2"); err != nil {
			t.Errorf("a new name: %v", err)
		}
		w.put(service.KindHost.Name, "h3", fleet.Host{Name: "h3", Retired: true})
		if err := w.join(w.keystore(), newToken(""), "h3"); !errors.Is(err, errcode.Exists) {
			t.Errorf("name of a retired host: %v, want Exists", err)
		}
	})
}

func TestJoin_IsIdempotent(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		token, _, err := w.api.Enrollment.CreateToken(w.ctx, identity.Caller, "", 0)
		if err != nil {
			t.Fatal(err)
		}
		k := w.keystore()
		for range 2 {
			if err := w.join(k, token, "checkout"); err != nil {
				t.Errorf("same key and token: %v", err)
			}
		}
		if err := w.join(w.keystore(), token, "checkout"); !errors.Is(err, errcode.Unauthenticated) {
			t.Errorf("different key: %v, want Unauthenticated", err)
		}
	})
}

func TestJoin_WrongRoleDoesNotConsumeToken(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		token, _, err := w.api.Enrollment.CreateToken(w.ctx, identity.Host, "", 0)
		if err != nil {
			t.Fatal(err)
		}
		k := w.keystore()
		csr, err := k.NewCSR()
		if err != nil {
			t.Fatal(err)
		}
		_, err = w.api.identity.Join(w.ctx, &fairleadv1.JoinRequest{Token: token, Name: "x", Role: "gateway", CsrPem: csr})
		if err == nil || !strings.Contains(err.Error(), "created for role host") {
			t.Errorf("as a gateway: %v", err)
		}
		if err := w.join(w.keystore(), token, "x"); err != nil {
			t.Errorf("the token was consumed: %v", err)
		}
	})
}

func TestIssueService_OnlyForAssignedServices(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(service.KindRevision.Name, "web-00001", service.Revision{Name: "web-00001", Service: "web", Slots: []service.Slot{{ID: "web-00001.0", Host: "h1"}}})
		w.put(service.KindRevision.Name, "web-00002", service.Revision{Name: "web-00002", Service: "web", Leaving: []service.Slot{{ID: "web-00002.0", Host: "h2"}}})
		w.put(service.KindRevision.Name, "web-api-00001", service.Revision{Name: "web-api-00001", Service: "web-api", Slots: []service.Slot{{ID: "web-api-00001.0", Host: "h2"}}})
		for _, c := range []struct {
			role          identity.Role
			name, service string
			issued        bool
		}{
			{identity.Host, "h1", "web", true},
			{identity.Host, "h2", "web-api", true},
			{identity.Host, "h2", "web", false},
			{identity.Host, "h1", "web-api", false},
			{identity.Host, "h1", "nothing", false},
			{identity.Gateway, "h1", "web", false},
			{identity.Operator, "h1", "web", false},
		} {
			csr, err := w.keystore().NewCSR()
			if err != nil {
				t.Fatal(err)
			}
			peer := identity.Peer{ID: identity.ID{TrustDomain: "fairlead", Role: c.role, Name: c.name}}
			m, err := w.api.identity.IssueService(identity.ContextWithPeer(w.ctx, peer), &fairleadv1.IssueServiceRequest{Service: c.service, CsrPem: csr})
			switch {
			case !c.issued && !errors.Is(err, errcode.Forbidden):
				t.Errorf("%s %s for %s: %v", c.role, c.name, c.service, err)
			case c.issued && err != nil:
				t.Errorf("%s %s for %s: %v", c.role, c.name, c.service, err)
			case c.issued:
				got := peerOfPEM(t, m.GetCertificatePem())
				if got.ID.String() != "spiffe://fairlead/service/"+c.service || got.Host != c.name {
					t.Errorf("%s %s for %s: issued %s on host %q", c.role, c.name, c.service, got, got.Host)
				}
				if got.UID == "" || time.Until(got.NotAfter) < identity.DefaultLifetime-time.Hour {
					t.Errorf("the certificate of %s has the unique ID %q and expires at %s", c.service, got.UID, got.NotAfter)
				}
				if _, err := w.api.identity.Renew(identity.ContextWithPeer(w.ctx, got), &fairleadv1.RenewRequest{CsrPem: csr}); !errors.Is(err, errcode.Forbidden) {
					t.Errorf("%s renewing its own certificate = %v, want Forbidden", c.service, err)
				}
			}
		}
	})
}

func TestIssueService_DeletionRevokesOnlyThatWorkload(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(service.KindRevision.Name, "web-00001", service.Revision{Name: "web-00001", Service: "web", UID: "B", Slots: []service.Slot{{Host: "h1"}}})
		host := identity.ContextWithPeer(w.ctx, identity.Peer{ID: identity.ID{Role: identity.Host, Name: "h1"}})
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		csr, err := w.keystore().NewCSR()
		check(err)
		e := w.api.Enrollment
		issue := func() identity.Peer {
			cert, err := e.IssueService(host, "web", "B", csr)
			check(err)
			return peerOfPEM(t, cert)
		}
		revoked := func(p identity.Peer) bool { return slices.ContainsFunc(p.RevocableIDs(), e.Revocations.Contains) }
		if _, err := e.IssueService(host, "web", "A", csr); !errors.Is(err, errcode.Forbidden) {
			t.Errorf("for a revision of an earlier service: %v, want Forbidden", err)
		}
		first, renewed := issue(), issue()
		writes, err := ownership.RetireUID(w.ctx, w.st, "web", time.Now())
		check(err)
		_, err = w.st.Apply(w.ctx, store.Transaction{ID: "delete", Writes: writes})
		check(errors.Join(err, e.ForgetDeletedWorkloads(w.ctx), e.SyncRevocations(w.ctx)))
		if successor := issue(); !revoked(first) || !revoked(renewed) || revoked(successor) {
			t.Errorf("revoked: first %t, renewed %t, successor %t", revoked(first), revoked(renewed), revoked(successor))
		}

		_, err = w.st.Apply(w.ctx, store.Transaction{ID: "restore", Writes: []store.Write{
			{Key: writes[0].Key, Unconditional: true, Body: writes[1].Body},
		}})
		check(err)
		if revoked(issue()) {
			t.Error("a restored service got a revoked certificate")
		}
		e.Now = func() time.Time { return time.Now().Add(identity.DeletedRetention + time.Hour) }
		check(errors.Join(e.ForgetDeletedWorkloads(w.ctx), e.SyncRevocations(w.ctx)))
		if _, err := w.st.Get(w.ctx, writes[1].Key); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("the revocation outlives the certificates: %v", err)
		}
	})
}

func TestRenew_HostName(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.configure(func(c *Config) {
			c.IsRelayHost = func(host string) bool { return host != "control-9.example" }
			c.IsControlPlaneHost = func(_ context.Context, host string) (bool, error) {
				return host == "10.0.0.5" || host == "127.0.0.1" || host == "localhost", nil
			}
		})
		csr, err := w.keystore().NewCSR()
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range []struct {
			role identity.Role
			host string
			want error
		}{
			{identity.Relay, "r1.example", nil},
			{identity.Relay, "2001:db8::1", nil},
			{identity.Relay, "127.0.0.1", errcode.Forbidden},
			{identity.Relay, "localhost", errcode.Forbidden},
			{identity.Relay, "control-9.example", errcode.Forbidden},
			{identity.Relay, "10.0.0.5", errcode.Forbidden},
			{identity.Relay, "::ffff:10.0.0.5", errcode.Invalid},
			{identity.Relay, "*.example", errcode.Invalid},
			{identity.Relay, "r1.example.", errcode.Invalid},
			{identity.Relay, "0.0.0.0", errcode.Invalid},
			{identity.Relay, strings.Repeat("a.", 150) + "a", errcode.Invalid},
			{identity.Agent, "r1.example", errcode.Forbidden},
		} {
			ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: identity.ID{TrustDomain: "fairlead", Role: c.role, Name: "x"}})
			m, err := w.api.identity.Renew(ctx, &fairleadv1.RenewRequest{CsrPem: csr, HostName: c.host})
			if !errors.Is(err, c.want) {
				t.Errorf("%s requests %s: got %v, want %v", c.role, c.host, err, c.want)
			}
			if err != nil {
				continue
			}
			certs, err := credential.ParseCerts(m.GetCertificatePem())
			if err != nil {
				t.Fatal(err)
			}
			if leaf := certs[0]; leaf.VerifyHostname(c.host) != nil || len(leaf.DNSNames)+len(leaf.IPAddresses) != 1 {
				t.Errorf("certificate for %s names %v and %v", c.host, leaf.DNSNames, leaf.IPAddresses)
			}
		}
	})
}

func peerOfPEM(t *testing.T, content []byte) identity.Peer {
	t.Helper()
	block, _ := pem.Decode(content)
	if block == nil {
		t.Fatalf("no certificate: %s", content)
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	p, err := identity.PeerOf(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}})
	if err != nil {
		t.Fatal(err)
	}
	return p
}
