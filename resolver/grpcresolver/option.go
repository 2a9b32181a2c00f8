// Package grpcresolver load-balances grpc-go calls with a Fairlead resolver. Pass [Option] or
// [WithRetries] to grpc.NewClient, with a target such as "fairlead:///payments". Each instance gets
// one connection, opened on first use, and call outcomes are reported automatically.
package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	grpcresolver "google.golang.org/grpc/resolver"

	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// Scheme is the URI scheme of Fairlead targets, as in fairlead:///SERVICE or fairlead:///SERVICE:PORT. See
// [resolver.Port] for the latter.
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
	service, port, hasPort := strings.Cut(target.Endpoint(), ":")
	if service == "" || target.URL.Host != "" {
		return nil, fmt.Errorf("cannot resolve %q: expected fairlead:///SERVICE, with three slashes", target.URL.String())
	}
	if hasPort {
		b = &resolverBuilder{b.r, append(slices.Clip(b.options), resolver.Port(port)), b.retries}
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
	originAttrKey   struct{} // gRPC attribute key under which an address that is a DNS name stores itself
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
		s.Endpoints = append(s.Endpoints, toGRPCEndpoint(endpointKey{address: a, service: w.service, mtls: requireMTLS}, a))
	}
	if v := w.builder.portView(resolution.View); v != nil {
		for _, e := range v.Endpoints {
			if e.InRotation() && w.builder.mayUse(v, e) {
				k := endpointKey{e.ID, resolver.DialAddress(e.Address), w.service, e.MTLS || requireMTLS}
				s.Endpoints = append(s.Endpoints, toGRPCEndpoint(k, resolver.DialAddress(e.Origin())))
			}
		}
	}
	_ = w.cc.UpdateState(s) // the error matters only to resolvers that poll
}

// portView returns v, which may be nil, for the port that the options select.
func (b *resolverBuilder) portView(v *view.Service) *view.Service {
	for i := len(b.options) - 1; v != nil && i >= 0; i-- {
		for _, p := range v.Ports {
			if o := b.options[i]; o == resolver.Port(p.Name) || o == resolver.Port(strconv.Itoa(p.Number)) {
				return v.ForPort(p.Name)
			}
		}
	}
	return v
}

// mayUse reports whether e has a share of the traffic, or the options could select it. A call falls back on
// any connection that is ready, so there must be none to a source or revision that has lost its share.
func (b *resolverBuilder) mayUse(v *view.Service, e view.Endpoint) bool {
	listed := false
	for _, s := range cmp.Or(v.Standby, v).Shares {
		if slices.Contains(s.Revisions, e.Revision) {
			if listed = true; s.Percent > 0 {
				return true
			}
		}
	}
	return !listed || slices.Contains(b.options, resolver.Instance(e.ID)) || slices.Contains(b.options, resolver.Revision(e.Revision)) ||
		slices.ContainsFunc(v.Tags, func(t view.Tag) bool { return slices.Contains(b.options, resolver.Tag(t.Name)) })
}

// toGRPCEndpoint lists the endpoint's address and then, if it differs, its origin. grpc-go tries them in
// turn, and [timeoutCredentials] refuses the origin unless its name has moved.
func toGRPCEndpoint(k endpointKey, origin string) grpcresolver.Endpoint {
	a := attributes.New(endpointAttrKey{}, k)
	e := grpcresolver.Endpoint{Addresses: []grpcresolver.Address{{Addr: hostPort(k.address), Attributes: a}}, Attributes: a}
	if origin != k.address {
		e.Addresses = append(e.Addresses, grpcresolver.Address{Addr: hostPort(origin), Attributes: a.WithValue(originAttrKey{}, hostPort(origin))})
	}
	return e
}
