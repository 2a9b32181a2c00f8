package standby

import (
	"context"
	"net/http"

	"connectrpc.com/connect"
	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/server/api"
)

// Register adds the APIs that applications use to s.
func (px *Proxy) Register(s grpc.ServiceRegistrar, registry *api.RegistryAPI, resolver *api.ResolveAPI, workloads *api.WorkloadAPI) {
	server := workloadServer{proxy: px, registry: registry, resolver: resolver, workloads: workloads}
	fairleadv1.RegisterWorkloadServiceServer(s, server)
	fairleadv1.RegisterRegistryServiceServer(s, server)
	fairleadv1.RegisterResolveServiceServer(s, server)
}

// workloadServer serves registration, lookups and self-reports to applications. If this replica
// is not the leader, it forwards them to the leader.
type workloadServer struct {
	fairleadv1.UnimplementedRegistryServiceServer
	fairleadv1.UnimplementedResolveServiceServer
	fairleadv1.UnimplementedWorkloadServiceServer
	proxy     *Proxy
	workloads *api.WorkloadAPI
	registry  *api.RegistryAPI
	resolver  *api.ResolveAPI
}

func (s workloadServer) Register(ctx context.Context, m *fairleadv1.RegisterRequest) (*fairleadv1.RegisterResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.registry.Register)
}

func (s workloadServer) RenewLease(ctx context.Context, m *fairleadv1.RenewLeaseRequest) (*fairleadv1.RenewLeaseResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.registry.RenewLease)
}

func (s workloadServer) Deregister(ctx context.Context, m *fairleadv1.DeregisterRequest) (*fairleadv1.DeregisterResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.registry.Deregister)
}

func (s workloadServer) Resolve(ctx context.Context, m *fairleadv1.ResolveRequest) (*fairleadv1.ResolveResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.resolver.Resolve)
}

func (s workloadServer) ReportSelf(ctx context.Context, m *fairleadv1.ReportSelfRequest) (*fairleadv1.ReportSelfResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.workloads.ReportSelf)
}

func (s workloadServer) WithdrawSelf(ctx context.Context, m *fairleadv1.WithdrawSelfRequest) (*fairleadv1.WithdrawSelfResponse, error) {
	return serveOrForward(ctx, s.proxy, m, s.workloads.WithdrawSelf)
}

type unaryHandler[Req, Resp any] = func(context.Context, *connect.Request[Req]) (*connect.Response[Resp], error)

// serveOrForward passes m to localHandler on the leader. On a standby it forwards m to the leader.
func serveOrForward[Req, Resp any](ctx context.Context, w *Proxy, m *Req, localHandler unaryHandler[Req, Resp]) (*Resp, error) {
	req := connect.NewRequest(m)
	if !w.cfg.IsStandby() {
		resp, err := localHandler(ctx, req)
		if err != nil {
			return nil, errcode.ToGRPC(api.WithErrorCode(err))
		}
		return resp.Msg, nil
	}
	leader := w.cfg.Leader()
	if leader.Address == "" {
		return nil, errcode.ToGRPC(errcode.New(errcode.Unavailable, "retry in a few seconds, or use another replica", "%s", DescribeLeader(leader)))
	}
	audit.Forwarded(ctx)
	procedure, _ := grpc.Method(ctx) // gRPC and Connect use the same paths
	if waits := leaderOnlyProcedures[procedure]; !waits {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, forwardTimeout)
		defer cancel()
	}
	req.Header().Set(forwardedHeader, w.cfg.Name)
	rpcauth.SetPrincipal(req.Header(), nil, identity.PeerFromContext(ctx))
	client := connect.NewClient[Req, Resp](&http.Client{Transport: w.transport}, "https://"+leader.Address+procedure)
	resp, err := client.CallUnary(ctx, req)
	if err != nil {
		return nil, errcode.ToGRPC(errcode.FromConnect(err))
	}
	return resp.Msg, nil
}
