package rpcauth

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

const (
	deployPath = "/fairlead.v1.ServiceAPIService/Deploy"
	statusPath = "/fairlead.v1.ServiceAPIService/GetStatus"
)

// readBody returns a handler that reads the request, reports any error, and then calls done.
func readBody(done func()) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			WriteError(w, r, errcode.FromConnect(err))
			return
		}
		done()
	})
}

// post sends size bytes as a user, and returns the response.
func post(h http.Handler, user, path string, size int, edit func(*http.Request)) string {
	ctx := identity.ContextWithPeer(context.Background(), identity.Peer{ID: identity.ID{Role: identity.User, Name: user}})
	req := httptest.NewRequestWithContext(ctx, http.MethodPost, path, strings.NewReader(strings.Repeat(" ", size)))
	req.Header.Set("Content-Type", "application/json")
	if edit != nil {
		edit(req)
	}
	resp := httptest.NewRecorder()
	h.ServeHTTP(resp, req)
	return resp.Body.String()
}

func TestLimiter_RefusesLargeAndCompressedRequests(t *testing.T) {
	chunked := func(r *http.Request) { r.ContentLength = -1 }
	compressed := func(header string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set(header, "gzip") }
	}
	for i, tc := range []struct {
		path   string
		size   int
		edit   func(*http.Request)
		reason string
	}{
		{statusPath, smallBytes, nil, ""},
		{statusPath, smallBytes + 1, nil, errcode.ReasonRequestTooLarge},
		{statusPath, smallBytes + 1, chunked, errcode.ReasonRequestTooLarge},
		{"/" + procJoin, smallBytes + 1, nil, errcode.ReasonRequestTooLarge},
		{"/fairlead.v1.ResourceService/DeleteResource", mediumBytes + 1, nil, errcode.ReasonRequestTooLarge},
		{"/fairlead.v1.ResourceService/ApplyResources", bulkBytes, nil, ""},
		{deployPath, bulkBytes, chunked, ""},
		{"/" + procUpload, 2 * principalBytes, nil, ""},
		{deployPath, 1, compressed("Content-Encoding"), ReasonCompressed},
		{deployPath, 1, compressed("Connect-Content-Encoding"), ReasonCompressed},
		{deployPath, 1, compressed("Grpc-Encoding"), ReasonCompressed},
	} {
		got := post(new(Limiter).HTTP(readBody(func() {})), "ann", tc.path, tc.size, tc.edit)
		if !strings.Contains(got, tc.reason) || tc.reason == "" && got != "" {
			t.Errorf("case %d: response %q, want the reason %q", i, got, tc.reason)
		}
	}
}

func TestLimiter_BoundsEachPrincipalSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limiter
		release := make(chan struct{})
		var held sync.WaitGroup
		for range principalBytes / decodedSize(bulkBytes, MaxElements) {
			held.Go(func() { post(l.HTTP(readBody(func() { <-release })), "ann", deployPath, bulkBytes, nil) })
		}
		synctest.Wait()
		h := l.HTTP(readBody(func() {}))
		if got := post(h, "ann", deployPath, bulkBytes, nil); !strings.Contains(got, ReasonTooManyBytes) {
			t.Errorf("beyond the limit: %q", got)
		}
		if got := post(h, "bob", deployPath, bulkBytes, nil); got != "" {
			t.Errorf("another user: %q", got)
		}
		close(release)
		held.Wait()
		if got := post(h, "ann", deployPath, bulkBytes, nil); got != "" || len(l.budgets) != 0 {
			t.Errorf("afterwards: %q, with %d budgets", got, len(l.budgets))
		}
	})
}

func TestLimiter_SlowRequestTimesOutButUploadContinues(t *testing.T) {
	for path, reason := range map[string]string{deployPath: ReasonReadTimeout, "/" + procUpload: ""} {
		synctest.Test(t, func(t *testing.T) {
			ln := bufconn.Listen(1 << 10)
			var protocols http.Protocols
			protocols.SetUnencryptedHTTP2(true)
			server := &http.Server{Handler: new(Limiter).HTTP(readBody(func() {})), ReadTimeout: ReadTimeout, Protocols: &protocols}
			go func() { _ = server.Serve(ln) }()
			defer server.Close()
			body, writer := io.Pipe()
			var writing sync.WaitGroup
			defer writing.Wait()
			writing.Go(func() {
				for range 5 {
					time.Sleep(ReadTimeout * 2 / 3)
					_, _ = writer.Write([]byte(" "))
				}
				_ = writer.Close()
			})
			transport := &http.Transport{Protocols: &protocols, DialContext: func(context.Context, string, string) (net.Conn, error) { return ln.Dial() }}
			defer transport.CloseIdleConnections()
			resp := must[*http.Response](t)((&http.Client{Transport: transport}).Post("http://api"+path, "application/json", body))
			defer resp.Body.Close()
			if got, _ := io.ReadAll(resp.Body); !strings.Contains(string(got), reason) || reason == "" && len(got) > 0 {
				t.Errorf("%s: response %q, want the reason %q", path, got, reason)
			}
		})
	}
}

// countingCodec counts the messages that a server decodes.
type countingCodec struct {
	encoding.CodecV2
	decoded *atomic.Int32
}

func (c countingCodec) Unmarshal(data mem.BufferSlice, v any) error {
	c.decoded.Add(1)
	return c.CodecV2.Unmarshal(data, v)
}

type subscriptionServer struct {
	pb.UnimplementedSubscriptionServiceServer
}

func (subscriptionServer) Subscribe(s grpc.BidiStreamingServer[pb.SubscribeRequest, pb.SubscribeResponse]) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	return s.Send(&pb.SubscribeResponse{})
}

func TestServerOptions_DecodeOnlyAuthorizedAndBoundedMessages(t *testing.T) {
	ca := newCA(t, time.Now)
	var decoded atomic.Int32
	creds := grpc.Creds(newRole(t, ca, identity.Control, "a", time.Now).TLSServerCredentials(identity.ServerOptions{}))
	server := grpc.NewServer(append(Guard{Socket: SocketControl}.ServerOptions(countingCodec{encoding.GetCodecV2("proto"), &decoded}), creds)...)
	pb.RegisterIdentityServiceServer(server, pb.UnimplementedIdentityServiceServer{})
	pb.RegisterSubscriptionServiceServer(server, subscriptionServer{})
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	go func() { _ = server.Serve(ln) }()
	defer server.Stop()
	conn := dialGRPC(t, ln.Addr().String(), identity.ClientCredentials(newRole(t, ca, identity.Caller, "c", time.Now), identity.Control))
	drop := func(n int) proto.Message {
		return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: &pb.SubscriptionEdit{Drop: make([]string, n)}}}
	}
	const subscribe = "fairlead.v1.SubscriptionService/Subscribe"
	for i, tc := range []struct {
		procedure string
		request   proto.Message
		options   []grpc.CallOption
		want      int32
	}{
		{procRenew, &pb.RenewRequest{HostName: "a"}, nil, 1},
		{procRenew, &pb.RenewRequest{HostName: "a"}, []grpc.CallOption{grpc.UseCompressor(gzip.Name)}, 0},
		{procRenew, &pb.RenewRequest{CsrPem: make([]byte, smallBytes)}, nil, 0},
		{procAssignments, &pb.RenewAssignmentsRequest{CaVersion: 1}, nil, 0},
		{subscribe, drop(maxWorkloadElements), nil, 1},
		{subscribe, drop(maxWorkloadElements + 1), nil, 0},
	} {
		decoded.Store(0)
		err := conn.Invoke(t.Context(), "/"+tc.procedure, tc.request, new(pb.SubscribeResponse), tc.options...)
		if got := decoded.Load(); got != tc.want || got == 0 && err == nil {
			t.Errorf("case %d: decoded %d messages, want %d; error: %v", i, got, tc.want, err)
		}
	}
}

// receivedConn is a connection on which the given bytes arrive.
type receivedConn struct {
	net.Conn
	data io.Reader
}

func (c receivedConn) Read(p []byte) (int, error) { return c.data.Read(p) }

func TestLimitIncompleteMessages_BoundsEachPrincipal(t *testing.T) {
	const size, limit = 1 << 20, principalBytes >> 20
	creds := LimitIncompleteMessages(insecure.NewCredentials())
	// send writes a message without its last byte to each of n streams, followed by end.
	send := func(n int, end func(f *http2.Framer, stream uint32) error) (net.Conn, error) {
		wire := bytes.NewBufferString(http2.ClientPreface)
		f, message := http2.NewFramer(wire, nil), append([]byte{0, 0, size >> 16, 0, 0}, make([]byte, size-1)...)
		for id := uint32(1); id < 2*uint32(n); id += 2 {
			// Data before the headers must not hide the real message's length.
			err := errors.Join(f.WriteData(id, false, []byte{0, 0, 0, 0, 5}), f.WriteHeaders(http2.HeadersFrameParam{StreamID: id}),
				f.WriteDataPadded(id, false, message[:3], make([]byte, 9)), f.WriteData(id, false, message[3:]), end(f, id))
			if err != nil {
				t.Fatal(err)
			}
		}
		pipe, _ := net.Pipe()
		conn, _, _ := creds.ServerHandshake(receivedConn{pipe, wire})
		_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, conn, make([]byte, 1001))
		return conn, err
	}
	stall := func(*http2.Framer, uint32) error { return nil }
	first, err := send(limit/2, stall)
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		end     func(*http2.Framer, uint32) error
		refused bool
	}{
		"completed":  {end: func(f *http2.Framer, id uint32) error { return f.WriteData(id, false, []byte{0}) }},
		"canceled":   {end: func(f *http2.Framer, id uint32) error { return f.WriteRSTStream(id, http2.ErrCodeCancel) }},
		"incomplete": {end: stall, refused: true},
	} {
		conn, err := send(limit/2+1, tc.end)
		if conn.Close(); errcode.HasReason(err, ReasonTooManyBytes) != tc.refused {
			t.Errorf("%s messages: error = %v", name, err)
		}
	}
	first.Close()
	if _, err := send(limit-1, stall); err != nil {
		t.Errorf("closed connections are still counted: %v", err)
	}
}
