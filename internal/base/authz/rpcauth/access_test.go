package rpcauth

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/wrapperspb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/testutil/grpctest"
)

// procedures returns the full name of every RPC method, keyed by service.
func procedures() map[string][]string {
	out := map[string][]string{}
	for _, f := range []protoreflect.FileDescriptor{
		fairleadv1.File_fairlead_v1_evidence_proto, fairleadv1.File_fairlead_v1_host_proto, fairleadv1.File_fairlead_v1_identity_proto,
		fairleadv1.File_fairlead_v1_operator_proto, fairleadv1.File_fairlead_v1_resource_proto, fairleadv1.File_fairlead_v1_credit_proto,
		fairleadv1.File_fairlead_v1_user_proto, fairleadv1.File_fairlead_v1_replica_proto,
		fairleadv1.File_fairlead_v1_acme_proto, fairleadv1.File_fairlead_v1_secret_proto,
		fairleadv1.File_fairlead_v1_job_proto, fairleadv1.File_fairlead_v1_queue_proto, fairleadv1.File_fairlead_v1_queue_worker_proto,
		fairleadv1.File_fairlead_v1_view_proto, fairleadv1.File_fairlead_v1_discovery_proto, fairleadv1.File_fairlead_v1_registry_proto, fairleadv1.File_fairlead_v1_resolve_proto,
		fairleadv1.File_fairlead_v1_attest_proto, fairleadv1.File_fairlead_v1_source_proto, fairleadv1.File_fairlead_v1_sink_proto,
	} {
		for i := range f.Services().Len() {
			s := f.Services().Get(i)
			for j := range s.Methods().Len() {
				name := string(s.FullName())
				out[name] = append(out[name], name+"/"+string(s.Methods().Get(j).Name()))
			}
		}
	}
	for service, method := range map[string]string{ads: "/DeltaAggregatedResources", lrs: "/StreamLoadStats", als: "/StreamAccessLogs"} {
		out[service] = []string{service + method}
	}
	return out
}

const (
	ads = "envoy.service.discovery.v3.AggregatedDiscoveryService"
	lrs = "envoy.service.load_stats.v3.LoadReportingService"
	als = "envoy.service.accesslog.v3.AccessLogService"
)

// allowed lists the services and methods that each subject should be able to call on each socket.
var allowed = map[Socket]map[Subject]string{
	SocketControl: {
		Anonymous:                  "IdentityService/Join AttestationService LoginService",
		Expired:                    "IdentityService/Renew",
		Subject(identity.Control):  "ReplicaService",
		Subject(identity.Relay):    "SubscriptionService EvidenceService/ReportOutcomes EvidenceService/ReportMerged IdentityService/WatchRevocations IdentityService/Renew",
		Subject(identity.Prober):   "ProbeService IdentityService/Renew",
		Subject(identity.Agent):    "SubscriptionService EvidenceService/ReportOutcomes ResolveService RegistryService/Register RegistryService/Deregister IdentityService/WatchRevocations IdentityService/Renew",
		Subject(identity.Caller):   "SubscriptionService EvidenceService/ReportOutcomes ResolveService RegistryService IdentityService/Renew",
		Subject(identity.Service):  "SubscriptionService EvidenceService/ReportOutcomes ResolveService RegistryService WorkloadService",
		Subject(identity.Gateway):  "RouteService ACMEStorageService IdentityService/WatchRevocations SubscriptionService EvidenceService/ReportOutcomes IdentityService/Renew",
		Subject(identity.Host):     "HostControlService QueueWorkerService SubscriptionService IdentityService/WatchRevocations IdentityService/IssueService IdentityService/RenewAssignments IdentityService/Renew",
		Subject(identity.Operator): "ServiceAPIService JobAPIService SecretAPIService QueueAPIService AdminAPIService DiscoveryAPIService ResourceService OverrideAPIService AlertAPIService RegistryService ResolveService UserAPIService IdentityService/IssueCaller IdentityService/RevokeIdentity IdentityService/ListIdentities IdentityService/Renew",
	},
	SocketGatewayHost: {
		Anonymous: "", Expired: "", Subject(identity.Control): "", Subject(identity.Relay): "", Subject(identity.Prober): "", Subject(identity.Agent): "",
		Subject(identity.Gateway): "", Subject(identity.Operator): "", Subject(identity.Host): "CreditService", Subject(identity.Caller): "", Subject(identity.Service): "",
	},
	SocketXDS: {
		Anonymous: "", Expired: "", Subject(identity.Control): "", Subject(identity.Prober): "", Subject(identity.Operator): "", Subject(identity.Host): "",
		Subject(identity.Gateway): "", Subject(identity.Relay): "", Subject(identity.Agent): "",
		Subject(identity.Caller): ads + " " + lrs + " " + als, Subject(identity.Service): ads + " " + lrs + " " + als,
	},
	SocketRelay: {
		Anonymous: "", Expired: "", Subject(identity.Control): "", Subject(identity.Prober): "", Subject(identity.Operator): "", Subject(identity.Host): "SubscriptionService",
		Subject(identity.Gateway): "SubscriptionService EvidenceService/ReportOutcomes",
		Subject(identity.Relay):   "SubscriptionService EvidenceService/ReportOutcomes",
		Subject(identity.Agent):   "SubscriptionService EvidenceService/ReportOutcomes",
		Subject(identity.Caller):  "SubscriptionService EvidenceService/ReportOutcomes",
		Subject(identity.Service): "SubscriptionService EvidenceService/ReportOutcomes",
	},
}

func isAllowed(socket Socket, subject Subject, procedure string) bool {
	short := strings.TrimPrefix(procedure, "fairlead.v1.")
	service, _, _ := strings.Cut(short, "/")
	for _, f := range strings.Fields(allowed[socket][subject]) {
		if f == short || f == service {
			return true
		}
	}
	return false
}

func peerFor(subject Subject) identity.Peer {
	switch subject {
	case Anonymous:
		return identity.Peer{}
	case Expired:
		return identity.Peer{ID: identity.ID{TrustDomain: identity.DefaultTrustDomain, Role: identity.Host, Name: "x"}, Expired: true}
	default:
		return identity.Peer{ID: identity.ID{TrustDomain: identity.DefaultTrustDomain, Role: identity.Role(subject), Name: "x"}}
	}
}

func TestAuthorize_MatchesAccessTable(t *testing.T) {
	for socket, rows := range allowed {
		if len(rows) != len(identity.Roles())+2 {
			t.Errorf("the test's table has %d rows for %s", len(rows), socket)
		}
		for subject := range rows {
			for _, methods := range procedures() {
				for _, procedure := range methods {
					err := Authorize(socket, "/"+procedure, peerFor(subject))
					checkAuthorize(t, err, isAllowed(socket, subject, procedure), subject, socket, procedure)
				}
			}
		}
	}
}

func checkAuthorize(t *testing.T, err error, allow bool, subject Subject, socket Socket, procedure string) {
	t.Helper()
	if allow {
		if err != nil {
			t.Errorf("%s on %s calling %s: %v", subject, socket, procedure, err)
		}
		return
	}
	var forbidden *ForbiddenError
	if !errors.As(err, &forbidden) || !errors.Is(err, ErrForbidden) {
		t.Errorf("%s on %s calling %s: got %v, want ForbiddenError", subject, socket, procedure, err)
		return
	}
	for _, part := range []string{string(subject), string(socket), procedure} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("error %q does not contain %q", err, part)
		}
	}
}

func TestRules_CoverEveryProcedure(t *testing.T) {
	known := map[string]bool{UserAPI: true}
	for service, methods := range procedures() {
		known[service+"/*"] = true
		for _, m := range methods {
			known[m] = true
			var covered bool
			for _, r := range Rules() {
				covered = covered || r.matchesProcedure(m)
			}
			if !covered {
				t.Errorf("no rule allows %s", m)
			}
		}
	}
	for _, r := range Rules() {
		for _, p := range r.Procedures {
			if !known[p] {
				t.Errorf("rule for %s on %s names unknown procedure %s", r.Subject, r.Socket, p)
			}
		}
	}
}

func TestAuthorize_DeniesMalformedPaths(t *testing.T) {
	p := peerFor(Subject(identity.Host))
	for _, path := range []string{
		"", "/", "//", "/fairlead.v1.HostControlService", "/fairlead.v1.HostControlService/",
		"/fairlead.v1.HostControlService/a/b", "/fairlead.v1.HostControlService/*/x", "/x/fairlead.v1.HostControlService/Attach",
		"//fairlead.v1.HostControlService/Attach", "/fairlead.v1.hostcontrolservice/Attach", "/HostControlService/Attach",
	} {
		if err := Authorize(SocketControl, path, p); !errors.Is(err, ErrForbidden) {
			t.Errorf("%q: %v", path, err)
		}
	}
}

func TestAuthorize_LocalOperatorOnlyOnLocalSocket(t *testing.T) {
	const api, join = "/fairlead.v1.ServiceAPIService/Deploy", "/" + procJoin
	local, remote := identity.LocalOperator(identity.DefaultTrustDomain, "root"), peerFor(Subject(identity.Operator))
	if err := Authorize(SocketLocal, api, local); err != nil {
		t.Error(err)
	}
	for _, c := range []struct {
		socket    Socket
		procedure string
		peer      identity.Peer
	}{{SocketControl, api, local}, {SocketLocal, api, remote}, {SocketLocal, join, local}, {SocketLocal, api, identity.Peer{}}} {
		if err := Authorize(c.socket, c.procedure, c.peer); !errors.Is(err, ErrForbidden) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Each peer calls every procedure, then does so again on old and new connections after its
// certificate has expired.
func TestGuard_EnforcesAccessTableOverTLS(t *testing.T) {
	p := startServer(t, nil)
	creds := map[Subject]credentials.TransportCredentials{}
	for _, role := range identity.Roles() {
		creds[Subject(role)] = identity.ClientCredentials(newRole(t, p.ca, role, "x", time.Now), identity.Control)
	}
	open := dialAll(t, p, creds)
	for subject, conn := range open {
		callAll(t, conn, subject)
	}
	anonymous := dialGRPC(t, p.addr, credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}))
	callAll(t, anonymous, Anonymous)

	p.serverNow.add(31 * 24 * time.Hour)
	for _, conns := range []map[Subject]*grpc.ClientConn{open, dialAll(t, p, creds)} {
		for _, conn := range conns {
			callAll(t, conn, Expired)
		}
	}
	callAll(t, anonymous, Anonymous)
}

func dialAll(t *testing.T, p *testServer, creds map[Subject]credentials.TransportCredentials) map[Subject]*grpc.ClientConn {
	t.Helper()
	out := map[Subject]*grpc.ClientConn{}
	for subject, c := range creds {
		out[subject] = dialGRPC(t, p.addr, c)
	}
	return out
}

func callAll(t *testing.T, conn *grpc.ClientConn, subject Subject) {
	t.Helper()
	for _, methods := range procedures() {
		for _, procedure := range methods {
			_, err := callGRPC(t, conn, procedure)
			checkCall(t, err, isAllowed(SocketControl, subject, procedure), subject, procedure)
		}
	}
}

func checkCall(t *testing.T, err error, allow bool, subject Subject, procedure string) {
	t.Helper()
	want := errcode.Forbidden
	if subject == Anonymous {
		want = errcode.Unauthenticated
	}
	if allow {
		want = ""
	}
	if got := errcode.CodeOf(err); got != want {
		t.Errorf("%s calling %s: %v (code %q, want %q)", subject, procedure, err, got, want)
	}
}

func TestGuard_CreditSocketAllowsOnlyHosts(t *testing.T) {
	a := newCA(t, time.Now)
	gateway := newRole(t, a, identity.Gateway, "g", time.Now)
	addr := serveCredits(t, gateway, Guard{Socket: SocketGatewayHost})
	const exchange = "fairlead.v1.CreditService/Exchange"
	for _, role := range identity.Roles() {
		conn := dialGRPC(t, addr, identity.ClientCredentials(newRole(t, a, role, "x", time.Now), identity.Gateway))
		got, err := callGRPC(t, conn, exchange)
		switch {
		case role == identity.Host && (err != nil || got != "grpc-go spiffe://fairlead/host/x"):
			t.Errorf("host: %q, %v", got, err)
		case (role == identity.Operator || role == identity.Control) && errcode.CodeOf(err) != errcode.Unavailable: // rejected during the handshake
			t.Errorf("%s: %v", role, err)
		case role != identity.Host && role != identity.Operator && role != identity.Control && errcode.CodeOf(err) != errcode.Forbidden:
			t.Errorf("%s: %v", role, err)
		}
	}
	conn := dialGRPC(t, addr, identity.ClientCredentials(newRole(t, a, identity.Host, "x", time.Now), identity.Control))
	if _, err := callGRPC(t, conn, exchange); err == nil || !strings.Contains(err.Error(), "expected a server with role control, got spiffe://fairlead/gateway/g") {
		t.Errorf("dialing a gateway as the control plane: got %v, want a role mismatch", err)
	}
}

// serveCredits starts a gRPC echo server configured like a gateway's credit listener.
func serveCredits(t *testing.T, k *identity.Keystore, g Guard) string {
	t.Helper()
	ln := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	srv := grpc.NewServer(grpc.Creds(k.TLSServerCredentials(identity.ServerOptions{Revoked: g.Revoked})),
		grpc.StreamInterceptor(g.Stream), grpc.UnknownServiceHandler(echoStream))
	done := make(chan error, 1)
	go func() { done <- grpctest.Serve(srv, ln) }()
	t.Cleanup(func() {
		srv.Stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return ln.Addr().String()
}

func TestGuard_ClosesStreamWhenCertificateExpires(t *testing.T) {
	a := newCA(t, time.Now)
	host := newRole(t, a, identity.Host, "h", time.Now)
	server := newClock()
	gateway := newRole(t, a, identity.Gateway, "g", server.now)
	server.add(leafOf(t, host).NotAfter.Sub(server.now()) - time.Second)
	addr := serveCredits(t, gateway, Guard{Socket: SocketGatewayHost, Now: server.now})
	conn := dialGRPC(t, addr, identity.ClientCredentials(host, identity.Gateway))
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	stream := must[grpc.ClientStream](t)(conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/fairlead.v1.CreditService/Exchange"))
	if err := stream.RecvMsg(new(wrapperspb.StringValue)); errcode.CodeOf(err) != errcode.Unavailable {
		t.Errorf("RecvMsg = %v, want Unavailable", err)
	}
}

func TestGuard_DenialUsesRequestProtocol(t *testing.T) {
	p := startServer(t, nil)
	for name, opts := range map[string][]connect.ClientOption{
		"connect": nil, "connect JSON": {connect.WithProtoJSON()}, "gRPC": {connect.WithGRPC()}, "gRPC-Web": {connect.WithGRPCWeb()},
	} {
		_, err := callConnect(t, httpClient(t, &tls.Config{InsecureSkipVerify: true}, true), p.addr, "fairlead.v1.ServiceAPIService/Deploy", opts...)
		if got := errcode.FromConnect(err); !errors.Is(got, errcode.Unauthenticated) || errcode.HintOf(got) == "" {
			t.Errorf("%s: %v, hint %q", name, got, errcode.HintOf(got))
		}
	}
}
