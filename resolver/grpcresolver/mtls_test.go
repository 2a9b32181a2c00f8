package grpcresolver_test

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/mtlstest"
	"github.com/fairlead-platform/fairlead/mtls"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/resolver/resolvertest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestMTLS_ReplacesInsecureCredentials(t *testing.T) {
	srv, ca := resolvertest.New(t), mtlstest.NewCA(t, identity.CAOptions{})
	mtlstest.Trust(t, srv.IdentityDir(), ca.Dir("caller/any"))
	var endpoints []view.Endpoint
	// start serves with the given identity, or in plaintext if it is empty. It returns a call counter.
	start := func(id, serveAs string, requireMTLS bool) *atomic.Int64 {
		calls, creds := new(atomic.Int64), insecure.NewCredentials()
		if serveAs != "" {
			dir := ca.Dir(serveAs)
			mtlstest.Trust(t, dir, srv.IdentityDir())
			t.Setenv(resolver.EnvIdentity, dir)
			cfg, err := mtls.ServerConfig("caller/test")
			if err != nil {
				t.Fatal(err)
			}
			creds = credentials.NewTLS(cfg)
		}
		s := grpc.NewServer(grpc.Creds(creds), grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			calls.Add(1)
			return next(ctx, req)
		}))
		healthpb.RegisterHealthServer(s, health.NewServer())
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		go s.Serve(l)
		t.Cleanup(s.Stop)
		e := resolvertest.Endpoint(id, l.Addr().String())
		e.MTLS = requireMTLS
		endpoints = append(endpoints, e)
		return calls
	}
	secure, plain := start("a", "service/web", true), start("b", "", false)
	impostor, downgraded := start("c", "service/other", true), start("d", "", true)
	srv.Set("web", endpoints...)
	r := srv.Open(t, "web")
	conn, err := grpc.NewClient("fairlead:///web", grpcresolver.Option(r), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for secure.Load() < 50 || plain.Load() < 50 {
		if _, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true)); err != nil {
			t.Fatal(err)
		}
	}
	if impostor.Load()+downgraded.Load() > 0 {
		t.Errorf("another service received %d calls, and a plaintext server %d", impostor.Load(), downgraded.Load())
	}
}

func TestMTLS_AsksActivatorForTheService(t *testing.T) {
	srv, ca := resolvertest.New(t), mtlstest.NewCA(t, identity.CAOptions{})
	mtlstest.Trust(t, srv.IdentityDir(), ca.Dir("caller/any"))
	s, names := grpc.NewServer(), make(chan string, 10)
	defer s.Stop()
	healthpb.RegisterHealthServer(s, health.NewServer())
	address := mtlstest.Serve(t, mtlstest.ServerTLS(ca.Issue("gateway/g1")), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		names <- r.TLS.ServerName + " " + r.Host
		s.ServeHTTP(w, r)
	}))
	srv.Set("web", view.Activator(view.MTLSScheme+address, "web-00001", ""))
	conn, err := grpc.NewClient("fairlead:///web", grpcresolver.Option(srv.Open(t, "web")), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil {
		t.Fatal(err)
	}
	if got := <-names; got != "web.fairlead.internal web.fairlead.internal" {
		t.Errorf("server name and authority = %q", got)
	}
}
