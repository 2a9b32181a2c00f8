package standby

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

func TestProxy_ForwardsGRPCCallsToTheSameProcedure(t *testing.T) {
	const procedure = fairleadv1connect.RegistryServiceRegisterProcedure
	mux := http.NewServeMux()
	mux.Handle(procedure, connect.NewUnaryHandler(procedure,
		func(_ context.Context, r *connect.Request[pb.RegisterRequest]) (*connect.Response[pb.RegisterResponse], error) {
			return connect.NewResponse(&pb.RegisterResponse{Instance: r.Msg.GetService() + " via " + r.Header().Get(forwardedHeader)}), nil
		}))
	upstream := httptest.NewTLSServer(mux)
	defer upstream.Close()
	proxy := NewProxy(Config{
		Name: "standby", IsStandby: func(context.Context) bool { return true }, Written: func() uint64 { return 0 },
		Leader: func() leader.Info { return leader.Info{Address: upstream.Listener.Addr().String()} },
		TLS:    upstream.Client().Transport.(*http.Transport).TLSClientConfig.Clone,
	})
	defer proxy.Close()

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(proxy.Unary))
	pb.RegisterRegistryServiceServer(server, pb.UnimplementedRegistryServiceServer{})
	go func() { _ = server.Serve(ln) }()
	defer server.Stop()
	conn, err := grpc.NewClient(ln.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	got, err := pb.NewRegistryServiceClient(conn).Register(t.Context(), &pb.RegisterRequest{Service: "web"})
	if err != nil || got.GetInstance() != "web via standby" {
		t.Errorf("Register = %v, %v; want the leader's response", got, err)
	}
}
