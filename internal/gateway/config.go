package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Tables supplies the gateway's route table.
type Tables interface {
	// Table returns the current table, or nil if none has been received.
	Table() *routing.Table
	// OnChange calls f with each new table, serially and in order, until cancel is called. Once f
	// returns, no request is dispatched under an older table, so the new one can be acknowledged.
	OnChange(f func(*routing.Table)) (cancel func())
	// Connected reports whether a leader can send the next table.
	Connected() bool
	// ConfirmDeleted reports that a store incarnation has published a service's deletion in its view. A gateway
	// that had deregistered can miss the deletion of the route.
	ConfirmDeleted(service, incarnation string)
}

// Views supplies each routed service's view: its instances, with their health and weights.
type Views interface {
	// SetSubscriptions replaces the set of subscribed services. It does not block.
	SetSubscriptions(services []string)
	// Subscribe and Unsubscribe change that set. They do not block.
	Subscribe(services ...string)
	Unsubscribe(services ...string)
	// OnChange calls f serially with each cached view and each update, until cancel is called. Once f
	// returns, the view is in use and can be acknowledged.
	OnChange(f func(*view.Service)) (cancel func())
	// ReportRefused notes that an instance refused a connection. It does not block.
	ReportRefused(service, instance string)
}

// Config configures a [Gateway].
type Config struct {
	// Name identifies the gateway. It is required.
	Name string
	// Session is a required ID, unique to this run of the process. Credits last for one session.
	Session string
	// Public is the listen address for client requests. Port 0 picks a free port.
	Public string
	// Listeners configures the other listeners for client requests.
	Listeners ListenerConfig
	// AllowTCPPort reports whether a route may have a TCP port. If it is nil, none may.
	AllowTCPPort func(port int) bool
	// HostListen is the address where hosts connect to announce instances and grant credits. Port 0
	// picks a free port, which is persisted in Dir and reused after a restart.
	HostListen string
	// Dir is the data directory, which is locked while the gateway runs. It is required.
	Dir string
	// Tables supplies the routes. It is required.
	Tables Tables
	// Views supplies instance health and weights. It is required.
	Views Views
	// MTLS secures connections to instances that serve mutual TLS. If nil, requests to those fail.
	MTLS upstream.Handshaker
	// Regions configures the exchange of requests with other regions.
	Regions crossregion.Config
	// HostTLS, if set, secures the host listener, which then also serves workloads that are not in Revoked. It
	// must have GetCertificate and VerifyConnection, and ServerCreds must not perform another handshake.
	HostTLS *tls.Config
	Revoked *identity.RevocationList
	PeerAt  identity.PeerFunc // tells whether a workload's certificate has expired; required with HostTLS
	// ServerCreds secures the connections from hosts. If nil, they use plain text.
	ServerCreds credentials.TransportCredentials
	// ServerOptions are extra options for the host listener's gRPC server.
	ServerOptions []grpc.ServerOption
	// PeerName returns the authenticated name of a connecting host. If nil, hosts are not
	// authenticated.
	PeerName func(ctx context.Context) (string, error)
	// VerifyAssignment checks an assignment token's signature and returns its payload. The token proves
	// that the control plane assigned an instance to a host. If nil, hosts need no token.
	VerifyAssignment func(token string) ([]byte, error)
	// Logger may be nil to discard logs.
	Logger *slog.Logger
	// AccessLog, if set, receives one line per request.
	AccessLog *slog.Logger
	// Tracer, if set, records the spans of requests.
	Tracer trace.Tracer
	// TraceLimit is the maximum number of requests to trace per second, whatever clients and the sampler
	// ask for. The default is 100.
	TraceLimit int
	// Metrics, if set, is where the gateway registers its metrics.
	Metrics prometheus.Registerer
	// Drain limits how long in-flight requests may continue at shutdown. The default is 30s.
	Drain time.Duration
	// ReconnectPeriod is the part of Drain, at most half of it, during which responses tell HTTP/1 clients
	// to reconnect before their idle connections are closed.
	ReconnectPeriod time.Duration
	// Dedicated, if set, limits the gateway to the routes whose rules.Set.Gateway is this name.
	Dedicated string
	// Zone is the gateway's zone. If set, instances in it are preferred unless the service's policy
	// disables this.
	Zone string
	// BodyTimeout is the longest allowed pause in a request body. It is also the grace period before
	// the minimum upload rate applies. Neither limit applies once the response starts. The default is
	// 60s.
	BodyTimeout time.Duration
	// TrustedProxies lists the networks whose forwarding headers are accepted.
	TrustedProxies TrustedProxies
	// MaxUpgrades limits the upgraded connections, such as WebSockets, to each instance. The default
	// is 1000.
	MaxUpgrades int
	// AbandonedAfter is how long an instance may keep clients waiting without sending any data. After
	// that, each request that a client abandons counts as an instance failure. The default is 5s.
	AbandonedAfter time.Duration
	// OnRehearsed, if set, is called when a service has left [Gateway.Rehearsing]. It must not block.
	OnRehearsed func()
	// WrapListener, if set, wraps each listener before the gateway accepts from it.
	WrapListener func(l net.Listener, name string) net.Listener
	// OnDrained, if set, is called during shutdown after all requests have finished.
	OnDrained func()
	// AnnounceStop, if set, is called before the drain. It reports whether the control plane will learn of it.
	AnnounceStop func() bool
}

func (c *Config) validateAndSetDefaults() error {
	if c.Name == "" || c.Session == "" || c.Dir == "" || c.Tables == nil || c.Views == nil {
		return errors.New("cannot create gateway: Name, Session, Dir, Tables and Views are required")
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	c.Regions.Log = cmp.Or(c.Regions.Log, c.Logger)
	if c.AllowTCPPort == nil {
		c.AllowTCPPort = func(int) bool { return false }
	}
	if c.OnRehearsed == nil {
		c.OnRehearsed = func() {}
	}
	if c.WrapListener == nil {
		c.WrapListener = func(l net.Listener, _ string) net.Listener { return l }
	}
	c.Drain = cmp.Or(max(c.Drain, 0), routing.DefaultDrainTimeout)
	c.AbandonedAfter = cmp.Or(max(c.AbandonedAfter, 0), DefaultAbandonedAfter)
	c.MaxUpgrades = cmp.Or(max(c.MaxUpgrades, 0), DefaultMaxUpgrades)
	c.TraceLimit = cmp.Or(max(c.TraceLimit, 0), defaultTraceLimit)
	c.BodyTimeout = cmp.Or(max(c.BodyTimeout, 0), DefaultBodyTimeout)
	return nil
}

// DefaultBodyTimeout is the default for [Config.BodyTimeout].
const DefaultBodyTimeout = 60 * time.Second

// DefaultMaxUpgrades is the default for [Config.MaxUpgrades].
const DefaultMaxUpgrades = 1000

const defaultTraceLimit = 100

// Limits for each HTTP/2 connection from a client.
const (
	maxStreams   = 250
	streamWindow = 512 << 10 // bytes
)

// Limits for each request.
const (
	maxHeaderBytes      = 64 << 10
	max1xxBytes         = 1 << 20 // of all informational responses together
	maxUnsentAttempts   = 64      // high, because many instances can exit at once
	maxFailedHandshakes = 16      // lower, because each costs CPU time on both sides
)

const (
	headerTimeout        = 10 * time.Second
	clientIdleTimeout    = 2 * time.Minute
	metricsPruneInterval = 15 * time.Second
	// The time between checks of a client's socket grows with the age of its request.
	minDisconnectInterval, maxDisconnectInterval = 100 * time.Millisecond, time.Second
)
