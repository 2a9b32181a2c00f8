package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// leader stands in for the control plane. It runs the real view stream server in this process, with
// mutual TLS, so that a benchmark decides what is published and when.
type leader struct {
	program, data string // paths of the fairlead binary and the data directory
	address       string
	ca            *identity.CA
	server        *viewstream.Server
	grpc          *grpc.Server
	epoch         view.Epoch
	counter       uint64
	views         map[string]*view.Service // as last published
}

func (b *bench) startLeader(ctx context.Context) (_ *leader, err error) {
	l := &leader{epoch: view.Epoch{Incarnation: rand.Text(), Number: 1, Nonce: "n"}, views: map[string]*view.Service{}}
	if l.program, err = b.buildFairlead(ctx); err != nil {
		return nil, err
	}
	if l.data, err = os.MkdirTemp(b.dir, "data"); err != nil {
		return nil, err
	}
	if l.ca, err = identity.OpenCA(l.data+"-ca", identity.CAOptions{}); err != nil {
		return nil, err
	}
	keys, err := identity.OpenKeystore(l.data + "-keys")
	if err != nil {
		return nil, err
	}
	if err := l.ca.EnsureControlPlaneCert(keys, "127.0.0.1"); err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l.address = listener.Addr().String()
	l.server = viewstream.New(viewstream.Config{Peer: func(ctx context.Context) (role, name string, err error) {
		p, _ := peer.FromContext(ctx)
		client, err := identity.PeerOf(p.AuthInfo.(credentials.TLSInfo).State)
		return string(client.ID.Role), client.ID.Name, err
	}})
	l.server.Views.BeginTerm(l.epoch)
	l.grpc = grpc.NewServer(grpc.Creds(credentials.NewTLS(keys.ServerTLS(identity.ServerOptions{}))))
	l.server.Register(l.grpc)
	go l.grpc.Serve(listener)
	return l, nil
}

func (l *leader) close() {
	l.grpc.Stop()
	l.ca.Close()
}

// publish publishes v as the next view of its service. It sorts the endpoints and fills in the zones.
func (l *leader) publish(v view.Service, kind viewdiff.ChangeKind) {
	slices.SortFunc(v.Endpoints, func(a, b view.Endpoint) int { return strings.Compare(a.ID, b.ID) })
	v.Zones = nil
	for _, zone := range zones {
		z := view.ZoneStatus{Group: v.Name, Zone: zone}
		for _, e := range v.Endpoints {
			if e.Zone == zone {
				z.Counted++
				z.InRotation += min(e.Weight, 1)
			}
		}
		v.Zones = append(v.Zones, z)
	}
	l.counter++
	v.Epoch, v.Version = l.epoch, view.Version{Incarnation: l.epoch.Incarnation, Epoch: l.epoch.Number, Counter: l.counter}
	viewdiff.StoreDigest(&v, l.views[v.Name])
	l.views[v.Name] = &v
	l.server.Views.Publish(&v, kind)
}

// update publishes a view in which e replaces the service's endpoint at index i.
func (l *leader) update(service string, i int, e view.Endpoint) {
	v := *l.views[service]
	v.Endpoints = slices.Clone(v.Endpoints)
	v.Endpoints[i] = e
	kind := viewdiff.Adds
	if !e.InRotation() {
		kind = viewdiff.Withdraws
	}
	l.publish(v, kind)
}

var zones = []string{"us-east-1a", "us-east-1b", "us-east-1c"}

// newEndpoint returns a healthy endpoint with a random 26-character ID. n selects its zone and its
// loopback address.
func newEndpoint(revision string, n int) view.Endpoint {
	return view.Endpoint{
		ID: rand.Text(), Revision: revision, Address: fmt.Sprintf("127.%d.%d.%d:20000", 100+n>>16, n>>8&255, n&255),
		Region: "us-east-1", Zone: zones[n%len(zones)], Weight: view.FullWeight, Verdict: view.Eligible,
	}
}

// withdrawn returns e as it is listed after it has been judged unhealthy.
func withdrawn(e view.Endpoint) view.Endpoint {
	e.Weight, e.Verdict, e.RemovalReason = 0, view.Ineligible, view.RemovedByHealth
	return e
}

// startRole issues a certificate to a relay or agent, unless it has one, and starts the process.
func (l *leader) startRole(ctx context.Context, role identity.Role, args ...string) (*process, error) {
	const name = "bench"
	dir := filepath.Join(l.data, string(role), name)
	if err := dataformat.InitRoleDir(dir); err != nil {
		return nil, err
	}
	keys, err := identity.OpenKeystore(dir)
	if err == nil && !keys.Joined() {
		err = l.ca.Issue(keys, identity.ID{TrustDomain: l.ca.TrustDomain(), Role: role, Name: name})
	}
	if err != nil {
		return nil, err
	}
	p, err := startProcess(nil, l.program, append([]string{string(role), "--data", l.data, "--name", name, "--ops", "127.0.0.1:0"}, args...)...)
	if err != nil {
		return nil, err
	}
	if err := p.await(ctx, "the startup banner", func() bool { return strings.Contains(p.out.String(), " is up") }); err != nil {
		p.stop()
		return nil, err
	}
	return p, nil
}

// envoyConfig returns the output of `fairlead discovery bootstrap envoy` for a workload of the agent.
func (l *leader) envoyConfig(ctx context.Context, args ...string) (string, error) {
	return runCommand(ctx, l.data, l.program, append([]string{"discovery", "bootstrap", "envoy", "--data", l.data, "--workload", "bench"}, args...)...)
}

// startEnvoy runs Envoy with one worker thread and waits until it listens on address.
func (b *bench) startEnvoy(ctx context.Context, config, address string) (*process, error) {
	file := filepath.Join(b.dir, "envoy.yaml")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return nil, err
	}
	p, err := startProcess(nil, "envoy", "-c", file, "--disable-hot-restart", "--concurrency", "1", "--log-level", "warn")
	if err != nil {
		return nil, err
	}
	if err := p.awaitPort(ctx, address); err != nil {
		p.kill()
		return nil, err
	}
	return p, nil
}
