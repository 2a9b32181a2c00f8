package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	grpcresolver "google.golang.org/grpc/resolver"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

const balancerName = "fairlead_resolver"

// grpc-go requires balancers to be registered during initialization.
func init() { balancer.Register(balancerBuilder{}) }

type balancerBuilder struct{}

func (balancerBuilder) Name() string { return balancerName }

func (balancerBuilder) Build(cc balancer.ClientConn, options balancer.BuildOptions) balancer.Balancer {
	return &connBalancer{cc: cc, dial: options, conns: map[endpointKey]*connection{}}
}

// connBalancer maintains one connection per endpoint for a ClientConn. grpc-go serializes calls to
// its methods and listeners.
type connBalancer struct {
	cc     balancer.ClientConn
	dial   balancer.BuildOptions
	target *serviceTarget
	conns  map[endpointKey]*connection // copy-on-write, because pickers read it
}

// connection tracks the SubConn of one endpoint.
type connection struct {
	sub     balancer.SubConn
	state   atomic.Int32 // a connectivity.State
	failure atomic.Value // a connFailure: the cause of the latest TransientFailure, until it is Ready
	moved   atomic.Bool  // it connects to the endpoint's DNS name instead of its address
}

type connFailure struct{ err error }

func (c *connection) loadState() connectivity.State { return connectivity.State(c.state.Load()) }

// lastFailure returns nil unless the latest attempt to connect has failed.
func (c *connection) lastFailure() error {
	f, _ := c.failure.Load().(connFailure)
	return f.err
}

// failureOutcome classifies the last connection error as Stale (wrong instance), Refused or Failed.
func (c *connection) failureOutcome() resolver.Outcome {
	switch err := c.lastFailure(); {
	case errors.Is(err, errStale):
		return resolver.Stale
	case errors.Is(err, syscall.ECONNREFUSED), err != nil && strings.Contains(err.Error(), "connection refused"):
		return resolver.Refused
	}
	return resolver.Failed
}

// UpdateClientConnState applies a new endpoint list, reusing existing connections.
func (b *connBalancer) UpdateClientConnState(s balancer.ClientConnState) error {
	from, ok := s.ResolverState.Attributes.Value(targetAttrKey{}).(*serviceTarget)
	if !ok {
		return errors.New("cannot pick an instance: the target must have the form fairlead:///SERVICE")
	}
	b.target = from
	next := make(map[endpointKey]*connection, len(s.ResolverState.Endpoints))
	var errs []error
	for _, e := range s.ResolverState.Endpoints {
		k, ok := e.Attributes.Value(endpointAttrKey{}).(endpointKey)
		if !ok {
			continue
		}
		if next[k] = b.conns[k]; next[k] != nil {
			continue
		}
		c, err := b.newConnection(e.Addresses, k)
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot connect to %s: %w", k.address, err))
			delete(next, k)
			continue
		}
		next[k] = c
	}
	for k, c := range b.conns {
		if next[k] == nil {
			c.sub.Shutdown() // in-flight calls are allowed to finish
		}
	}
	b.conns = next
	b.updatePicker()
	return errors.Join(errs...)
}

// newConnection returns an idle connection, which is dialed when it is first picked.
func (b *connBalancer) newConnection(addresses []grpcresolver.Address, k endpointKey) (c *connection, err error) {
	c = &connection{}
	c.state.Store(int32(connectivity.Idle))
	options := balancer.NewSubConnOptions{StateListener: func(s balancer.SubConnState) {
		if s.ConnectivityState == connectivity.TransientFailure || s.ConnectivityState == connectivity.Ready {
			c.failure.Store(connFailure{s.ConnectionError})
		}
		c.state.Store(int32(s.ConnectivityState))
		if s.ConnectivityState == connectivity.Connecting && len(addresses) > 1 {
			time.AfterFunc(balance.SlowConnect, func() { c.skipMovedAddress(addresses[0], addresses[1]) })
		}
		if s.ConnectivityState != connectivity.Shutdown {
			b.updatePicker()
		}
	}}
	creds := bundle{transport: b.dial.DialCreds}
	if host := naming.InternalHost(k.service); k.mtls && (view.Endpoint{ID: k.id}).IsActivator() {
		creds.transport = gatewayCredentials{credentials.NewTLS(b.target.r.ClientTLS(host)), host}
	} else if k.mtls {
		creds.transport = credentials.NewTLS(b.target.r.ClientTLS(k.service))
	} else if own := b.dial.CredsBundle; own != nil {
		creds = bundle{own.TransportCredentials(), own.PerRPCCredentials()}
	}
	//lint:ignore SA1019 its replacement would need the application to install our credentials
	options.CredsBundle = creds
	//lint:ignore SA1019 only passing several addresses is deprecated
	c.sub, err = b.cc.NewSubConn(addresses, options)
	return c, err
}

// skipMovedAddress gives up a slow attempt to connect to an address if its DNS name has moved. grpc-go would
// spend all of its connection timeout on that address.
func (c *connection) skipMovedAddress(address, origin grpcresolver.Address) {
	if c.loadState() == connectivity.Connecting && balance.Moved(context.Background(), address.Addr, origin.Addr) &&
		c.loadState() == connectivity.Connecting && !c.moved.Swap(true) {
		//lint:ignore SA1019 only the balancer's own goroutine could replace the SubConn
		c.sub.UpdateAddresses([]grpcresolver.Address{{Addr: origin.Addr, Attributes: address.Attributes}})
	}
}

// updatePicker installs a new picker, which makes grpc-go retry blocked picks.
func (b *connBalancer) updatePicker() {
	if b.target == nil {
		return
	}
	state, ready := b.aggregateState()
	b.cc.UpdateState(balancer.State{ConnectivityState: state, Picker: &picker{b.target, b.conns, ready}})
}

// aggregateState returns the overall connectivity state and the ready endpoints.
func (b *connBalancer) aggregateState() (connectivity.State, []endpointKey) {
	var ready []endpointKey
	count := map[connectivity.State]int{}
	for k, c := range b.conns {
		s := c.loadState()
		if count[s]++; s == connectivity.Ready {
			ready = append(ready, k)
		}
	}
	for _, s := range []connectivity.State{connectivity.Ready, connectivity.Connecting, connectivity.Idle} {
		if count[s] > 0 {
			return s, ready
		}
	}
	return connectivity.TransientFailure, nil
}

// ResolverError fails all calls if the target has never been resolved.
func (b *connBalancer) ResolverError(err error) {
	if b.target == nil {
		b.cc.UpdateState(balancer.State{ConnectivityState: connectivity.TransientFailure, Picker: base.NewErrPicker(err)})
	}
}

// UpdateSubConnState is not called: each connection has a listener.
func (b *connBalancer) UpdateSubConnState(balancer.SubConn, balancer.SubConnState) {}

// ExitIdle connects to one endpoint.
func (b *connBalancer) ExitIdle() {
	if b.target == nil {
		return
	}
	pick, err := b.target.r.Pick(b.target.service, b.target.options...)
	if err != nil {
		return
	}
	if c := b.conns[b.target.direct.endpointKeyOf(&pick)]; c != nil {
		c.sub.Connect()
	}
	pick.Done(resolver.Unknown)
}

// Close does nothing, because grpc-go closes the connections.
func (b *connBalancer) Close() {}

func (d destination) endpointKeyOf(p *resolver.Pick) endpointKey {
	return endpointKey{d, p.ID(), p.Address(), p.MTLS()}
}

// hostPort returns the host:port of an address that may be a URL.
func hostPort(address string) string {
	if u, err := url.Parse(address); err == nil && u.Host != "" {
		return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), map[string]string{"https": "443"}[u.Scheme], "80"))
	}
	return address
}
