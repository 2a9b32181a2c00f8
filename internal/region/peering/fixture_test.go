package peering

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCode(t *testing.T, what string, err error, want errcode.Code) {
	t.Helper()
	if got := errcode.CodeOf(err); got != want {
		t.Errorf("%s: got code %q (%v), want %q", what, got, err, want)
	}
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// network connects replicas in memory. While it is cut, it silently drops all data.
type network struct {
	t         *testing.T
	cut       atomic.Bool
	listeners sync.Map // *bufconn.Listener by address
}

func inBubble(t *testing.T, test func(*testing.T, *network)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { advance(time.Minute) }) // after the replicas have stopped
		test(t, &network{t: t})
	})
}

func (n *network) dial(ctx context.Context, _, address string) (net.Conn, error) {
	ln, ok := n.listeners.Load(address)
	if !ok || n.cut.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	conn, err := ln.(*bufconn.Listener).DialContext(ctx)
	return lossyConn{conn, n}, err
}

type lossyConn struct {
	net.Conn
	network *network
}

func (c lossyConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.network.cut.Load() {
			return n, err
		}
	}
}

// node is one control-plane replica.
type node struct {
	*Manager
	network         *network
	region, address string
	store           *table.DB
	ca              *identity.CA
	own             atomic.Pointer[credential.Credential]
	revoked         identity.RevocationList
	health          atomic.Int32
	declarations    atomic.Value

	state   *federation.Holder
	views   *viewwatch.Watch
	epoch   view.Epoch
	counter uint64
	stop    func()
	hidden  atomic.Bool
}

func (n *network) region(name string) *node {
	return n.regionAt(name, name+":7700", identity.RegionTrustDomain(name))
}

func (n *network) regionAt(name, address, trustDomain string) *node {
	ca := must(identity.OpenCA(filepath.Join(n.t.TempDir(), "ca"), identity.CAOptions{TrustDomain: trustDomain}))
	r := &node{network: n, region: name, address: address, store: tabletest.Open(n.t, memory.Open(memory.Options{})), ca: ca}
	r.reissue(identity.Control)
	r.health.Store(100)
	n.t.Cleanup(func() {
		r.stop()
		_, _ = r.store.Close(), ca.Close()
	})
	r.start(true)
	return r
}

func (r *node) Current() (*credential.Credential, error) { return r.own.Load(), nil }

func (r *node) reissue(role identity.Role) {
	keys := must(identity.OpenKeystore(r.network.t.TempDir()))
	check(r.network.t, r.ca.Issue(keys, identity.ID{TrustDomain: r.ca.TrustDomain(), Role: role, Name: "control"}))
	r.own.Store(must(keys.Current()))
}

// rotate advances the CA by one phase.
func (r *node) rotate() {
	check(r.network.t, r.ca.Adopt(must(r.ca.NextRoots(r.ca.Roots()))))
	r.reissue(identity.Control)
}

func (r *node) IsHidden(string) bool { return r.hidden.Load() }

func (r *node) GatewayListeners() routing.GatewayListeners {
	return routing.GatewayListeners{Peer: []string{"gateway." + r.region + ":7443"}}
}

func (r *node) start(lead bool) {
	r.state, r.views = &federation.Holder{}, &viewwatch.Watch{}
	m := New(Config{
		Store: r.store, SharedStore: true, Region: r.region, Address: r.address, Credential: r, Revoked: &r.revoked,
		State: r.state, Views: r.views, Dial: r.network.dial, Audit: audit.NewRecorder(r.store, nil),
		HealthyPercent: func(string) int { return int(r.health.Load()) },
		Exposure:       func() Exposure { return r },
		Declarations: func(string) map[string]string {
			values, _ := r.declarations.Load().(map[string]string)
			return values
		},
	})
	r.Manager = m
	ln, server := bufconn.Listen(1<<20), NewServer(m)
	r.network.listeners.Store(r.address, ln)
	matched, others, peers := listen.Splitter{}.SplitWithName(ln, server.TLS, ServerName, server.TLS)
	_, _ = matched.Close(), others.Close()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = server.Serve(peers) })
	running.Go(func() { m.Announce(ctx) })
	if lead {
		running.Go(func() {
			leader.New(leader.Config{Store: r.store, Tables: r.store, ExclusiveStore: true}).Run(ctx, m, leader.Func(func(_ context.Context, term *leader.Term) {
				r.epoch = term.Epoch()
				r.views.BeginTerm(r.epoch)
			}))
		})
	}
	r.stop = sync.OnceFunc(func() {
		cancel()
		server.Stop()
		running.Wait()
	})
	advance(time.Second)
}

func (r *node) restart() {
	r.stop()
	r.start(true)
}

// publish creates a static service if necessary, and publishes a view of it with n endpoints.
func (r *node) publish(name string, n int) {
	var tx records.Tx
	tx.Add(store.Write{Key: store.Key{Kind: ownership.Kind.Name, Name: name}, Unconditional: true, Body: []byte(`{"source":"static"}`)})
	check(r.network.t, tx.Commit(context.Background(), r.store))
	r.counter++
	v := &view.Service{Name: name, Epoch: r.epoch}
	v.Version = view.Version{Region: r.region, Incarnation: r.epoch.Incarnation, Epoch: r.epoch.Number, Counter: r.counter}
	v.Gateways = []string{"10.0.0.1:80"}
	for i := range n {
		v.Endpoints = append(v.Endpoints, view.Endpoint{ID: fmt.Sprintf("%04d", i), Address: "10.0.0.2:80", Weight: view.FullWeight, Verdict: view.Eligible})
	}
	viewdiff.StoreDigest(v, nil)
	r.views.Publish(v, viewdiff.Adds)
	synctest.Wait()
}

func (r *node) exports() tabletest.Resources[*pb.ExportSpec] {
	return tabletest.Register(&resource.Registry{DB: r.store}, KindExport, r.Manager)
}

func (r *node) export(service string, to ...string) error {
	_, err := r.exports().Apply(context.Background(), service, &pb.ExportSpec{To: to}, resource.Options{})
	synctest.Wait()
	return err
}

func (r *node) token(region string) string {
	resp, err := r.CreatePeerToken(context.Background(), &pb.CreatePeerTokenRequest{Name: region})
	text := resp.GetToken()
	check(r.network.t, err)
	return text
}

func (r *node) add(region, token string) error {
	_, err := r.storePeer(context.Background(), &pb.AddPeerRequest{Name: region, Token: token})
	advance(time.Second)
	return err
}

// peer returns what the State holds about a region.
func (r *node) peer(region string) federation.Peer {
	s, _ := r.state.Get()
	return s.Peers[region]
}

// endpoints returns the size of a peer's view, or -1 if there is none.
func (r *node) endpoints(region, service string) int {
	if s, ok := r.peer(region).Services[service]; ok {
		return len(s.View.Endpoints)
	}
	return -1
}

func (r *node) wantEndpoints(when, region, service string, want int) {
	r.network.t.Helper()
	if got := r.endpoints(region, service); got != want {
		r.network.t.Fatalf("%s: %s has %d endpoints of %s in %s, want %d", when, r.region, got, service, region, want)
	}
}

func (r *node) wantState(when string, want State) {
	r.network.t.Helper()
	if peers := must(r.ListPeers(context.Background(), nil)).GetPeers(); len(peers) != 1 || peers[0].State != string(want) {
		r.network.t.Fatalf("%s: the peers of %s are %+v, want one that is %s", when, r.region, peers, want)
	}
}

// peered returns two peers. eu exports the service pay, which has three endpoints.
func (n *network) peered() (eu, us *node) {
	eu, us = n.region("eu"), n.region("us")
	check(n.t, us.add("eu", eu.token("us")))
	eu.publish("pay", 3)
	check(n.t, eu.export("pay", "us"))
	us.wantEndpoints("after the export", "eu", "pay", 3)
	return eu, us
}
