package identity

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
)

// issuer is a minimal IdentityService.
type issuer struct {
	fairleadv1.UnimplementedIdentityServiceServer
	ca     *CA
	tokens *tokenMap
}

func (i *issuer) Renew(ctx context.Context, m *fairleadv1.RenewRequest) (*fairleadv1.RenewResponse, error) {
	remote, _ := peer.FromContext(ctx)
	client, err := PeerOf(remote.AuthInfo.(credentials.TLSInfo).State)
	if err != nil {
		return nil, err
	}
	cert, err := i.ca.Sign(m.GetCsrPem(), client.ID)
	return &fairleadv1.RenewResponse{CertificatePem: cert, BundlePem: i.ca.Bundle()}, errcode.ToGRPC(err)
}

// connectIssuer serves anonymous and expired clients, which are not routed to grpc-go.
type connectIssuer struct {
	fairleadv1connect.UnimplementedIdentityServiceHandler
	*issuer
}

func (i connectIssuer) Join(ctx context.Context, r *fairleadv1.JoinRequest) (*fairleadv1.JoinResponse, error) {
	req := JoinRequest{Token: r.GetToken(), Name: r.GetName(), CSR: r.GetCsrPem()}
	id, err := Redeem(ctx, i.tokens, req, DefaultTrustDomain, time.Now())
	if err != nil {
		return nil, errcode.ToConnect(errcode.Wrap(errcode.Unauthenticated, "create a new token", err))
	}
	cert, err := i.ca.Sign(r.GetCsrPem(), id)
	if err != nil {
		return nil, errcode.ToConnect(err)
	}
	return &fairleadv1.JoinResponse{CertificatePem: cert, BundlePem: i.ca.Bundle()}, nil
}

func (i connectIssuer) Renew(ctx context.Context, r *fairleadv1.RenewRequest) (*fairleadv1.RenewResponse, error) {
	res, err := i.issuer.Renew(ctx, r)
	if err != nil {
		return nil, errcode.ToConnect(err)
	}
	return res, nil
}

func startIssuer(t *testing.T, now func() time.Time) (*issuer, string) {
	t.Helper()
	i := &issuer{ca: newCA(t, time.Now), tokens: newTokenMap()}
	control := newRole(t, i.ca, Control, "a", time.Now)
	control.now = now
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	first, second := listen.Splitter{Match: MayUseInternalGRPC}.Split(ln, control.ServerTLS(ServerOptions{}))
	rpc := grpc.NewServer(grpc.Creds(control.ServerCredentials(nil)))
	fairleadv1.RegisterIdentityServiceServer(rpc, i)
	_, handler := fairleadv1connect.NewIdentityServiceHandler(connectIssuer{issuer: i})
	web := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		remote := &peer.Peer{AuthInfo: credentials.TLSInfo{State: *r.TLS}}
		handler.ServeHTTP(w, r.WithContext(peer.NewContext(r.Context(), remote)))
	})}
	done := make(chan error, 2)
	go func() { done <- rpc.Serve(first) }()
	go func() { done <- web.Serve(second) }()
	t.Cleanup(func() {
		rpc.Stop()
		if err := errors.Join(web.Close(), <-done, <-done); !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
	return i, ln.Addr().String()
}

func (i *issuer) token(t *testing.T, role Role, name string) string {
	t.Helper()
	token, rec, err := NewToken(role, name, i.ca.Fingerprint(), time.Now(), 0)
	if err != nil {
		t.Fatal(err)
	}
	i.tokens.mu.Lock()
	defer i.tokens.mu.Unlock()
	i.tokens.records[rec.ID], i.tokens.version[rec.ID] = rec, 1
	return token
}

func TestJoin_UsesTokenOnceThenRenews(t *testing.T) {
	server := newClock()
	i, addr := startIssuer(t, server.now)
	k := must[*Keystore](t)(OpenKeystore(t.TempDir(), ForRole(Host)))
	token := i.token(t, Host, "")
	for range 2 {
		if err := Join(t.Context(), k, JoinConfig{Address: addr, Token: token, Name: "h"}); err != nil {
			t.Fatal(err)
		}
	}
	err := Join(t.Context(), newKeystore(t, time.Now), JoinConfig{Address: addr, Token: token, Name: "h"})
	if !errors.Is(err, errcode.Unauthenticated) || errcode.HintOf(err) == "" || !strings.Contains(err.Error(), "already been used by spiffe://fairlead/host/h") {
		t.Errorf("Join with a used token = %v", err)
	}
	for _, age := range []time.Duration{0, 40 * 24 * time.Hour} {
		server.add(age)
		call := credential.RenewVia([]string{addr}, grpc.WithTransportCredentials(ClientCredentials(k, Control)))
		before := k.current.Leaf
		if err := credential.Renew(t.Context(), k, call); err != nil || k.current.Leaf.Equal(before) {
			t.Errorf("renewal at age %v: %v", age, err)
		}
	}
}

func TestJoin_ExplainsFailures(t *testing.T) {
	i, addr := startIssuer(t, time.Now)
	elsewhere, _, err := NewToken(Host, "", newCA(t, time.Now).Fingerprint(), time.Now(), 0)
	if err != nil {
		t.Fatal(err)
	}
	ahead := newClock()
	ahead.add(31 * 24 * time.Hour)
	for name, c := range map[string]struct {
		k    *Keystore
		j    JoinConfig
		want string
	}{
		"truncated token": {newKeystore(t, time.Now), JoinConfig{addr, "fl1.x", "h"}, "expected the format"},
		"another cluster": {newKeystore(t, time.Now), JoinConfig{addr, elsewhere, "h"}, "the token belongs to another cluster"},
		"server down":     {newKeystore(t, time.Now), JoinConfig{"127.0.0.1:1", i.token(t, Host, ""), "h"}, "connection refused"},
		"another role":    {must[*Keystore](t)(OpenKeystore(t.TempDir(), ForRole(Host))), JoinConfig{addr, i.token(t, Gateway, ""), "h"}, "the token was for another role"},
		"clock skew":      {newKeystore(t, ahead.now), JoinConfig{addr, i.token(t, Host, ""), "h"}, "this machine's clock is 31 days ahead"},
		"invalid name":    {newKeystore(t, time.Now), JoinConfig{addr, i.token(t, Host, ""), "../h"}, "must be 1 to 128 letters"},
	} {
		if err := Join(t.Context(), c.k, c.j); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
		if c.k.Joined() {
			t.Errorf("%s: a failed Join installed an identity", name)
		}
	}
}
