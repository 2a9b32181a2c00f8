//go:build xds

package xds_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	grpcxds "google.golang.org/grpc/xds"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/view"
)

// grpcInstance starts a server that answers with its name. It never answers the method Hang, and fails the first
// two attempts of Flaky.
func (e *realEnvoy) grpcInstance(name, revision string) view.Endpoint {
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		attempts := metadata.ValueFromIncomingContext(stream.Context(), "grpc-previous-rpc-attempts")
		if strings.HasSuffix(method, "/Hang") {
			<-stream.Context().Done()
			return status.Error(codes.DeadlineExceeded, "")
		} else if strings.HasSuffix(method, "/Flaky") && strings.Join(attempts, "") != "2" {
			return status.Error(codes.Unavailable, "")
		}
		return stream.SendMsg(wrapperspb.String(name))
	}))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	e.check(err)
	go s.Serve(l)
	e.t.Cleanup(s.Stop)
	return instance(name, revision, l.Addr().String(), "")
}

// grpcClient returns a function that calls a method, and returns the server's name or the status.
func (e *realEnvoy) grpcClient(target string) func(method string, pairs ...string) string {
	config, err := bootstrap.GRPC(e.complete(bootstrap.Config{}))
	e.check(err)
	resolver, err := grpcxds.NewXDSResolverWithConfigForTesting(config)
	e.check(err)
	conn, err := grpc.NewClient("xds:///"+target, grpc.WithResolvers(resolver), grpc.WithTransportCredentials(insecure.NewCredentials()))
	e.check(err)
	e.t.Cleanup(func() { conn.Close() })
	return func(method string, pairs ...string) string {
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(e.t.Context(), pairs...))
		defer time.AfterFunc(time.Minute, cancel).Stop()
		var name wrapperspb.StringValue
		if err := conn.Invoke(ctx, method, new(emptypb.Empty), &name); err != nil {
			return status.Code(err).String()
		}
		return name.GetValue()
	}
}

func TestGRPC_AppliesRules(t *testing.T) {
	e := newRealEnvoy(t)
	next := []rules.Backend{{Service: "api", Tag: "next", Weight: 3}}
	attributes := view.Attributes{Protocol: view.GRPC, Rules: rules.Encode(
		&rules.Set{Name: "httproute.host", Hosts: []string{"*.internal"}, Rules: []rules.Rule{{Matches: prefix("/Api"), Backends: next}}},
		&rules.Set{Name: "grpcroute.shop", Rules: []rules.Rule{
			{Matches: prefix("/Api"), Backends: to("api")},
			{Matches: []rules.Match{{Path: "/Api/Own", PathType: rules.Exact}}, Backends: to("shop")},
			{Matches: []rules.Match{{Path: "/[^/]+/Next", PathType: rules.Regexp}}, Backends: next},
			{Matches: []rules.Match{{Path: "/Api", Headers: []rules.Field{{Name: "Version", Value: "n.*", Regexp: true}}}}, Backends: next},
			{Matches: []rules.Match{{Path: "/Api", Method: "GET"}, {Path: "/Api", Query: []rules.Field{{Name: "q"}}}}, Backends: next},
			{Matches: []rules.Match{{Path: "/Api/Hidden", Headers: []rules.Field{{Name: "id-bin", Value: "x"}}}}, Backends: next},
			{Matches: prefix("/Api/Moved"), Backends: to("api"), Rewrite: &rules.Rewrite{Prefix: "/New"}},
			{Matches: prefix("/Api/Nowhere")},
			{Matches: prefix("/Api/Missing"), Backends: to("missing")},
			{Matches: prefix("/Api/Asleep"), Backends: to("asleep")},
			{Matches: prefix("/Api/Split"), Backends: append(append(to("private"), next...), to("shop")...)},
			{Matches: prefix("/Api/Hang"), Backends: to("api"), Timeout: 50 * time.Millisecond},
			{Matches: prefix("/Api/Flaky"), Backends: to("api"), Retry: &rules.Retry{Attempts: 2, Backoff: time.Millisecond}},
			{Name: "pay", Matches: prefix("/Pool/Pay"), Backends: to("pool")},
			{Matches: prefix("/Pool"), Backends: to("pool"), Affinity: &rules.Affinity{Header: "User"}},
		}},
	)}
	failing := e.grpcInstance("p1", "")
	failing.FailingRoutes = "pay"
	e.publish("shop", attributes, e.grpcInstance("shop", ""))
	e.publish("api", view.Attributes{
		Protocol: view.GRPC, Shares: []view.Share{share("", 100, "v1")}, Tags: []view.Tag{{Name: "next", Revisions: []string{"v2"}}},
	}, e.grpcInstance("api", "v1"), e.grpcInstance("next", "v2"))
	e.publish("pool", view.Attributes{Protocol: view.GRPC}, failing, e.grpcInstance("p2", ""))
	e.publish("private", view.Attributes{Callers: []string{"caller/other"}}, failing)
	e.publish("asleep", plain, e.grpcInstance(view.ActivatorPrefix+"g1", ""))
	call := e.grpcClient("shop")
	for method, want := range map[string]string{
		"/Api/Get": "api", "/Api/Own": "shop", "/Other/Next": "next", "/Apis/Get": "Unimplemented", "/Api/Hidden": "Unimplemented",
		"/Api/Moved": "Unimplemented", "/Api/Nowhere": "Unavailable", "/Api/Missing": "Unavailable", "/Api/Asleep": "Unavailable",
		"/Api/Hang": "DeadlineExceeded", "/Api/Flaky": "api",
	} {
		if got := call(method); got != want {
			t.Errorf("%s: got %s, want %s", method, got, want)
		}
	}
	if header, host := call("/Api/Get", "version", "new"), e.grpcClient("shop.fairlead.internal")("/Api/Get"); header != "next" || host != "next" {
		t.Errorf("the header selects %s, and the host name %s", header, host)
	}
	e.awaitShares(map[string]float64{"PermissionDenied": 20, "next": 60, "shop": 20}, func() string { return call("/Api/Split") })
	e.awaitShares(map[string]float64{"p2": 100}, func() string { return call("/Pool/Pay") })
	users := map[string]bool{}
	for i := range 40 {
		first := call("/Pool/Get", "user", fmt.Sprint(i))
		if users[first] = true; call("/Pool/Get", "user", fmt.Sprint(i)) != first {
			t.Errorf("session %d left %s", i, first)
		}
	}
	if !users["p1"] || !users["p2"] {
		t.Errorf("the sessions are on %v", users)
	}
}

func TestGRPC_ChangesRulesWithoutFailure(t *testing.T) {
	e := newRealEnvoy(t)
	shop := e.grpcInstance("i-shop", "")
	e.publish("shop", plain, shop)
	call := e.grpcClient("shop")
	var load sync.WaitGroup
	var done atomic.Bool
	defer load.Wait()
	defer done.Store(true)
	load.Go(func() {
		for !done.Load() {
			if got := call("/Api/Get"); !strings.HasPrefix(got, "i-") {
				t.Errorf("a call during a change: %s", got)
				return
			}
		}
	})
	for i := range 5 {
		name := fmt.Sprint("api", i)
		e.publish(name, plain, e.grpcInstance("i-"+name, ""))
		e.publish("shop", withRules(rules.Rule{Matches: prefix("/"), Backends: to(name)}), shop)
		e.await("the rule applies", func() bool { return call("/Api/Get") == "i-"+name })
	}
	e.publish("shop", plain, shop)
	e.await("the rules are gone", func() bool { return call("/Api/Get") == "i-shop" })
}
