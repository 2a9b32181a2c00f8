//go:build integration

package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// A standby forwards registrations with the caller's identity. The caller can renew its lease on
// either replica, but cannot register for another service.
func TestStandby_ForwardsRegistration(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t)
	opts := options.ControlPlane{Store: server.URL, CADir: tempDataDir(t), Bucket: tempDataDir(t)}
	dataA, dataB := tempDataDir(t), tempDataDir(t)
	a := run(t, controlRunner(opts), dataA)
	leader := a.waitFor(controlLine)[1]
	b := run(t, controlRunner(opts), dataB)
	standby := b.waitFor(controlLine)[1]
	b.waitFor("this replica is a standby; the leader is \\S+ at " + leader)

	f, err := credential.Open(issueCaller(t, dataB, "batch"))
	if err != nil {
		t.Fatal(err)
	}
	dial := func(address string) fairleadv1.RegistryServiceClient {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(f.TLS())))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return fairleadv1.NewRegistryServiceClient(conn)
	}
	atLeader, atStandby := dial(leader), dial(standby)
	var content atomic.Value
	instance := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, content.Load().(string)) }))
	defer instance.Close()
	m := &fairleadv1.RegisterRequest{Service: "batch", Address: strings.TrimPrefix(instance.URL, "http://"), Zone: "z"}
	var challenge *fairleadv1.RegisterResponse
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) { // until discovery starts
		if challenge, err = atStandby.Register(t.Context(), m); !errors.Is(errcode.FromGRPC(err), errcode.Unavailable) {
			break
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	content.Store(challenge.GetContent())
	m.Challenge = challenge.GetChallenge()
	registered, err := atStandby.Register(t.Context(), m)
	if err != nil || registered.GetInstance() == "" {
		t.Fatalf("Register = %v, %v; want an instance ID", registered, err)
	}
	for replica, client := range map[string]fairleadv1.RegistryServiceClient{"the leader": atLeader, "the standby": atStandby} {
		if _, err := client.RenewLease(t.Context(), &fairleadv1.RenewLeaseRequest{Instance: registered.GetInstance()}); err != nil {
			t.Errorf("RenewLease on %s: %v", replica, err)
		}
	}
	for replica, client := range map[string]fairleadv1.RegistryServiceClient{"the leader": atLeader, "the standby": atStandby} {
		if _, err := client.Register(t.Context(), &fairleadv1.RegisterRequest{Service: "no name", Address: m.GetAddress()}); !errors.Is(errcode.FromGRPC(err), errcode.Invalid) {
			t.Errorf("Register with an invalid name on %s = %v, want Invalid", replica, err)
		}
	}
	// The standby finds a leased service even though it has no desired state.
	operator := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(dataB, options.SocketName))
	}}}
	t.Cleanup(operator.CloseIdleConnections)
	api := fairleadv1connect.NewResourceServiceClient(operator, "http://local")
	if _, err := api.GetResource(t.Context(), &fairleadv1.GetResourceRequest{Kind: "Service", Name: "batch"}); err != nil {
		t.Errorf("GetResource on the standby: %v", err)
	}
	_, err = atStandby.Register(t.Context(), &fairleadv1.RegisterRequest{Service: "payments", Address: m.GetAddress()})
	if !errors.Is(errcode.FromGRPC(err), errcode.Forbidden) || !strings.Contains(err.Error(), "caller/batch may register instances of service batch only") {
		t.Errorf("Register for another service = %v, want Forbidden", err)
	}

	// A principal header set by the caller is ignored.
	transport := &http.Transport{TLSClientConfig: f.TLS("control")}
	t.Cleanup(transport.CloseIdleConnections)
	connectClient := fairleadv1connect.NewRegistryServiceClient(&http.Client{Transport: transport}, "https://"+standby)
	req := &fairleadv1.RegisterRequest{Service: "payments", Address: "127.0.0.1:9"}
	forged, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set("Fairlead-Principal", "spiffe://fairlead/caller/payments")
	if _, err := connectClient.Register(forged, req); !errors.Is(errcode.FromConnect(err), errcode.Forbidden) {
		t.Errorf("Register with a forged principal = %v, want Forbidden", err)
	}
	// Agents renew a lease by registering again, which must not need the store.
	if err := server.Stop(); err != nil {
		t.Fatal(err)
	}
	if again, err := atLeader.Register(t.Context(), m); err != nil || again.GetInstance() != registered.GetInstance() {
		t.Errorf("Register without the store = %v, %v; want the same instance", again, err)
	}
	if _, err := connectClient.Deregister(t.Context(), &fairleadv1.DeregisterRequest{Instance: registered.GetInstance()}); err != nil {
		t.Errorf("Deregister on the standby: %v", err)
	}
}
