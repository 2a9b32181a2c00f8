package carotation

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// cluster creates replicas that share a store and a secret key, and have copies of one initial CA.
type cluster struct {
	*testing.T
	store   *table.DB
	keyFile string
	caDir   string
	bound   []identity.ID
}

func runCluster(t *testing.T, test func(*cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{T: t, keyFile: filepath.Join(t.TempDir(), "key"), caDir: t.TempDir()}
		c.loseStore()
		ca, err := identity.OpenCA(c.caDir, identity.CAOptions{})
		c.check(err)
		c.check(ca.Close())
		test(c)
	})
}

func (c *cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) loseStore() {
	st := memory.Open(memory.Options{})
	c.Cleanup(func() { st.Close() })
	c.store = tabletest.Open(c.T, st)
}

func (c *cluster) copyCA() string {
	dir := filepath.Join(c.TempDir(), "ca")
	c.check(errors.Join(os.CopyFS(dir, os.DirFS(c.caDir)), os.Chmod(filepath.Join(dir, "ca.key"), 0o600)))
	return dir
}

func (c *cluster) open(name, caDir string) *Manager {
	ca, err := identity.OpenCA(caDir, identity.CAOptions{Shared: true})
	c.check(err)
	c.Cleanup(func() { ca.Close() })
	return &Manager{
		Store: c.store, Keyring: &keyring.Keyring{Path: c.keyFile, Store: c.store}, CA: ca, Replica: name,
		OwnVersion: func() uint64 { return ca.Roots().Version }, Log: slog.New(slog.DiscardHandler),
		Bound:          func(context.Context) ([]identity.ID, error) { return c.bound, nil },
		OldRootClients: func() (_, _ []string) { return nil, nil },
	}
}

// run runs the replicas for d.
func (c *cluster) run(d time.Duration, replicas ...*Manager) {
	ctx, cancel := context.WithTimeout(c.Context(), d)
	defer cancel()
	for _, m := range replicas {
		go m.Run(ctx)
	}
	<-ctx.Done()
	synctest.Wait()
}

func (c *cluster) rotate(m *Manager) { c.check(m.Rotate(c.Context(), m.CA.Fingerprint())) }

func (c *cluster) want(m *Manager, want string) {
	c.Helper()
	roots, dependents, err := m.Status(c.Context())
	c.check(err)
	got := string(roots.Phase())
	for _, d := range dependents {
		got += fmt.Sprintf(" %s:%s", d.Name, d.Reason)
	}
	if got != want {
		c.Fatalf("status = %q, want %q", got, want)
	}
}

func (c *cluster) wantRefusal(err error, reason string) {
	c.Helper()
	if !errcode.HasReason(err, reason) {
		c.Fatalf("error = %v, want reason %s", err, reason)
	}
}

func (c *cluster) wantAlerts(m *Manager, want ...alert.Reason) {
	c.Helper()
	var got []alert.Reason
	for _, a := range m.Alerts() {
		got = append(got, a.Reason)
	}
	if !slices.Equal(got, want) {
		c.Fatalf("alerts = %v, want %v", got, want)
	}
}

func enrollmentOf(m *Manager) *enrollment.Service {
	return &enrollment.Service{Store: m.Store, CA: m.CA, SyncCA: m.Sync, Now: time.Now, Log: m.Log, Revocations: &identity.RevocationList{}}
}

// renew issues a certificate for ROLE/NAME, and returns a context that is authenticated with it.
func (c *cluster) renew(m *Manager, subject string) context.Context {
	id, err := identity.ParseID("spiffe://fairlead/" + subject)
	c.check(err)
	key, _ := credential.NewKey()
	csr, _ := key.NewCSR()
	cert, err := enrollmentOf(m).Renew(identity.ContextWithPeer(c.Context(), identity.Peer{ID: id}), csr, "")
	c.check(err)
	chain, err := credential.ParseCerts(cert)
	c.check(err)
	return identity.ContextWithPeer(c.Context(), identity.Peer{ID: id, CAVersion: credential.CAVersion(chain[0])})
}

func TestRetire_RefusedWhileOldRootIsUsed(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, lagging := c.open("a", c.copyCA()), c.open("b", c.copyCA())
		for _, subject := range []string{"caller/batch", "gateway/gw", "host/h1", "relay/gone"} {
			c.renew(a, subject)
		}
		operator := c.renew(a, "operator/alice")
		c.bound = []identity.ID{{Role: identity.Service, Name: "pod"}}
		c.wantRefusal(a.Retire(c.Context(), true), ReasonWrongPhase)
		if err := a.Rotate(c.Context(), "another"); !errors.Is(err, errcode.Invalid) {
			c.Fatalf("rotating another root: %v, want Invalid", err)
		}
		c.rotate(a)
		c.wantRefusal(lagging.Rotate(c.Context(), a.CA.Fingerprint()), ReasonWrongPhase)
		c.wantRefusal(a.Retire(c.Context(), true), ReasonWrongPhase)
		c.renew(a, "gateway/gw")
		c.run(maxDistribution/2, a)
		c.want(a, "distributing batch:OldBundle h1:OldBundle gone:OldBundle")
		c.run(maxDistribution, a)
		c.want(a, "reissuing pod:AttestedCertificates batch:OldCertificate gw:OldCertificate h1:OldCertificate gone:OldCertificate")

		c.renew(lagging, "caller/batch")
		c.renew(a, "gateway/gw")
		host := c.renew(a, "host/h1")
		_, err := enrollmentOf(a).Revoke(c.Context(), "relay/gone", "")
		c.check(err)
		time.Sleep(identity.AttestedLifetime)
		c.want(a, "reissuing h1:OldCertificate") // its services' certificates and its tokens are not confirmed
		c.wantRefusal(a.Retire(c.Context(), false), ReasonRootInUse)
		_, err = enrollmentOf(a).RenewAssignments(host, nil, 2)
		c.check(err)
		c.wantRefusal(a.Retire(operator, false), ReasonRootInUse)
		c.check(lagging.Retire(c.Context(), false))
		c.want(a, "stable batch:OldBundle gw:OldBundle h1:OldBundle")
	})
}

func TestRetire_RefusedWhileXDSClientUsesOldRoot(t *testing.T) {
	runCluster(t, func(c *cluster) {
		leader, standby := c.open("a", c.copyCA()), c.open("b", c.copyCA())
		c.rotate(leader)
		relays, clients := []string{"r"}, []string{"caller/envoy"}
		leader.OldRootClients = func() (_, _ []string) { return relays, clients }
		c.run(maxDistribution, leader, standby)
		c.renew(leader, "caller/envoy")
		c.renew(leader, "relay/r")
		c.want(standby, "reissuing envoy:OldConnection")
		c.wantRefusal(standby.Retire(c.Context(), false), ReasonRootInUse)
		relays, clients = nil, nil
		c.run(2*pollInterval, leader)
		c.want(standby, "reissuing r:RelayDisconnected")
		relays = []string{"r"}
		c.run(2*pollInterval, leader)
		c.check(standby.Retire(c.Context(), false))
	})
}

func TestRenewAssignments_OnlyOwnAndTrustedTokens(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.open("a", c.copyCA())
		own, _ := a.CA.SignAssignment([]byte(`{"host":"h1"}`))
		foreign, _ := a.CA.SignAssignment([]byte(`{"host":"h2"}`))
		c.rotate(a)
		c.run(maxDistribution, a)
		host := c.renew(a, "host/h1")
		renewed, err := enrollmentOf(a).RenewAssignments(host, []string{own, foreign, "junk"}, 0)
		c.check(err)
		c.check(a.Retire(c.Context(), true))
		if _, err := a.CA.VerifyAssignment(renewed[0]); err != nil || renewed[1] != "" || renewed[2] != "" {
			c.Errorf("renewed = %q (%v), want only the first", renewed, err)
		}
		if again, _ := enrollmentOf(a).RenewAssignments(host, []string{own}, 0); again[0] != "" {
			c.Error("a token from the retired root was renewed")
		}
	})
}

func TestRotate_WaitsForReplicaWithoutSecretKey(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a, b := c.open("a", c.copyCA()), c.open("b", c.copyCA())
		b.Keyring.Path += ".missing"
		c.rotate(a)
		c.run(stuckDistributing+time.Second, a, b)
		c.want(a, "distributing b:ReplicaBehind")
		c.wantAlerts(a, condition.CARotationStuck.Reason)
		if err := b.Sync(c.Context()); !errors.Is(err, errcode.NeedsOperator) {
			c.Errorf("Sync without the key: %v, want NeedsOperator", err)
		}
		b.Keyring.Path = c.keyFile
		c.run(reportInterval, a, b)
		c.want(b, "reissuing")
		c.wantAlerts(a)
	})
}

func TestRotation_SurvivesLossOfStoreOrKey(t *testing.T) {
	runCluster(t, func(c *cluster) {
		dir := c.copyCA()
		a := c.open("a", dir)
		c.rotate(a)
		c.run(maxDistribution, a)
		c.check(a.Retire(c.Context(), false))
		doc, err := c.store.Get(c.Context(), store.Key{Kind: kindRoots.Name, Name: nameRoots})
		c.check(err)
		sealed, _ := base64.StdEncoding.DecodeString(strings.Split(string(doc.Body), `"`)[9])
		if len(sealed) == 0 || bytes.Contains(slices.Concat(sealed, doc.Body), []byte("PRIVATE KEY")) {
			c.Fatalf("the record is not encrypted: %s", doc.Body)
		}
		replaceKey := func() {
			c.keyFile += ".new"
			c.check((&keyring.Keyring{Path: c.keyFile, Store: c.store}).Replace(c.Context()))
		}
		for _, lose := range []func(){c.loseStore, replaceKey} {
			lose()
			c.run(2*pollInterval, c.open("a", dir))
			b := c.open("b", c.copyCA())
			c.check(b.Sync(c.Context()))
			if !bytes.Equal(b.CA.Bundle(), a.CA.Bundle()) {
				c.Fatal("a new replica does not have the rotated CA")
			}
		}
	})
}

func TestAlerts_Expiry(t *testing.T) {
	runCluster(t, func(c *cluster) {
		a := c.open("a", c.copyCA())
		after := func(d time.Duration, want ...alert.Reason) {
			c.Helper()
			time.Sleep(d)
			c.run(2*pollInterval, a)
			c.wantAlerts(a, want...)
		}
		c.renew(a, "host/h1")
		c.renew(a, "caller/batch")
		after(identity.DefaultLifetime / 3)
		after(identity.DefaultLifetime/3, condition.IdentityNotRenewed.Reason)
		c.renew(a, "host/h1")
		after(0)
		after(time.Until(a.CA.Roots().Trusted[0].NotAfter)-caExpiryWarning, condition.CAExpiring.Reason)
		c.rotate(a)
		c.run(2*maxDistribution, a)
		after(stuckReissuing, condition.CARotationStuck.Reason)
	})
}
