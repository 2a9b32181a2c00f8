package gateway_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fairlead-platform/fairlead/internal/gateway"
)

// serveGRPC offers one instance that handles every method with f.
func (r *fixture) serveGRPC(f func(grpc.ServerStream) error) *grpc.Server {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		r.t.Fatal(err)
	}
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error { return f(stream) }))
	go s.Serve(l)
	r.t.Cleanup(s.Stop)
	r.serveAt(l.Addr().String(), "grpc", 1)
	return s
}

// call starts a gRPC call through the gateway.
func (r *fixture) call(ctx context.Context, host string, desc grpc.StreamDesc) grpc.ClientStream {
	r.t.Helper()
	conn, err := grpc.NewClient(r.g.PublicAddr().String(), grpc.WithAuthority(host), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close() })
	stream, err := conn.NewStream(ctx, &desc, "/test.Test/Call")
	if err != nil {
		r.t.Fatal(err)
	}
	return stream
}

var bidirectional = grpc.StreamDesc{ClientStreams: true, ServerStreams: true}

func receiveAll(s interface{ RecvMsg(any) error }) (messages []string, err error) {
	for {
		var m wrapperspb.StringValue
		if err := s.RecvMsg(&m); err != nil {
			return messages, err
		}
		messages = append(messages, m.Value)
	}
}

func echoMessages(s grpc.ServerStream) error {
	for m := new(wrapperspb.StringValue); s.RecvMsg(m) == nil; {
		s.SendMsg(m)
	}
	return nil
}

func ping(s grpc.ClientStream) error {
	s.SendMsg(wrapperspb.String("ping")) // RecvMsg reports any error
	return s.RecvMsg(new(wrapperspb.StringValue))
}

func TestGRPC_AllKindsOfCall(t *testing.T) {
	t.Parallel()
	one, many := []string{"a"}, []string{"a", strings.Repeat("b", 1<<20), "c"}
	for name, tc := range map[string]struct{ in, out []string }{
		"unary": {one, one}, "client stream": {many, one}, "server stream": {one, many}, "bidirectional": {many, many},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t)
			r.serveGRPC(func(s grpc.ServerStream) error {
				if got, err := receiveAll(s); !slices.Equal(got, tc.in) {
					t.Errorf("the server received %d messages, %v", len(got), err)
				}
				for _, m := range tc.out {
					s.SendMsg(wrapperspb.String(m))
				}
				s.SetTrailer(metadata.Pairs("sum-bin", "\x00\xff"))
				return nil
			})
			s := r.call(t.Context(), "hello.localhost", grpc.StreamDesc{ClientStreams: len(tc.in) > 1, ServerStreams: len(tc.out) > 1})
			for _, m := range tc.in {
				s.SendMsg(wrapperspb.String(m))
			}
			s.CloseSend()
			if got, err := receiveAll(s); err != io.EOF || !slices.Equal(got, tc.out) || !slices.Equal(s.Trailer()["sum-bin"], []string{"\x00\xff"}) {
				t.Errorf("received %d messages, %v, trailers %v", len(got), err, s.Trailer())
			}
		})
	}
}

func TestGRPC_StatusIsForwardedAndCounted(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	w := r.startReporting(sameAddress)
	next := make(chan func(grpc.ServerStream) error, 1)
	r.serveGRPC(func(s grpc.ServerStream) error { return (<-next)(s) })
	for _, code := range []codes.Code{codes.Canceled, codes.NotFound, codes.Internal, codes.Unavailable} {
		for _, trailersOnly := range []bool{true, false} {
			next <- func(s grpc.ServerStream) error {
				if !trailersOnly {
					s.SendHeader(nil)
				}
				return status.Error(code, "why")
			}
			s := r.call(t.Context(), "hello.localhost", bidirectional)
			header, _ := s.Header()
			if err := ping(s); status.Code(err) != code || (header == nil) != trailersOnly {
				t.Errorf("%v, trailers only %v: got %v after header %v", code, trailersOnly, err, header)
			}
		}
		r.awaitMetric(2, "fairlead_gateway_grpc_calls_total", "grpc_code", code.String())
	}
	until(t, "the outcomes are reported", func() bool { return w.counts("a") == [3]uint32{2, 4, 0} })
}

func TestGRPC_HeaderIsForwardedBeforeAnyMessage(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.serveGRPC(func(s grpc.ServerStream) error {
		s.SendHeader(metadata.Pairs("session", "1"))
		return echoMessages(s)
	})
	header, err := r.call(t.Context(), "hello.localhost", bidirectional).Header()
	if !slices.Equal(header["session"], []string{"1"}) {
		t.Errorf("header = %v, %v", header, err)
	}
}

func TestGRPC_GatewayErrorsAreStatuses(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		host, protocol, reason string
		code                   codes.Code
	}{
		{"other.localhost", "grpc", "unknown-host", codes.Unimplemented},
		{"hello.localhost", "http", "unsupported-protocol", codes.Unimplemented},
		{"hello.localhost", "grpc", "instance-failed", codes.Unavailable},
	} {
		t.Run(tc.reason, func(t *testing.T) {
			r := newFixture(t)
			r.serveAt(r.backend(respondWith("HTTP/1.1 only")), tc.protocol, 1)
			s := r.call(t.Context(), tc.host, bidirectional)
			if err := ping(s); status.Code(err) != tc.code || !slices.Contains(s.Trailer()["fairlead-error"], tc.reason) {
				t.Errorf("got %v with trailers %v", err, s.Trailer())
			}
		})
	}
}

func TestGRPC_InterruptedStreamFreesCredit(t *testing.T) {
	t.Parallel()
	for _, want := range []codes.Code{codes.Canceled, codes.Unavailable} {
		t.Run(want.String(), func(t *testing.T) {
			r, ended := newFixture(t), make(chan struct{})
			server := r.serveGRPC(func(s grpc.ServerStream) error {
				defer close(ended)
				return echoMessages(s)
			})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			s := r.call(ctx, "hello.localhost", bidirectional)
			if err := ping(s); err != nil {
				t.Fatal(err)
			}
			r.awaitPermits(1)
			if want == codes.Canceled {
				cancel()
			} else {
				server.Stop()
			}
			if _, err := receiveAll(s); status.Code(err) != want {
				t.Errorf("got %v", err)
			}
			<-ended
			r.awaitPermits(0)
		})
	}
}

func TestGRPC_HandoverEndsStream(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	h := r.serveAt(r.dualBackend(grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		return echoMessages(s)
	}))), "grpc", 1)
	s := r.call(t.Context(), "hello.localhost", bidirectional)
	if err := ping(s); err != nil {
		t.Fatal(err)
	}
	h.handOver("a")
	if _, err := receiveAll(s); err == io.EOF {
		t.Error("the stream appears to be complete")
	}
}

func TestGRPC_DrainWaitsForStream(t *testing.T) {
	t.Parallel()
	r := newFixture(t, func(c *gateway.Config) { c.Drain = time.Hour })
	r.serveGRPC(echoMessages)
	s := r.call(t.Context(), "hello.localhost", bidirectional)
	if err := ping(s); err != nil {
		t.Fatal(err)
	}
	go r.stop()
	until(t, "the listener closes", func() bool {
		c, err := net.Dial("tcp", r.g.PublicAddr().String())
		return err != nil || c.Close() != nil
	})
	s.SendMsg(wrapperspb.String("last"))
	s.CloseSend()
	if got, err := receiveAll(s); err != io.EOF || len(got) != 1 {
		t.Errorf("received %q, %v", got, err)
	}
	r.stop()
}

func TestGRPC_StreamMayBeIdle(t *testing.T) {
	t.Parallel()
	withFirstByteLimit(t, func(t *testing.T, limit time.Duration) bool {
		r := newFixture(t, func(c *gateway.Config) { c.BodyTimeout = limit })
		r.serveGRPC(echoMessages)
		r.limitFirstByte(limit)
		s := r.call(t.Context(), "hello.localhost", bidirectional)
		for range 2 { // before and after the response header
			<-time.After(2 * limit)
			if ping(s) != nil {
				return false
			}
		}
		return true
	})
}

// The client is not a gRPC library, so it does not enforce the deadline itself.
func TestGRPC_DeadlineIsEnforced(t *testing.T) {
	t.Parallel()
	r := newFixture(t)
	r.useHTTP2()
	r.serveGRPC(func(s grpc.ServerStream) error {
		if _, ok := s.Context().Deadline(); !ok {
			t.Error("the instance received no deadline")
		}
		<-t.Context().Done()
		return nil
	})
	q := r.request("POST", "hello.localhost", "/test.Test/Call", nil)
	q.Header = http.Header{"Content-Type": {"application/grpc"}, "Grpc-Timeout": {"100m"}}
	if resp, _ := r.do(q); resp.Header.Get("Grpc-Status") != "4" {
		t.Errorf("header = %v", resp.Header)
	}
	r.awaitPermits(0)
}
