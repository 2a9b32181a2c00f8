// Package resolvertest provides a fake control plane for testing programs that use package resolver.
// It serves the real protocol over mutual TLS on loopback, and publishes exactly the views that the
// test sets.
package resolvertest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// Server is a fake control plane that publishes views and records outcomes. It is safe for concurrent
// use.
type Server struct {
	dir     string
	address string
	tls     credentials.TransportCredentials

	mu       sync.Mutex
	epoch    view.Epoch
	counter  uint64                   // version counter of the last published view
	services map[string]*view.Service // latest view of each service
	running  *serverRun               // nil while stopped
	outcomes map[string]Outcomes      // keyed by instance ID
	changed  notify.Broadcast         // notified when outcomes change

	routeOutcomes map[[2]string]Outcomes // keyed by instance ID and route
}

// Outcomes sums the results and durations that clients reported for requests to one instance.
type Outcomes struct {
	OK, Failed, Refused uint64
	ClientErrors        uint64 // the part of OK that had a 4xx status, or its gRPC equivalent
	Busy                time.Duration
	MaxLatency          time.Duration // rounded up to a histogram bucket
	Zone, Revision      string        // from the client that reported last
}

// New starts a Server that is closed when the test finishes.
func New(t testing.TB) *Server {
	t.Helper()
	p, err := Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// Start starts a Server. The caller must close it.
func Start() (*Server, error) {
	dir, err := os.MkdirTemp("", "fairlead-resolvertest")
	if err != nil {
		return nil, fmt.Errorf("cannot start the test control plane: %w", err)
	}
	p := &Server{
		dir: dir, services: map[string]*view.Service{}, outcomes: map[string]Outcomes{},
		epoch: view.Epoch{Incarnation: rand.Text()}, address: "127.0.0.1:0", routeOutcomes: map[[2]string]Outcomes{},
	}
	if err = p.issueCertificates(); err == nil {
		err = p.Restart()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot start the test control plane: %w", err), os.RemoveAll(dir))
	}
	return p, nil
}

// Close stops the server and removes its files.
func (srv *Server) Close() error {
	srv.Stop()
	return os.RemoveAll(srv.dir)
}

// Address returns the server's host:port, which is stable across restarts.
func (srv *Server) Address() string {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	return srv.address
}

// IdentityDir returns a directory with client credentials that the server accepts.
func (srv *Server) IdentityDir() string { return filepath.Join(srv.dir, "caller") }

// Config returns a resolver configuration for this server.
func (srv *Server) Config(stateDir string, services ...string) resolver.Config {
	return resolver.Config{StateDir: stateDir, Services: services, Servers: []string{srv.Address()}, IdentityDir: srv.IdentityDir()}
}

// Open returns a resolver for this server with an empty cache. It is closed when the test finishes.
func (srv *Server) Open(t testing.TB, services ...string) *resolver.Resolver {
	t.Helper()
	r, err := resolver.Open(t.Context(), srv.Config(t.TempDir(), services...))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return r
}

// Endpoint returns a healthy endpoint with full weight.
func Endpoint(id, address string) view.Endpoint {
	return view.Endpoint{ID: id, Address: address, Weight: view.FullWeight, Verdict: view.Eligible}
}

// Set publishes a view of service with exactly the given endpoints.
func (srv *Server) Set(service string, endpoints ...view.Endpoint) {
	srv.Publish(view.Service{Name: service, Endpoints: endpoints})
}

// Publish sends v to the service's subscribers. The server assigns its Version and Epoch.
func (srv *Server) Publish(v view.Service) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	v.Endpoints = slices.Clone(v.Endpoints)
	slices.SortFunc(v.Endpoints, func(a, b view.Endpoint) int { return strings.Compare(a.ID, b.ID) })
	srv.services[v.Name] = &v
	srv.publishLocked(&v)
}

func (srv *Server) publishLocked(s *view.Service) {
	if srv.running == nil {
		return
	}
	srv.counter++
	v := *s
	v.Epoch = srv.epoch
	v.Version = view.Version{Incarnation: srv.epoch.Incarnation, Epoch: srv.epoch.Number, Counter: srv.counter}
	srv.running.views.Views.Publish(&v, viewdiff.Withdraws)
}

// NackReasons returns what the service's subscribers have reported that they do not apply, such as a part
// of a routing rule. It is empty while the server is stopped.
func (srv *Server) NackReasons(service string) (reasons []string) {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	if srv.running == nil {
		return nil
	}
	for _, s := range srv.running.views.Inspector.Subscriptions(context.Background(), service, 0).Subscribers {
		if s.NackReason != "" {
			reasons = append(reasons, s.NackReason)
		}
	}
	return reasons
}

// Stop simulates an outage by closing the listener and all streams.
func (srv *Server) Stop() {
	srv.mu.Lock()
	s := srv.running
	srv.running = nil
	srv.mu.Unlock()
	if s != nil {
		s.stop()
	}
}

// Restart stops the server if it is running, starts it as a new leader and republishes its views.
func (srv *Server) Restart() error {
	srv.Stop()
	srv.mu.Lock()
	defer srv.mu.Unlock()
	l, err := net.Listen("tcp", srv.address)
	if err != nil {
		return err
	}
	srv.address = l.Addr().String()
	srv.epoch.Number++
	srv.epoch.Nonce = rand.Text()
	srv.running = srv.serve(l)
	for _, s := range srv.services {
		srv.publishLocked(s)
	}
	return nil
}

// NewIncarnation makes the next Restart simulate a control plane whose store was replaced.
func (srv *Server) NewIncarnation() {
	srv.mu.Lock()
	defer srv.mu.Unlock()
	srv.epoch = view.Epoch{Incarnation: rand.Text()}
}

// serverRun holds the state between one start and stop of a Server.
type serverRun struct {
	views *viewstream.Server
	stop  func()
}

// serve starts the view and outcome gRPC services on l in the background.
func (srv *Server) serve(l net.Listener) *serverRun {
	s := &serverRun{views: viewstream.New(viewstream.Config{Peer: clientIdentity, Unlimited: true})}
	s.views.Views.BeginTerm(srv.epoch)
	g := grpc.NewServer(grpc.Creds(srv.tls))
	s.views.Register(g)
	pb.RegisterEvidenceServiceServer(g, &evidenceServer{server: srv})
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.Serve(l) }) // returns on Stop
	s.stop = func() {
		g.Stop()
		serving.Wait()
	}
	return s
}

func clientIdentity(ctx context.Context) (role, name string, err error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return "", "", errors.New("request has no peer information")
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return "", "", errors.New("connection does not use TLS")
	}
	client, err := identity.PeerOf(info.State)
	return string(client.ID.Role), client.ID.Name, err
}

// issueCertificates creates a CA and issues certificates for the server and one client.
func (srv *Server) issueCertificates() (err error) {
	a, err := identity.OpenCA(filepath.Join(srv.dir, "ca"), identity.CAOptions{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, a.Close()) }()
	k, err := identity.OpenKeystore(filepath.Join(srv.dir, "server"))
	if err != nil {
		return err
	}
	if err := a.Issue(k, identity.ID{TrustDomain: a.TrustDomain(), Role: identity.Control, Name: "resolvertest"}); err != nil {
		return err
	}
	srv.tls = k.TLSServerCredentials(identity.ServerOptions{})
	files, err := a.NewCredential(identity.ID{TrustDomain: a.TrustDomain(), Role: identity.Caller, Name: "test"})
	if err != nil {
		return err
	}
	return files.Write(srv.IdentityDir())
}
