package rpcauth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

// clock is a manually advanced clock.
type clock struct {
	mu sync.Mutex
	t  time.Time
}

func newClock() *clock { return &clock{t: time.Now()} }

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *clock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newCA(t *testing.T, now func() time.Time) *identity.CA {
	t.Helper()
	a := must[*identity.CA](t)(identity.OpenCA(filepath.Join(t.TempDir(), "ca"), identity.CAOptions{Now: now}))
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return a
}

func newKeystore(t *testing.T, now func() time.Time) *identity.Keystore {
	t.Helper()
	return must[*identity.Keystore](t)(identity.OpenKeystore(filepath.Join(t.TempDir(), "keys"), identity.WithClock(now)))
}

func newRole(t *testing.T, a *identity.CA, role identity.Role, name string, now func() time.Time) *identity.Keystore {
	t.Helper()
	k := newKeystore(t, now)
	if err := a.Issue(k, identity.ID{TrustDomain: a.TrustDomain(), Role: role, Name: name}); err != nil {
		t.Fatal(err)
	}
	return k
}

// testServer is a guarded control-plane listener whose handlers echo the protocol and the caller.
type testServer struct {
	ca        *identity.CA
	control   *identity.Keystore
	addr      string
	serverNow *clock
}

func startServer(t *testing.T, change func(*testServer)) *testServer {
	t.Helper()
	p := &testServer{serverNow: newClock()}
	p.ca = newCA(t, time.Now)
	p.control = newRole(t, p.ca, identity.Control, "a", p.serverNow.now)
	if change != nil {
		change(p)
	}
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	p.addr = ln.Addr().String()
	cfg := p.control.ServerTLS(identity.ServerOptions{})
	split := listen.Splitter{Match: identity.MayUseInternalGRPC, Log: slog.New(slog.DiscardHandler)}
	roles, others := split.Split(ln, cfg)
	guard := Guard{Socket: SocketControl, Now: p.serverNow.now}
	rpc := grpc.NewServer(grpc.Creds(p.control.ServerCredentials(nil)), grpc.UnaryInterceptor(guard.Unary),
		grpc.StreamInterceptor(guard.Stream), grpc.UnknownServiceHandler(echoStream))
	rpc.RegisterService(echoService(), nil)
	web := &http.Server{Handler: guard.HTTP(http.HandlerFunc(echoHTTP))}
	var running sync.WaitGroup
	running.Go(func() { checkServeError(t, grpctest.Serve(rpc, roles), nil) })
	running.Go(func() { checkServeError(t, web.Serve(others), http.ErrServerClosed) })
	t.Cleanup(func() {
		rpc.Stop()
		if err := web.Close(); err != nil {
			t.Error(err)
		}
		running.Wait()
	})
	return p
}

func checkServeError(t *testing.T, got, want error) {
	if !errors.Is(got, want) {
		t.Errorf("Serve = %v, want %v", got, want)
	}
}

// echoStream responds to any gRPC method with the caller's identity.
func echoStream(_ any, s grpc.ServerStream) error {
	var in wrapperspb.StringValue
	if err := s.RecvMsg(&in); err != nil {
		return err
	}
	return s.SendMsg(wrapperspb.String("grpc-go " + identity.PeerFromContext(s.Context()).String()))
}

// echoService has one unary method, to exercise the unary interceptor.
func echoService() *grpc.ServiceDesc {
	unary := func(_ any, ctx context.Context, dec func(any) error, icpt grpc.UnaryServerInterceptor) (any, error) {
		in := new(wrapperspb.StringValue)
		if err := dec(in); err != nil {
			return nil, err
		}
		info := &grpc.UnaryServerInfo{FullMethod: "/" + procRenew}
		return icpt(ctx, in, info, func(ctx context.Context, _ any) (any, error) {
			return wrapperspb.String("grpc-go unary " + identity.PeerFromContext(ctx).String()), nil
		})
	}
	return &grpc.ServiceDesc{
		ServiceName: "fairlead.v1.IdentityService", HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{{MethodName: "Renew", Handler: unary}},
	}
}

// echoHTTP responds to any method over Connect, gRPC or gRPC-Web.
func echoHTTP(w http.ResponseWriter, r *http.Request) {
	connect.NewUnaryHandler(r.URL.Path, func(ctx context.Context, _ *connect.Request[wrapperspb.StringValue]) (*connect.Response[wrapperspb.StringValue], error) {
		return connect.NewResponse(wrapperspb.String("connect " + r.Proto + " " + identity.PeerFromContext(ctx).String())), nil
	}).ServeHTTP(w, r)
}

func dialGRPC(t *testing.T, addr string, creds credentials.TransportCredentials) *grpc.ClientConn {
	t.Helper()
	conn := must[*grpc.ClientConn](t)(grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds)))
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	})
	return conn
}

func callGRPC(t *testing.T, conn *grpc.ClientConn, procedure string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	out := new(wrapperspb.StringValue)
	err := conn.Invoke(ctx, "/"+procedure, wrapperspb.String("x"), out)
	return out.GetValue(), err
}

func httpClient(t *testing.T, cfg *tls.Config, h2 bool) *http.Client {
	transport := &http.Transport{TLSClientConfig: cfg, ForceAttemptHTTP2: h2}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: 20 * time.Second}
}

func callConnect(t *testing.T, c *http.Client, addr, procedure string, opts ...connect.ClientOption) (string, error) {
	t.Helper()
	client := connect.NewClient[wrapperspb.StringValue, wrapperspb.StringValue](c, "https://"+addr+"/"+procedure, opts...)
	res, err := client.CallUnary(t.Context(), connect.NewRequest(wrapperspb.String("x")))
	if err != nil {
		return "", err
	}
	return res.Msg.GetValue(), nil
}

func leafOf(t *testing.T, k *identity.Keystore) *x509.Certificate {
	t.Helper()
	return must[*credential.Credential](t)(k.Current()).Leaf
}
