package grpcresolver_test

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/resolver/grpcresolver"
	"github.com/fairlead-platform/fairlead/view"
)

// redial replaces the fixture's client.
func (w *fixture) redial(target string, options ...grpc.DialOption) {
	conn, err := grpc.NewClient(target, append(options, grpcresolver.Option(w.r), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { conn.Close() })
	w.client = grpc_health_v1.NewHealthClient(conn)
}

func TestTarget_SelectsPort(t *testing.T) {
	w, first, admin := newFixture(t), start(t, "a", nil), start(t, "b", nil)
	v := view.Service{Name: "payments", Endpoints: []view.Endpoint{first.endpoint}}
	v.Ports = []view.Port{{Name: "grpc", Number: 80}, {Name: "admin", Number: 9100}}
	v.Endpoints[0].Metadata = view.Metadata{Ports: map[string]int{"admin": int(netip.MustParseAddrPort(admin.endpoint.Address).Port())}}.Encode()
	w.server.Publish(v)
	for port, want := range map[string]*instance{"": first, ":80": first, ":9100": admin, ":admin": admin} {
		w.redial("fairlead:///payments" + port)
		before := want.calls.Load()
		if err := w.call(grpc.WaitForReady(true)); err != nil || want.calls.Load() != before+1 {
			t.Errorf("port %q: the call did not reach %s: %v", port, want.id, err)
		}
	}
	if w.redial("fairlead:///payments:81"); w.call() == nil {
		t.Error("a call to an unknown port succeeded")
	}
}

func TestSourceWithoutShareGetsNoCalls(t *testing.T) {
	w, vm := newFixture(t), start(t, "vm", nil)
	v := view.Service{Name: "payments", Endpoints: []view.Endpoint{vm.endpoint, dead(t).endpoint}}
	v.Endpoints[0].Revision, v.Endpoints[1].Revision = "vms", "pods"
	publish := func(percent int) {
		v.Shares = []view.Share{
			{Percent: percent, Source: "vms", Revisions: []string{"vms"}}, {Percent: 100 - percent, Source: "pods", Revisions: []string{"pods"}},
		}
		w.server.Publish(v)
	}
	publish(100)
	if err := w.call(grpc.WaitForReady(true)); err != nil {
		t.Fatal(err)
	}
	publish(0)
	for end := time.Now().Add(waitTimeout); w.call() == nil; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("calls still reach the source that has no share")
		}
	}
}

func TestNamedEndpoint_FollowsMovedName(t *testing.T) {
	for name, c := range map[string]struct {
		listed          string // localhost resolves to 127.0.0.1
		blackHole, want bool
	}{
		"refused, moved":     {"127.0.0.2", false, true},
		"black hole, moved":  {"127.0.0.2", true, true},
		"refused, not moved": {"127.0.0.1", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			w, server := newFixture(t), start(t, "a", nil)
			actual, refusing := server.endpoint.Address, dead(t).endpoint.Address
			server.endpoint.Address, server.endpoint.Metadata = view.WithHost(actual, c.listed), view.Metadata{HostName: "localhost"}.Encode()
			w.publish(server)
			w.redial("fairlead:///payments", grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
				if strings.HasPrefix(address, "localhost:") {
					return new(net.Dialer).DialContext(ctx, "tcp", actual)
				}
				if c.blackHole {
					<-ctx.Done()
				}
				return new(net.Dialer).DialContext(ctx, "tcp", refusing)
			}))
			if err := w.call(); (err == nil) != c.want {
				t.Errorf("error = %v, want success = %t", err, c.want)
			}
		})
	}
}
