package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

const (
	// DefaultAPI is the default TCP address of the API. Commands use it if the data directory has an
	// operator credential, but no control plane of its own.
	DefaultAPI = "127.0.0.1:7700"
	// socketURL is the base URL of requests on a Unix socket.
	socketURL   = "http://fairlead"
	dialTimeout = 10 * time.Second
	// slowResponseThreshold is how long a request may take before a warning is printed.
	slowResponseThreshold = 10 * time.Second
	unreachableHint       = "check that the control plane is running and that --api matches the API address it printed"
)

// client bundles the clients of all API services.
type client struct {
	fairleadv1connect.ResourceServiceClient
	fairleadv1connect.ServiceAPIServiceClient
	fairleadv1connect.DiscoveryAPIServiceClient
	fairleadv1connect.OverrideAPIServiceClient
	fairleadv1connect.PeerDiffAPIServiceClient
	fairleadv1connect.FailoverAPIServiceClient
	fairleadv1connect.ApplicationAPIServiceClient
	fairleadv1connect.PreviewAPIServiceClient
	audit     fairleadv1connect.AuditAPIServiceClient
	backups   fairleadv1connect.BackupAPIServiceClient
	schedules fairleadv1connect.BackupScheduleAPIServiceClient
	peering   fairleadv1connect.PeeringAPIServiceClient
	secrets   fairleadv1connect.SecretAPIServiceClient
	volumes   fairleadv1connect.VolumeAPIServiceClient
	requests  fairleadv1connect.RequestAPIServiceClient
	timelines fairleadv1connect.TimelineAPIServiceClient
	rebuild   fairleadv1connect.RebuildAPIServiceClient
	jobs      fairleadv1connect.JobAPIServiceClient
	queues    fairleadv1connect.QueueAPIServiceClient
	alerts    fairleadv1connect.AlertAPIServiceClient
	admin     fairleadv1connect.AdminAPIServiceClient
	registry  fairleadv1connect.RegistryServiceClient
	identity  fairleadv1connect.IdentityServiceClient
	ca        fairleadv1connect.CAAPIServiceClient
	signals   fairleadv1connect.SignalAPIServiceClient
	resolve   fairleadv1connect.ResolveServiceClient
	users     fairleadv1connect.UserAPIServiceClient
	login     fairleadv1connect.LoginServiceClient
	close     func()

	// baseURL and transport send other requests with the same credential.
	baseURL   string
	transport http.RoundTripper
}

// dial connects with a token if selectTarget finds one. Otherwise it connects as the operator: to
// --api if it is set, or else to the socket in the data directory, or else to DefaultAPI.
func (inv *invocation) dial() (*client, error) {
	if t, err := selectTarget(inv); err != nil {
		return nil, err
	} else if t != nil {
		return dialTarget(inv, t)
	}
	if api := inv.opts.API; api != "" {
		if isSSH(api) {
			return inv.dialSSH(api)
		}
		if path, ok := socketPath(api); ok {
			return inv.dialSocket(path)
		}
		return inv.dialTLS(api)
	}
	cl, err := inv.dialSocket(filepath.Join(inv.opts.Data, options.SocketName))
	if err == nil {
		return cl, nil
	}
	if _, statErr := os.Stat(filepath.Join(inv.opts.Data, options.AddressFile)); statErr == nil {
		// Its own control plane is down. Another one, such as the original of a restored copy, may accept its credential.
		return nil, &unreachableError{errcode.New(errcode.Unavailable, noControlPlaneHint(inv), "no control plane found: %w", err)}
	}
	remote, tlsErr := inv.dialTLS(DefaultAPI)
	if tlsErr == nil {
		return remote, nil
	}
	return nil, &unreachableError{errcode.New(errcode.Unavailable, noControlPlaneHint(inv),
		"no control plane found: %w; also tried %s: %w", err, DefaultAPI, tlsErr)}
}

func noControlPlaneHint(inv *invocation) string {
	if runtime.GOOS != "linux" {
		return "connect to a cluster with `fairlead auth login URL`"
	}
	_, err := os.Stat(filepath.Join(options.SystemDataDir, options.SocketName))
	if !inv.explicitData && errors.Is(err, fs.ErrPermission) {
		return "to use the system service in " + options.SystemDataDir + ", run this command with sudo, or log in with `fairlead auth login URL`"
	}
	return "start or restart it with `fairlead up` or `fairlead control`, or select a running one with --data or --api"
}

// socketPath returns the path in api and reports whether api refers to a Unix socket.
func socketPath(api string) (string, bool) {
	if path, ok := strings.CutPrefix(api, "unix:"); ok {
		return path, true
	}
	return api, strings.Contains(api, "/") && !strings.Contains(api, "://")
}

func (inv *invocation) dialSocket(path string) (*client, error) {
	transport, err := probedTransport(inv.ctx, func(ctx context.Context) (net.Conn, error) { return listen.DialUnix(ctx, path) })
	if err != nil {
		return nil, &unreachableError{errcode.New(errcode.Unavailable, unreachableHint, "cannot reach the API: %w", err)}
	}
	return inv.newClient(transport, socketURL), nil
}

// probedTransport returns a transport that connects with dial, or the error of its first connection.
func probedTransport(ctx context.Context, dial func(context.Context) (net.Conn, error)) (*http.Transport, error) {
	probe, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	first := make(chan net.Conn, 1) // reused for the first request
	first <- probe
	return &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case conn := <-first:
			return conn, nil
		default:
			return dial(ctx)
		}
	}}, nil
}

func (inv *invocation) dialTLS(api string) (*client, error) {
	address, err := apiAddress(api)
	if err != nil {
		return nil, err
	}
	cfg, err := identity.OperatorTLS(inv.opts.Data)
	if err != nil {
		return nil, &unreachableError{errcode.Wrap(errcode.Unauthenticated,
			"to connect as a user, set FAIRLEAD_TOKEN, or run `fairlead auth login` and omit --api", err)}
	}
	probe, err := (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: cfg}).DialContext(inv.ctx, "tcp", address)
	if err != nil {
		return nil, &unreachableError{errcode.New(errcode.Unavailable, unreachableHint, "cannot reach the API at %s: %w", address, err)}
	}
	_ = probe.Close() // only a reachability check
	return inv.newClient(&http.Transport{TLSClientConfig: cfg}, "https://"+address), nil
}

type closableTransport interface {
	http.RoundTripper
	CloseIdleConnections()
}

// refuseRedirect keeps a token from being sent to a server that has not been verified.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// askLeader repeats a call for the leader if a standby says that it cannot serve it.
func askLeader(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if !errcode.HasReason(err, rpcauth.ReasonLeaderRequired) {
			return resp, err
		}
		req.Header().Set(rpcauth.LeaderRequiredHeader, "true")
		return next(ctx, req)
	}
}

func (inv *invocation) newClient(t closableTransport, baseURL string) *client {
	hc := &http.Client{Transport: &slowWarningTransport{next: t, threshold: slowResponseThreshold, warn: func() {
		fmt.Fprintln(inv.env.Stderr, "fairlead: no response from the API after "+slowResponseThreshold.String()+"; still waiting "+
			"(the server may be suspended or hung)")
	}, warnStale: sync.OnceFunc(func() {
		fmt.Fprintln(inv.env.Stderr, "fairlead: the leader cannot reach the store, so this answer may lack the latest changes")
	})}}
	hc.CheckRedirect = refuseRedirect
	return &client{
		ApplicationAPIServiceClient: fairleadv1connect.NewApplicationAPIServiceClient(hc, baseURL),
		PreviewAPIServiceClient:     fairleadv1connect.NewPreviewAPIServiceClient(hc, baseURL),

		ResourceServiceClient:     fairleadv1connect.NewResourceServiceClient(hc, baseURL),
		ServiceAPIServiceClient:   fairleadv1connect.NewServiceAPIServiceClient(hc, baseURL, connect.WithInterceptors(connect.UnaryInterceptorFunc(askLeader))),
		DiscoveryAPIServiceClient: fairleadv1connect.NewDiscoveryAPIServiceClient(hc, baseURL),
		PeerDiffAPIServiceClient:  fairleadv1connect.NewPeerDiffAPIServiceClient(hc, baseURL),
		FailoverAPIServiceClient:  fairleadv1connect.NewFailoverAPIServiceClient(hc, baseURL),
		OverrideAPIServiceClient:  fairleadv1connect.NewOverrideAPIServiceClient(hc, baseURL),
		alerts:                    fairleadv1connect.NewAlertAPIServiceClient(hc, baseURL),
		users:                     fairleadv1connect.NewUserAPIServiceClient(hc, baseURL),
		login:                     fairleadv1connect.NewLoginServiceClient(hc, baseURL),
		registry:                  fairleadv1connect.NewRegistryServiceClient(hc, baseURL),
		identity:                  fairleadv1connect.NewIdentityServiceClient(hc, baseURL),
		ca:                        fairleadv1connect.NewCAAPIServiceClient(hc, baseURL),
		signals:                   fairleadv1connect.NewSignalAPIServiceClient(hc, baseURL),
		resolve:                   fairleadv1connect.NewResolveServiceClient(hc, baseURL),
		audit:                     fairleadv1connect.NewAuditAPIServiceClient(hc, baseURL),
		backups:                   fairleadv1connect.NewBackupAPIServiceClient(hc, baseURL, connect.WithCodec(new(volumeCodec))),
		schedules:                 fairleadv1connect.NewBackupScheduleAPIServiceClient(hc, baseURL),
		peering:                   fairleadv1connect.NewPeeringAPIServiceClient(hc, baseURL),
		secrets:                   fairleadv1connect.NewSecretAPIServiceClient(hc, baseURL),
		volumes:                   fairleadv1connect.NewVolumeAPIServiceClient(hc, baseURL, connect.WithCodec(new(volumeCodec))),
		requests:                  fairleadv1connect.NewRequestAPIServiceClient(hc, baseURL),
		timelines:                 fairleadv1connect.NewTimelineAPIServiceClient(hc, baseURL),
		rebuild:                   fairleadv1connect.NewRebuildAPIServiceClient(hc, baseURL),
		jobs:                      fairleadv1connect.NewJobAPIServiceClient(hc, baseURL),
		queues:                    fairleadv1connect.NewQueueAPIServiceClient(hc, baseURL),
		admin:                     fairleadv1connect.NewAdminAPIServiceClient(hc, baseURL),
		close:                     t.CloseIdleConnections,
		baseURL:                   baseURL,
		transport:                 t,
	}
}

type slowCallKey struct{}

// expectSlow returns the context for a call whose duration the user has been told of.
func expectSlow(ctx context.Context) context.Context {
	return context.WithValue(ctx, slowCallKey{}, true)
}

// slowWarningTransport calls warn once for each slow request. Streams are exempt because they may be
// idle, and rebuilds because they may take minutes. It calls warnStale for a response with [rpcauth.StaleHeader].
type slowWarningTransport struct {
	next            http.RoundTripper
	threshold       time.Duration
	warn, warnStale func()
}

func (t *slowWarningTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	isStream := strings.HasPrefix(r.Header.Get("Content-Type"), "application/connect+")
	if !isStream && r.Context().Value(slowCallKey{}) == nil && !strings.Contains(r.URL.Path, fairleadv1connect.RebuildAPIServiceName) {
		defer time.AfterFunc(t.threshold, t.warn).Stop()
	}
	resp, err := t.next.RoundTrip(r)
	if err == nil && resp.Header.Get(rpcauth.StaleHeader) != "" {
		t.warnStale()
	}
	return resp, err
}

// unreachableError marks a failure to reach the API.
type unreachableError struct{ err error }

func (e *unreachableError) Error() string { return e.err.Error() }
func (e *unreachableError) Unwrap() error { return e.err }

// isUnreachable reports whether err is a transport failure rather than a response from the API.
func isUnreachable(err error) bool {
	if _, ok := errors.AsType[*unreachableError](err); ok {
		return true
	}
	var ce *connect.Error
	if !errors.As(err, &ce) || connect.IsWireError(err) || errors.Is(err, context.Canceled) {
		return false
	}
	// The error was generated locally, by either a failed connection or a malformed request.
	return ce.Code() != connect.CodeInvalidArgument && ce.Code() != connect.CodeUnimplemented
}

// isRetryable reports whether err means that the API is unreachable, starting or shutting down.
func isRetryable(err error) bool {
	return isUnreachable(err) || errors.Is(apiError(err), errcode.Unavailable)
}

// badCertificateAlert is the text of a TLS alert, for which crypto/tls exports no type.
const badCertificateAlert = "tls: bad certificate"

var errCertificateRejected = errors.New("the control plane rejected the client certificate")

const rejectedCertificateHint = "for a caller, run `fairlead identity caller NAME --reissue --force --out DIR`; " +
	"for a copy of the operator credential, repeat `fairlead identity export`"

// apiError restores the code and hint of an error returned by the API.
func apiError(err error) error {
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" && alert.Err.Error() == badCertificateAlert {
		return errcode.New(errcode.Unauthenticated, rejectedCertificateHint, "%w, probably because its root CA was retired (%v)", errCertificateRejected, alert)
	}
	if err == nil || isUnreachable(err) {
		return err
	}
	return errcode.FromConnect(err)
}

// ignoreNotFound is like apiError, but returns nil if the object does not exist.
func ignoreNotFound(err error) error {
	if err = apiError(err); !errors.Is(err, errcode.NotFound) {
		return err
	}
	return nil
}

type unaryRPC[Req, Resp any] = func(context.Context, *Req) (*Resp, error)

// callAndPrint calls a unary RPC and prints the response with printMessage.
func callAndPrint[Req, Resp any, Msg interface {
	*Resp
	proto.Message
}](c *invocation, rpc unaryRPC[Req, Resp], req *Req, render func(Msg)) error {
	resp, err := rpc(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	return printMessage(c.out, Msg(resp), render)
}

// printMessage prints m in the format selected by --output. For text output, it escapes control
// characters in m and calls render.
func printMessage[M proto.Message](p *printer, m M, render func(M)) error {
	if !p.isTable() {
		return p.printProto(m)
	}
	sanitizeFields(m)
	render(m)
	return nil
}

// printOutcome is like printMessage, but returns outcome if m was printed. It is for commands whose exit
// code depends on m.
func printOutcome[M proto.Message](p *printer, m M, outcome error, render func(M)) error {
	return cmp.Or(printMessage(p, m, render), outcome)
}

// submitAndWait calls the RPC that starts op, then prints the operation's progress until it finishes.
func submitAndWait[Req, Resp any, Msg interface {
	*Resp
	GetGeneration() int32
}](c *invocation, cl *client, rpc unaryRPC[Req, Resp], req *Req, op operation) error {
	resp, err := rpc(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	if op.generation = Msg(resp).GetGeneration(); op.generation == 0 {
		return c.followMove(cl, op)
	}
	return c.waitFor(cl, op)
}
