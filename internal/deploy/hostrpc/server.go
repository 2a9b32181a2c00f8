// Package hostrpc implements the leader's side of the host protocol. It admits hosts, sends them
// commands, and keeps their reported state in memory.
package hostrpc

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// Errors wrapped by failed commands. Test for them with errors.Is.
var (
	// ErrNotConnected means that the command was not sent. Its code is Unavailable.
	ErrNotConnected = errors.New("host is not connected")
	// ErrNoResponse means that the command may or may not have taken effect. Its code is Unknown.
	ErrNoResponse = errors.New("no response from the host")
)

// Config configures a Server. Only Signer, StoreUnavailable and Logger are optional.
type Config struct {
	// PeerName returns the authenticated name of the calling host.
	PeerName func(ctx context.Context) (string, error)
	// Admit decides whether a host may connect. hostEpoch is the highest epoch that the host has saved.
	// It returns the leader's epoch, or an error to send to the host.
	Admit func(ctx context.Context, h fleet.Host, hostEpoch view.Epoch) (view.Epoch, error)
	// ObsoleteSlots returns the IDs of the slots that an admitted host must give up, of those that it
	// found on its disk.
	ObsoleteSlots func(hostEpoch view.Epoch, stored []fleet.Instance) []string
	// AssignmentOf returns the assignment for which an instance runs, or false if its slot has been removed.
	AssignmentOf func(fleet.Instance) (workload.Assignment, bool)
	// OpenArtifact opens an artifact by digest.
	OpenArtifact func(ctx context.Context, digest string) (io.ReadCloser, error)
	// AuthorizeArtifact decides whether a host may download an artifact. It is skipped while the host
	// is executing a Prepare command for that artifact.
	AuthorizeArtifact func(ctx context.Context, host, digest string) error
	// Secrets provides secrets to hosts.
	Secrets Secrets
	// OnSecretFetch is called with the result of each request for a secret.
	OnSecretFetch func(err error)
	// JobTasks returns the source of a worker's tasks: those of a job, or a release command.
	JobTasks func(grant fleet.Placement) JobTasks
	// Relays returns the relay addresses that hosts pass to their instances.
	Relays func() []string
	// StoreUnavailable reports whether the leader cannot write to the store. Hosts then act as if they had no leader.
	StoreUnavailable func() bool
	// Signer proves which slots were assigned to a host. If it is nil, all host reports are trusted.
	Signer Signer
	// OnRejectedInstance is called when a host reports an instance that it may not run.
	OnRejectedInstance func(host string)
	// ReconnectTime is how long running hosts may take to find a new leader. It defaults to 10 s.
	ReconnectTime time.Duration
	// OnForcedKill is called when a host removes an instance that outlasted its grace period.
	// It must not block.
	OnForcedKill func(fleet.Instance)
	Logger       *slog.Logger
}

// Server manages the streams of connected hosts. Create one with [New].
type Server struct {
	pb.UnimplementedHostControlServiceServer
	cfg Config
	log *slog.Logger
	// verifiers limits how many full reports are verified at once. All hosts send one after an election,
	// which must not starve the leader's other work, such as renewing its lease.
	verifiers chan struct{}

	mu             sync.Mutex
	hosts          map[string]*hostEntry // keyed by host name
	byName         []*hostEntry
	byVersion      list.List // of *hostEntry, most recently changed last
	version        uint64    // increases with each change to a host
	firstVersion   uint64    // the version at which hosts was last empty
	changed        notify.Broadcast
	gateways       *pb.GatewayList        // nil until SetGateways
	logRequests    map[string]*logRequest // keyed by request ID
	stepDownReason string                 // empty while hosts are accepted
	stepDownCount  int                    // number of StepDown calls; detects a loss of leadership while a host connects
}

// New returns a Server with no hosts.
func New(cfg Config) *Server {
	cfg.ReconnectTime = cmp.Or(cfg.ReconnectTime, 10*time.Second)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Server{
		cfg: cfg, log: cfg.Logger, hosts: map[string]*hostEntry{}, logRequests: map[string]*logRequest{},
		verifiers: make(chan struct{}, max(runtime.GOMAXPROCS(0)-1, 1)), version: 1, firstVersion: 1,
	}
}

// Register adds HostControlService to a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) { pb.RegisterHostControlServiceServer(r, s) }

// StepDown handles a loss of leadership. It closes all streams and log requests with the given
// reason, and discards all host state. The server then rejects hosts until BecomeLeader is called.
func (s *Server) StepDown(reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stepDownReason = reason
	s.stepDownCount++
	for _, h := range s.hosts {
		if h.conn != nil {
			h.conn.close(reason)
		}
	}
	for _, o := range s.logRequests {
		o.abort(errcode.New(errcode.Unavailable, "retry the command", "cannot read the logs of %q: %s", o.query.Service, reason))
	}
	clear(s.hosts)
	s.byVersion.Init()
	s.version++
	s.byName, s.firstVersion = nil, s.version
	s.gateways = nil
	s.changed.Notify()
}

// BecomeLeader resumes accepting hosts after StepDown.
func (s *Server) BecomeLeader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stepDownReason = ""
}
