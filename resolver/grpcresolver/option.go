// Package grpcresolver load-balances grpc-go calls with a Fairlead resolver. Pass [Option] or
// [WithRetries] to grpc.NewClient, with a target such as "fairlead:///payments". Each instance gets
// one connection, opened on first use, and call outcomes are reported automatically.
package grpcresolver

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	grpcresolver "google.golang.org/grpc/resolver"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// Scheme is the URI scheme of Fairlead targets, as in fairlead:///SERVICE.
const Scheme = "fairlead"

// Option returns a dial option that resolves fairlead:/// targets with r, applying options to every
// pick. While the service has no view, calls fail immediately with Unavailable unless they use
// WaitForReady. Only grpc-go's transparent retries apply; see [WithRetries] for more. The
// application's default service config is ignored. Endpoints that require mutual TLS are called with
// the resolver's identity, in place of the client's transport credentials.
//
// Unavailable, Internal, Unknown, DataLoss and DeadlineExceeded count as endpoint failures. Canceled
// is not counted, and all other codes count as successes.
func Option(r *resolver.Resolver, options ...resolver.Option) grpc.DialOption {
	return grpc.WithResolvers(&resolverBuilder{r: r, options: options})
}

// resolverBuilder creates the gRPC resolvers for fairlead:/// targets.
type resolverBuilder struct {
	r       *resolver.Resolver
	options []resolver.Option
	retries Retries
}

func (b *resolverBuilder) Scheme() string { return Scheme }

// Build starts sending the target's endpoints to cc.
func (b *resolverBuilder) Build(target grpcresolver.Target, cc grpcresolver.ClientConn, _ grpcresolver.BuildOptions) (grpcresolver.Resolver, error) {
	service := target.Endpoint()
	if service == "" || target.URL.Host != "" {
		return nil, fmt.Errorf("cannot resolve %q: expected fairlead:///SERVICE, with three slashes", target.URL.String())
	}
	config := cc.ParseServiceConfig(b.retries.serviceConfig())
	if config.Err != nil {
		return nil, config.Err
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &serviceWatcher{builder: b, service: service, cc: cc, baseState: grpcresolver.State{
		ServiceConfig: config, Attributes: attributes.New(targetAttrKey{}, &serviceTarget{b, service}),
	}, cancel: cancel}
	w.running.Go(func() { w.forwardUpdates(ctx) })
	return w, nil
}

// serviceTarget passes the resolver and service name to the balancer.
type serviceTarget struct {
	*resolverBuilder
	service string
}

type (
	targetAttrKey   struct{} // gRPC attribute key under which the *serviceTarget is stored
	endpointAttrKey struct{} // gRPC attribute key under which an endpointKey is stored
)

// endpointKey identifies an endpoint. id is empty for a fallback address.
type endpointKey struct {
	id, address, service string
	mtls                 bool
}

// serviceWatcher is a gRPC resolver that sends each change to a service's endpoints to a ClientConn.
type serviceWatcher struct {
	builder   *resolverBuilder
	service   string
	cc        grpcresolver.ClientConn
	baseState grpcresolver.State
	cancel    context.CancelFunc
	running   sync.WaitGroup
}

// ResolveNow does nothing, because the control plane pushes updates.
func (w *serviceWatcher) ResolveNow(grpcresolver.ResolveNowOptions) {}

func (w *serviceWatcher) Close() {
	w.cancel()
	w.running.Wait()
}

func (w *serviceWatcher) forwardUpdates(ctx context.Context) {
	var last *view.Service
	for first := true; ; first = false {
		changed := w.builder.r.Changed()
		got, err := w.builder.r.Resolve(w.service)
		if first || err == nil && got.View != last {
			last = got.View
			w.updateState(got, err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// updateState passes a result of Resolver.Resolve to gRPC. The only error that it passes on is
// ErrNotSubscribed, because each RPC gets the others when it picks an endpoint.
func (w *serviceWatcher) updateState(resolution resolver.Resolution, err error) {
	if errors.Is(err, resolver.ErrNotSubscribed) {
		w.cc.ReportError(err)
		return
	}
	s, requireMTLS := w.baseState, w.builder.r.RequiresMTLS(w.service)
	for _, a := range resolution.Fallback {
		s.Endpoints = append(s.Endpoints, toGRPCEndpoint(endpointKey{address: a, service: w.service, mtls: requireMTLS}))
	}
	if resolution.View != nil {
		for _, e := range resolution.View.Endpoints {
			if e.InRotation() {
				s.Endpoints = append(s.Endpoints, toGRPCEndpoint(endpointKey{e.ID, resolver.DialAddress(e.Address), w.service, e.MTLS || requireMTLS}))
			}
		}
	}
	_ = w.cc.UpdateState(s) // the error matters only to resolvers that poll
}

func toGRPCEndpoint(k endpointKey) grpcresolver.Endpoint {
	return grpcresolver.Endpoint{
		Addresses:  []grpcresolver.Address{{Addr: hostPort(k.address), Attributes: attributes.New(endpointAttrKey{}, k)}},
		Attributes: attributes.New(endpointAttrKey{}, k),
	}
}
