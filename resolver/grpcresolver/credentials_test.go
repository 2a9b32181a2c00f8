package grpcresolver_test

import (
	"context"
	"fmt"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
)

// testCA issues certificates to instances and their caller.
type testCA struct {
	t *testing.T
	a *identity.CA
}

func newTestCA(t *testing.T) *testCA {
	t.Helper()
	a, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return &testCA{t, a}
}

func (x *testCA) issue(role identity.Role, name string) *identity.Keystore {
	x.t.Helper()
	k, err := identity.OpenKeystore(x.t.TempDir())
	if err != nil {
		x.t.Fatal(err)
	}
	if err := x.a.Issue(k, identity.ID{TrustDomain: x.a.TrustDomain(), Role: role, Name: name}); err != nil {
		x.t.Fatal(err)
	}
	return k
}

// instance starts a TLS server with the identity of service.
func (x *testCA) instance(id, service string) *instance {
	x.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		x.t.Fatal(err)
	}
	creds := x.issue(identity.Service, service).TLSServerCredentials(identity.ServerOptions{})
	i := &instance{id: id, server: grpc.NewServer(grpc.Creds(creds)), done: make(chan struct{}), endpoint: resolvertest.Endpoint(id, l.Addr().String())}
	grpc_health_v1.RegisterHealthServer(i.server, i)
	go func() {
		defer close(i.done)
		_ = i.server.Serve(l) // returns when stop is called
	}()
	x.t.Cleanup(i.stop)
	return i
}

func TestCredentials_PortReusedByOtherServiceIsStale(t *testing.T) {
	x, w := newTestCA(t), newFixture(t)
	creds := credentials.NewTLS(x.issue(identity.Caller, "test").ClientTLS(identity.Service))
	conn, err := grpc.NewClient("fairlead:///payments", grpcresolver.Option(w.r), grpc.WithTransportCredentials(grpcresolver.Credentials(creds)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	mine, theirs := x.instance("i1", "payments"), x.instance("i2", "another")
	w.publish(mine, theirs)
	client := grpc_health_v1.NewHealthClient(conn)
	const n = 100
	for range n {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		if _, err := client.Check(ctx, &grpc_health_v1.HealthCheckRequest{}); err != nil {
			t.Fatal(err)
		}
		cancel()
	}
	if theirs.calls.Load() != 0 {
		t.Errorf("another service got %d calls", theirs.calls.Load())
	}
	w.wantOutcomes(map[string]string{"i1": fmt.Sprintf("%d/0/0", n)})
}
