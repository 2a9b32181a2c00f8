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
// application's default service config is ignored.
//
// Unavailable, Internal, Unknown, DataLoss and DeadlineExceeded count as endpoint failures. Canceled
// is not counted, and all other codes count as successes.
func Option(r *resolver.Resolver, options ...resolver.Option) grpc.DialOption {
	return grpc.WithResolvers(&source{r: r, options: options})
}

// source is the gRPC resolver builder for fairlead:/// targets. It gets their endpoints from r.
type source struct {
	r       *resolver.Resolver
	options []resolver.Option
	retries Retries
}

func (s *source) Scheme() string { return Scheme }

// Build starts sending the target's endpoints to cc.
func (s *source) Build(target grpcresolver.Target, cc grpcresolver.ClientConn, _ grpcresolver.BuildOptions) (grpcresolver.Resolver, error) {
	service := target.Endpoint()
	if service == "" || target.URL.Host != "" {
		return nil, fmt.Errorf("cannot resolve %q: expected fairlead:///SERVICE, with three slashes", target.URL.String())
	}
	config := cc.ParseServiceConfig(s.retries.serviceConfig())
	if config.Err != nil {
		return nil, config.Err
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &watch{source: s, service: service, cc: cc, config: grpcresolver.State{
		ServiceConfig: config, Attributes: attributes.New(targetAttr{}, &serviceTarget{s, service}),
	}, cancel: cancel}
	w.running.Go(func() { w.forwardUpdates(ctx) })
	return w, nil
}

// serviceTarget passes the resolver and service name to the balancer.
type serviceTarget struct {
	*source
	service string
}

type (
	targetAttr   struct{} // State attribute of type *serviceTarget
	endpointAttr struct{} // Endpoint and Address attribute of type endpointKey
)

// endpointKey identifies an endpoint. id is empty for a fallback address.
type endpointKey struct{ id, address, service string }

// Equal is used by grpc-go to compare attributes.
func (k endpointKey) Equal(o any) bool { return k == o }

// watch is the gRPC resolver of one ClientConn. It sends cc each change to a service's endpoints.
type watch struct {
	source  *source
	service string
	cc      grpcresolver.ClientConn
	config  grpcresolver.State
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// ResolveNow does nothing, because the control plane pushes updates.
func (w *watch) ResolveNow(grpcresolver.ResolveNowOptions) {}

func (w *watch) Close() {
	w.cancel()
	w.running.Wait()
}

func (w *watch) forwardUpdates(ctx context.Context) {
	var last *view.Service
	for first := true; ; first = false {
		changed := w.source.r.Changed()
		got, err := w.source.r.Resolve(w.service)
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

// updateState sends the service's usable endpoints to gRPC. If err is ErrNotSubscribed, it reports
// that instead. Other errors are ignored here, because each RPC sees them when it picks.
func (w *watch) updateState(got resolver.Resolution, err error) {
	if errors.Is(err, resolver.ErrNotSubscribed) {
		w.cc.ReportError(err)
		return
	}
	s := w.config
	for _, a := range got.Fallback {
		s.Endpoints = append(s.Endpoints, toGRPCEndpoint(endpointKey{address: a, service: w.service}))
	}
	if got.View != nil {
		for _, e := range got.View.Endpoints {
			if e.InRotation() {
				s.Endpoints = append(s.Endpoints, toGRPCEndpoint(endpointKey{e.ID, e.Address, w.service}))
			}
		}
	}
	_ = w.cc.UpdateState(s) // the error matters only to resolvers that poll
}

func toGRPCEndpoint(k endpointKey) grpcresolver.Endpoint {
	return grpcresolver.Endpoint{
		Addresses:  []grpcresolver.Address{{Addr: hostPort(k.address), Attributes: attributes.New(endpointAttr{}, k)}},
		Attributes: attributes.New(endpointAttr{}, k),
	}
}
