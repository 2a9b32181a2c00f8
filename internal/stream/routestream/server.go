// Package routestream streams the route table to gateways as deltas, and tracks the version that each
// serves and has persisted. Every stream has its own sender, so a stalled gateway does not delay
// others.
package routestream

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Config configures a Server. Its functions must be safe for concurrent use.
type Config struct {
	// Admit registers a gateway and returns the leader's epoch. No table is sent before it returns. An
	// error rejects the gateway, and redirects it if the error has a Leader() string method.
	Admit func(ctx context.Context, g routing.GatewayState) (view.Epoch, error)
	// Inspect, if set, precedes Admit, and can reject the gateway in the same way. served asks the gateway for its routes.
	Inspect func(ctx context.Context, g routing.GatewayState, served func() ([]routing.Route, error)) error
	// Deregister durably removes a gateway. On error, the gateway is notified and stays registered.
	Deregister func(ctx context.Context, name string) error
	// PeerName returns the stream's authenticated name, which the hello message must match.
	PeerName func(ctx context.Context) (string, error)
	// Federation, if set, holds the multi-region state to send to gateways. Nothing is sent until
	// FederationLoaded returns true, so that a new leader does not erase a gateway's peers.
	Federation       *federation.Holder
	FederationLoaded func() bool
	// Clock must be monotonic; nil means time.Now.
	Clock func() time.Time
	// HeartbeatInterval defaults to 1s.
	HeartbeatInterval time.Duration
	// Log may be nil.
	Log *slog.Logger
}

// Server serves route streams to gateways.
type Server struct {
	pb.UnimplementedRouteServiceServer
	cfg Config

	mu           sync.Mutex
	newest       *routing.Table
	recent       []*routing.Table // oldest first
	tableChanged notify.Broadcast // notified when there is a route table to send
	updateCache  map[updateKey]encodedUpdate
	streams      map[string]*gatewayStream // keyed by gateway name; includes streams awaiting admission
	gateways     map[string]*gatewayStream // each registered gateway's last admitted stream, which may be closed
	changed      notify.Broadcast          // on each change of States
	standby      bool                      // between StepDown and BecomeLeader
}

// maxRecent limits the old route tables kept so that a reconnecting gateway can be sent only what
// changed. The tables share the memory of unchanged routes.
const maxRecent = 64

// New returns a Server with no table.
func New(cfg Config) *Server {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.HeartbeatInterval = cmp.Or(cfg.HeartbeatInterval, time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	return &Server{
		cfg:         cfg,
		updateCache: map[updateKey]encodedUpdate{},
		streams:     map[string]*gatewayStream{},
		gateways:    map[string]*gatewayStream{},
	}
}

// Register registers the gRPC service with r.
func (s *Server) Register(r grpc.ServiceRegistrar) { pb.RegisterRouteServiceServer(r, s) }

// ServerOptions returns keepalive settings that close half-open connections after about 15s.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 2 * time.Second, PermitWithoutStream: true}),
	}
}

// Offer publishes t to current and future gateways without waiting for them. It does nothing if t is
// older than the current table or the server has stepped down. Offering a table again repairs
// gateways whose routes have drifted. Updates are cheapest if t was derived from the previous table.
func (s *Server) Offer(t *routing.Table) {
	if t == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.standby {
		return
	}
	if s.newest != nil && t.Version.Compare(s.newest.Version) == view.Older {
		s.cfg.Log.Warn("ignoring an outdated route table", "offered", t.Version, "newest", s.newest.Version)
		return
	}
	if n := len(s.recent); n > 0 && s.recent[n-1].Version == t.Version {
		s.recent = s.recent[:n-1] // offered again
	}
	s.newest = t
	s.recent = append(s.recent, t)
	if len(s.recent) > maxRecent {
		s.recent = slices.Clone(s.recent[1:])
	}
	clear(s.updateCache)
	s.tableChanged.Notify()
}

// States returns every registered gateway, connected or not, ordered by name.
func (s *Server) States() []routing.GatewayState {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Clock()
	out := make([]routing.GatewayState, 0, len(s.gateways))
	for _, m := range s.gateways {
		g := m.state
		g.Rejected = maps.Clone(g.Rejected)
		g.SinceLastSeen = now.Sub(m.lastSeen)
		out = append(out, g)
	}
	slices.SortFunc(out, func(a, b routing.GatewayState) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Changed returns a channel that is closed when the result of [Server.States] next changes, ignoring
// changes to the gateways' last-seen times and queue lengths.
func (s *Server) Changed() <-chan struct{} { return s.changed.Wait() }

// StepDown redirects all streams to leader and discards all gateway and table state, which another
// leader will make obsolete. Gateways that reconnect go through Admit again.
func (s *Server) StepDown(reason, leader string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.standby = true
	for _, f := range s.streams {
		f.abort(&pb.StreamRejection{Reason: reason, Leader: leader})
	}
	s.newest, s.recent = nil, nil
	clear(s.updateCache)
	clear(s.gateways)
	s.changed.Notify()
}

// BecomeLeader resumes accepting tables after StepDown.
func (s *Server) BecomeLeader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.standby = false
}
