package api

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

func (w *fixture) keystore() *identity.Keystore {
	w.t.Helper()
	k, err := identity.OpenKeystore(w.t.TempDir())
	if err != nil {
		w.t.Fatal(err)
	}
	return k
}

func (w *fixture) join(k *identity.Keystore, token, name string) error {
	w.t.Helper()
	csr, err := k.NewCSR()
	if err != nil {
		w.t.Fatal(err)
	}
	resp, err := w.api.identity.Join(w.ctx, &fairleadv1.JoinRequest{Token: token, Name: name, CsrPem: csr})
	if err != nil {
		return err
	}
	return k.Install(resp.CertificatePem, resp.BundlePem)
}

func TestJoin_TokenIsSingleUse(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		tok, err := w.admin.CreateToken(w.ctx, &fairleadv1.CreateTokenRequest{Role: "gateway"})
		if err != nil {
			t.Fatal(err)
		}
		first := w.keystore()
		for range 2 { // a retry with the same key succeeds
			if err := w.join(first, tok.Token, "gw-1"); err != nil {
				t.Fatal(err)
			}
		}
		if id, err := first.ID(); err != nil || id.Role != identity.Gateway || id.Name != "gw-1" {
			t.Errorf("joined as %v, %v", id, err)
		}
		if err := w.join(w.keystore(), tok.Token, "gw-1"); !errors.Is(err, errcode.Unauthenticated) {
			t.Errorf("join with another key = %v, want Unauthenticated", err)
		}
		if err := w.join(w.keystore(), "fl1.nonsense", "gw-1"); !errors.Is(err, errcode.Unauthenticated) {
			t.Errorf("join with a malformed token = %v, want Unauthenticated", err)
		}
	})
}

func TestRenew_RequiresCertificateIdentity(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		k := w.keystore()
		token, _, err := w.api.Enrollment.CreateToken(w.ctx, identity.Host, "h1", 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.join(k, token, ""); err != nil {
			t.Fatal(err)
		}
		csr, err := k.NewCSR()
		if err != nil {
			t.Fatal(err)
		}
		id, err := k.ID()
		if err != nil {
			t.Fatal(err)
		}
		ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: id, Expired: true})
		resp, err := w.api.identity.Renew(ctx, &fairleadv1.RenewRequest{CsrPem: csr})
		if err != nil {
			t.Fatal(err)
		}
		if err := k.Install(resp.CertificatePem, resp.BundlePem); err != nil {
			t.Error(err)
		}
		for name, ctx := range map[string]context.Context{"unknown": w.ctx, "a local operator": identity.ContextWithPeer(w.ctx, identity.LocalOperator(identity.DefaultTrustDomain, "ann"))} {
			if _, err := w.api.identity.Renew(ctx, &fairleadv1.RenewRequest{CsrPem: csr}); !errors.Is(err, errcode.Unauthenticated) {
				t.Errorf("%s got %v", name, err)
			}
		}
	})
}

func TestToken_ValidationAndExpiry(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		for _, m := range []*fairleadv1.CreateTokenRequest{
			{Role: "king"},
			{Role: "operator"},
			{},
			{Role: "host", Name: "../x"},
			{Role: "host", Ttl: durationpb.New(-time.Hour)},
			{Role: "host", Ttl: durationpb.New(1000 * time.Hour)},
		} {
			if _, err := w.admin.CreateToken(w.ctx, m); !errors.Is(errcode.FromConnect(err), errcode.Invalid) {
				t.Errorf("%v: got %v", m, err)
			}
		}
		tok, _, err := w.api.Enrollment.CreateToken(w.ctx, identity.Host, "h1", 0)
		if err != nil {
			t.Fatal(err)
		}
		later := time.Now().Add(25*time.Hour + identity.DefaultTokenTTL)
		w.api.Enrollment.Now = func() time.Time { return later }
		if err := w.join(w.keystore(), tok, ""); !errors.Is(err, errcode.Unauthenticated) {
			t.Errorf("join with an expired token = %v, want Unauthenticated", err)
		}
		if err := w.api.Enrollment.DeleteExpiredTokens(w.ctx); err != nil {
			t.Fatal(err)
		}
		if docs, _, err := w.st.List(w.ctx, store.Query{Kind: enrollment.KindToken.Name}); err != nil || len(docs) != 0 {
			t.Errorf("remaining tokens = %v, %v; want none", docs, err)
		}
	})
}

func TestAdmin_ListsAndRetiresHostsAndGateways(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(service.KindGateway.Name, "gw-a", service.Gateway{Name: "gw-a", Public: "10.0.0.1:80"})
		w.put(service.KindGateway.Name, "gw-b", service.Gateway{Name: "gw-b"})
		w.gateways = []routing.GatewayState{{Name: "gw-b", Connected: true, PublicAddress: "0.0.0.0:8080", Rejected: map[string]string{"hello": "bad"}}}
		g, err := w.admin.ListGateways(w.ctx, &fairleadv1.ListGatewaysRequest{})
		if err != nil || len(g.Gateways) != 2 || g.Gateways[0].Connected || !g.Gateways[1].Connected || g.Gateways[1].RejectedRoutes[0] != "hello: bad" {
			t.Errorf("got %v, %v", g, err)
		}
		w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1", Zone: "a"})
		w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: true, Instances: []*fleet.Instance{{State: fleet.InstanceLive}, {State: fleet.InstanceExited}}}}
		h, err := w.admin.ListHosts(w.ctx, &fairleadv1.ListHostsRequest{})
		if err != nil || len(h.Hosts) != 1 || h.Hosts[0].Instances != 1 || h.Hosts[0].Zone != "a" {
			t.Errorf("got %v, %v", h, err)
		}
		if _, err := w.admin.RetireGateway(w.ctx, &fairleadv1.RetireGatewayRequest{Name: "unknown"}); !errors.Is(errcode.FromConnect(err), errcode.NotFound) {
			t.Errorf("got %v", err)
		}
		if _, err := w.admin.RetireGateway(w.ctx, &fairleadv1.RetireGatewayRequest{Name: "gw-a"}); err != nil || len(w.retired) != 1 {
			t.Errorf("got %v", err)
		}
		w.checkDrain(h.Hosts[0])
		if _, err := w.admin.RetireHost(w.ctx, &fairleadv1.RetireHostRequest{Name: "h1"}); err != nil || w.retired[1] != "host h1" {
			t.Errorf("got %v", err)
		}
		w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1", Zone: "a", Retired: true})
		if h, err = w.admin.ListHosts(w.ctx, &fairleadv1.ListHostsRequest{}); err != nil || len(h.Hosts) != 0 {
			t.Errorf("retired host is listed: %v, %v", h, err)
		}
		if _, err := w.admin.RetireHost(w.ctx, &fairleadv1.RetireHostRequest{Name: "h1"}); !errors.Is(errcode.FromConnect(err), errcode.NotFound) {
			t.Errorf("retired twice: %v", err)
		}
		info, err := w.admin.GetInfo(w.ctx, &fairleadv1.GetInfoRequest{})
		if err != nil || info.GatewayUrl != "http://127.0.0.1:8080/" || info.Guarantee == "" || !info.Leading {
			t.Errorf("got %v, %v", info, err)
		}
	})
}

// checkDrain drains and undrains h1 and checks its reported status.
func (w *fixture) checkDrain(before *fairleadv1.HostStatus) {
	t := w.t
	t.Helper()
	if before.State != "" || before.Detail != nil {
		t.Errorf("before drain: %v", before)
	}
	d, err := w.admin.DrainHost(w.ctx, &fairleadv1.DrainHostRequest{Name: "h1"})
	if err != nil || d.Detail.GetReason() != "DrainBlocked" || !strings.Contains(d.Detail.Details["error"], "h1") {
		t.Errorf("draining the only host = %v, %v; want DrainBlocked", d, err)
	}
	w.mu.Lock()
	w.hosts = append(w.hosts, fleet.HostState{Host: fleet.Host{Name: "h2", Zone: "b"}, Connected: true, FreeBytes: 5 << 30})
	w.hosts[1].DeniedNamespaces = []string{"shop"}
	w.mu.Unlock()
	w.put(service.KindHost.Name, "h2", fleet.Host{Name: "h2", Zone: "b"})
	h, err := w.admin.ListHosts(w.ctx, &fairleadv1.ListHostsRequest{})
	if err != nil || h.Hosts[0].State != "draining" || h.Hosts[0].Detail.GetReason() != "HostDraining" || h.Hosts[1].FreeBytes != 5<<30 {
		t.Errorf("during drain: %v, %v", h, err)
	}
	if n := h.GetNotes(); len(n) != 1 || n[0].GetReason() != "NamespaceDenied" || n[0].GetDetails()["host"] != "h2" {
		t.Errorf("notes = %v, want one about the namespaces of h2", n)
	}
	if _, err := w.admin.DrainHost(w.ctx, &fairleadv1.DrainHostRequest{Name: "unknown"}); !errors.Is(errcode.FromConnect(err), errcode.NotFound) {
		t.Errorf("draining an unknown host = %v, want NotFound", err)
	}
	if _, err := w.admin.UndrainHost(w.ctx, &fairleadv1.UndrainHostRequest{Name: "h1"}); err != nil {
		t.Error(err)
	}
	if h, err = w.admin.ListHosts(w.ctx, &fairleadv1.ListHostsRequest{}); err != nil || h.Hosts[0].State != "" {
		t.Errorf("after undrain: %v, %v", h, err)
	}
	w.retire("h2")
}

// retire marks a host as retired in the store.
func (w *fixture) retire(name string) {
	w.put(service.KindHost.Name, name, fleet.Host{Name: name, Retired: true})
}

// standbyLeader is a replica that has no leadership term.
type standbyLeader struct{ Leader }

func (standbyLeader) Epoch() view.Epoch { return view.Epoch{} }

func TestGetInfo_StandbyHasNoEpoch(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.configure(func(c *Config) { c.Leader = standbyLeader{c.Leader} })
		a := &adminAPI{w.api.deps}
		if info, err := a.GetInfo(w.ctx, nil); err != nil || info.GetEpoch() != "" {
			t.Errorf("GetInfo = %v, %v; want no epoch", info, err)
		}
	})
}
