package standby

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

func TestProxy_EndsStreamAsUnavailableIfLeaderIsLost(t *testing.T) {
	const procedure = fairleadv1connect.ResourceServiceWatchResourcesProcedure
	type writerKey struct{}
	start := func(t *testing.T, h http.HandlerFunc) *httptest.Server {
		s := httptest.NewUnstartedServer(h)
		s.EnableHTTP2 = true
		s.StartTLS()
		t.Cleanup(s.Close)
		return s
	}
	abortAfter := func(partial string) func(http.ResponseWriter) error {
		return func(w http.ResponseWriter) error {
			_, _ = w.Write([]byte(partial))
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		}
	}
	for name, tc := range map[string]struct {
		end  func(http.ResponseWriter) error
		want connect.Code // 0 for no error
	}{
		"finished":              {func(http.ResponseWriter) error { return nil }, 0},
		"refused":               {func(http.ResponseWriter) error { return connect.NewError(connect.CodePermissionDenied, nil) }, connect.CodePermissionDenied},
		"lost between messages": {abortAfter(""), connect.CodeUnavailable},
		"lost in a header":      {abortAfter("\x00\x00"), connect.CodeUnavailable},
		"lost in a message":     {abortAfter("\x00\x00\x00\x00\x09abc"), connect.CodeUnavailable},
	} {
		for protocol, options := range map[string][]connect.ClientOption{"connect": nil, "grpc": {connect.WithGRPC()}} {
			t.Run(name+"/"+protocol, func(t *testing.T) {
				received := make(chan struct{})
				watch := connect.NewServerStreamHandlerSimple(procedure,
					func(ctx context.Context, _ *pb.WatchResourcesRequest, s *connect.ServerStream[pb.WatchResourcesResponse]) error {
						_ = s.Send(&pb.WatchResourcesResponse{Deleted: []string{"web"}})
						select {
						case <-received:
						case <-ctx.Done():
						}
						return tc.end(ctx.Value(writerKey{}).(http.ResponseWriter))
					})
				upstream := start(t, func(w http.ResponseWriter, r *http.Request) {
					watch.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), writerKey{}, w)))
				})
				proxy := NewProxy(Config{
					Name: "standby", IsStandby: func(context.Context) bool { return true }, Written: func() uint64 { return 0 },
					Leader: func() leader.Info { return leader.Info{Address: upstream.Listener.Addr().String()} },
					TLS:    upstream.Client().Transport.(*http.Transport).TLSClientConfig.Clone,
				})
				defer proxy.Close()
				front := start(t, proxy.Wrap(nil).ServeHTTP)

				client := fairleadv1connect.NewResourceServiceClient(front.Client(), front.URL, options...)
				s, err := client.WatchResources(t.Context(), &pb.WatchResourcesRequest{})
				if err != nil {
					t.Fatal(err)
				}
				defer s.Close()
				if !s.Receive() || len(s.Msg().GetDeleted()) != 1 {
					t.Fatalf("first message: %v, %v", s.Msg(), s.Err())
				}
				close(received)
				if more, err := s.Receive(), s.Err(); more || (err == nil) != (tc.want == 0) || err != nil && connect.CodeOf(err) != tc.want {
					t.Errorf("another message: %v; error %v, want code %v", more, err, tc.want)
				}
			})
		}
	}
}
