// Package xds serves views to Envoy and to gRPC clients over the aggregated discovery service (ADS), in
// its delta and state-of-the-world variants, and receives their load reports (LRS) and Envoy's access
// log (ALS). Each discovery stream is a subscriber of a [downstream.Hub]. See docs/adr/0047 and 0080.
package xds

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	logservicev3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"
	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Config configures a Server. Hub and Authenticate are required.
type Config struct {
	Hub *downstream.Hub
	// Authenticate identifies the client of a stream. token is from the node's metadata, and may be empty.
	Authenticate func(ctx context.Context, token string) (downstream.Identity, error)
	// Certificate, if set, supplies the Envoys of identified workloads with credentials for mutual TLS, unless
	// they have their own. changed is closed when it should be called again. It must not block.
	Certificate func(workload string) (trustDomain string, _ credential.Files, changed <-chan struct{})
	// Admit, if set, applies a rate limit to new discovery streams, and returns a gRPC status if it is
	// exceeded. cacheEmpty is set if the client has no resources yet.
	Admit func(id downstream.Identity, cacheEmpty bool) error
	// Remote is set if clients connect over a network. A client whose stream closes may then still be
	// running, so planned stops wait for it to reconnect.
	Remote bool
	// MaxStreamsPerIdentity limits the open streams of each client identity. Zero means no limit.
	MaxStreamsPerIdentity int
	// Zone is the zone of clients that declare none.
	Zone string
	// UpstreamsFile, if set, has lines of WORKLOAD SERVICE=IP:PORT, which add services and listeners to the
	// Envoys of a workload; see [Server.LoadUpstreams] and [Server.Run].
	UpstreamsFile string
	// Metrics, if set, receives the server's metrics.
	Metrics prometheus.Registerer
	// Log may be nil.
	Log *slog.Logger
}

const (
	// firstRequestTimeout limits the wait for the request that identifies the client.
	firstRequestTimeout = 15 * time.Second
	// Requests beyond this rate are read late, so that one client cannot occupy a CPU.
	requestsPerSecond, requestBurst = 100, 1000
	// maxNACKBytes limits the length of a client's error message.
	maxNACKBytes = 400
)

// Server implements the discovery, load reporting and access log services.
type Server struct {
	cfg       Config
	endpoints downstream.Shared[string, serviceEndpoints] // by service
	proxies   downstream.Shared[proxyKey, proxy]          // the Envoys that have an open stream
	streams   downstream.Shared[string, struct{}]         // counts the open streams, by identity
	upstreams upstreams
	metrics   metrics
}

// New returns a Server. Call Register to expose it.
func New(cfg Config) *Server {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Server{cfg: cfg, metrics: newMetrics(cfg.Metrics)}
}

// ServerOptions returns the limits and keepalive settings for a gRPC server that serves xDS.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.MaxConcurrentStreams(100), grpc.ConnectionTimeout(firstRequestTimeout), grpc.WaitForHandlers(true),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 30 * time.Second, Timeout: 20 * time.Second, MaxConnectionIdle: time.Minute}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	}
}

// Register registers the gRPC services with r.
func (s *Server) Register(r grpc.ServiceRegistrar) {
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(r, s)
	loadstatsv3.RegisterLoadReportingServiceServer(r, s)
	logservicev3.RegisterAccessLogServiceServer(r, s)
}

// StreamAggregatedResources serves the state-of-the-world protocol.
func (s *Server) StreamAggregatedResources(st discoveryv3.AggregatedDiscoveryService_StreamAggregatedResourcesServer) error {
	receive := func() (*request, *corev3.Node, error) {
		m, err := st.Recv()
		r := newRequest(m.GetTypeUrl(), m.GetResponseNonce(), m.GetErrorDetail())
		r.subscribe, r.resuming, r.drained = m.GetResourceNames(), m.GetVersionInfo() != "", m.GetVersionInfo()
		return r, m.GetNode(), err
	}
	return s.serveDiscovery(st.Context(), false, receive, func(r *response) error {
		m := &discoveryv3.DiscoveryResponse{TypeUrl: typeURLs[r.kind], Nonce: r.nonce.String(), VersionInfo: r.nonce.String() + r.drained}
		for _, name := range slices.Sorted(maps.Keys(r.resources)) {
			m.Resources = append(m.Resources, r.resources[name].body)
		}
		return st.Send(m)
	})
}

// DeltaAggregatedResources serves the incremental protocol.
func (s *Server) DeltaAggregatedResources(st discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer) error {
	receive := func() (*request, *corev3.Node, error) {
		m, err := st.Recv()
		r := newRequest(m.GetTypeUrl(), m.GetResponseNonce(), m.GetErrorDetail())
		r.subscribe, r.unsubscribe = m.GetResourceNamesSubscribe(), m.GetResourceNamesUnsubscribe()
		r.versions, r.resuming = m.GetInitialResourceVersions(), len(m.GetInitialResourceVersions()) > 0
		return r, m.GetNode(), err
	}
	return s.serveDiscovery(st.Context(), true, receive, func(r *response) error {
		m := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: typeURLs[r.kind], Nonce: r.nonce.String(), RemovedResources: r.removed}
		for _, name := range slices.Sorted(maps.Keys(r.resources)) {
			m.Resources = append(m.Resources, &discoveryv3.Resource{Name: name, Version: r.resources[name].version, Resource: r.resources[name].body})
		}
		return st.Send(m)
	})
}

// newRequest returns a request whose kind is negative if the server does not implement typeURL.
func newRequest(typeURL, nonceText string, nack *rpcstatus.Status) *request {
	n, _ := strconv.ParseUint(nonceText, 10, 64) // another server's nonce matches no response
	r := &request{kind: resourceType(slices.Index(typeURLs[:], typeURL)), nonce: nonce(n)}
	if nack != nil {
		r.nack = cmp.Or(printable(nack.GetMessage(), maxNACKBytes), "no reason given")
	}
	return r
}

var errShuttingDown = status.Error(codes.Unavailable, "this relay is shutting down")

var errStalled = status.Errorf(codes.DeadlineExceeded, "the client has not acknowledged an update for %s", answerTimeout)

func (s *Server) serveDiscovery(parent context.Context, delta bool, receive func() (*request, *corev3.Node, error), send func(*response) error) error {
	first, n, release, err := open(parent, s, receive)
	if err != nil {
		return err
	}
	if s.cfg.Admit != nil {
		if err := s.cfg.Admit(n.identity, !first.resuming); err != nil {
			release()
			s.metrics.refused.WithLabelValues("rate-limited").Inc()
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(parent)
	requests := make(chan *request)
	go func() { cancel(s.readRequests(ctx, first, receive, requests)) }()
	if n.token != "" {
		go func() { cancel(s.watchToken(ctx, n)) }()
	}
	// Only returning from the handler interrupts a blocked send, so the stream has its own goroutine.
	go func() {
		defer release()
		s.metrics.streams.Inc()
		defer s.metrics.streams.Dec()
		st := newStream(s, n, delta, send, func() { cancel(errStalled) })
		cancel(st.run(ctx, requests))
		cause := context.Cause(ctx)
		st.close(s.cfg.Remote && !errors.Is(cause, io.EOF) || cause == errStalled)
	}()
	<-ctx.Done()
	switch err := context.Cause(ctx); {
	case errors.Is(err, io.EOF):
		return nil
	case err == errStalled:
		s.metrics.refused.WithLabelValues("stalled").Inc()
		return err
	default:
		if code := status.Code(err); code == codes.ResourceExhausted || code == codes.Internal {
			s.metrics.invalid.WithLabelValues("message").Inc()
		}
		return err
	}
}

// readRequests passes first and all later requests to out until the stream ends.
func (s *Server) readRequests(ctx context.Context, first *request, receive func() (*request, *corev3.Node, error), out chan<- *request) (err error) {
	limiter := rate.NewLimiter(requestsPerSecond, requestBurst)
	for r := first; err == nil; r, _, err = receive() {
		if r.kind < 0 {
			s.metrics.invalid.WithLabelValues("resource-type").Inc()
		} else {
			select {
			case out <- r:
			case <-ctx.Done():
			}
		}
		// The cost of a request grows with the number of names in it.
		if err := limiter.WaitN(ctx, min(requestBurst, 1+(len(r.subscribe)+len(r.unsubscribe))/500)); err != nil {
			return err
		}
	}
	return err
}

// open reads a stream's first message, authenticates the client and counts the stream until release
// is called.
func open[M any](ctx context.Context, s *Server, receive func() (M, *corev3.Node, error)) (first M, n *node, release func(), err error) {
	type result struct {
		message M
		node    *corev3.Node
		err     error
	}
	received := make(chan result, 1)
	go func() {
		m, node, err := receive()
		received <- result{m, node, err}
	}()
	var r result
	select {
	case r = <-received:
	case <-time.After(firstRequestTimeout):
		r.err = status.Errorf(codes.DeadlineExceeded, "no request received within %s", firstRequestTimeout)
	}
	if r.err != nil {
		s.metrics.refused.WithLabelValues("no-request").Inc()
		return first, nil, nil, r.err
	}
	n, err = s.identify(ctx, r.node)
	if limit := s.cfg.MaxStreamsPerIdentity; err == nil && s.streams.Acquire(n.identity.String(), limit) == nil {
		err = errcode.New(errcode.Exhausted, "", "%s has reached the limit of %d xDS streams", n.identity.String(), limit)
	}
	if err != nil {
		s.metrics.refused.WithLabelValues(string(errcode.CodeOf(err))).Inc()
		s.cfg.Log.Info("refused an xDS stream", "error", err)
		return first, nil, nil, errcode.ToGRPC(err)
	}
	key := proxyKey{n.identity, n.session, n.zone}
	n.proxy = s.proxies.Acquire(key, 0)
	return r.message, n, func() {
		s.proxies.Release(key)
		s.streams.Release(n.identity.String())
	}, nil
}

type metrics struct {
	streams, upstreamsInvalid                   prometheus.Gauge
	responses, nacks, invalid, refused, reports *prometheus.CounterVec
	penalties                                   prometheus.Counter
	logEntries                                  *prometheus.CounterVec
}

func newMetrics(r prometheus.Registerer) metrics {
	factory := promauto.With(r)
	counter := func(name, help, label string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{Name: "fairlead_xds_" + name, Help: help}, []string{label})
	}
	return metrics{
		penalties: factory.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_xds_penalties_total", Help: "Times that an Envoy was told to avoid a failing or slow instance.",
		}),
		upstreamsInvalid: factory.NewGauge(prometheus.GaugeOpts{
			Name: "fairlead_xds_upstreams_invalid", Help: "1 while the upstreams file is invalid, so that its changes do not apply.",
		}),
		streams:   factory.NewGauge(prometheus.GaugeOpts{Name: "fairlead_xds_streams", Help: "Open xDS discovery streams."}),
		responses: counter("responses_total", "Updates sent to xDS clients, by resource type.", "type"),
		nacks:     counter("nacks_total", "Updates that xDS clients rejected, by resource type.", "type"),
		invalid:   counter("invalid_total", "Invalid messages, resource types and resource names received from xDS clients.", "kind"),
		refused:   counter("streams_refused_total", "xDS streams that the server refused or closed, by reason.", "reason"),
		reports: counter("load_reports_total",
			"Load reports with requests, by result: accepted, or anonymous and therefore counted only as demand.", "result"),
		logEntries: counter("access_log_entries_total",
			"Attempts that Envoy logged, by result: accepted, or ignored because they are not evidence about an instance.", "result"),
	}
}
