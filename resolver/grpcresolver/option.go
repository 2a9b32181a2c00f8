// Package grpcresolver load-balances grpc-go calls with a Fairlead resolver. Pass [DialOptions],
// [WithRetries] or [Option] to grpc.NewClient, with a target such as "fairlead:///payments". Each
// instance gets one connection, opened on first use, and call outcomes are reported automatically.
//
// If a GRPCRoute or HTTPRoute is attached to the service, its rules choose each call's back end by method
// and outgoing metadata, unless the channel selects a tag, revision, instance or further port. Metadata
// from per-RPC credentials is added later, so rules do not see it. A call that matches no rule fails with
// Unimplemented, and one whose rule redirects or rewrites it or has no back end with Unavailable. Whatever
// a channel cannot apply appears in `fairlead explain SERVICE` and [resolver.Resolution.NackReason].
//
// If a rule names a header for session affinity, calls with the same value of that metadata go to the same
// instance, as through a gateway. The caller chooses the value. Affinity by cookie does not apply.
package grpcresolver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	grpcresolver "google.golang.org/grpc/resolver"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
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
//
// A single dial option cannot add interceptors, so a routing rule's timeouts and retries do not apply, and a
// call fails with Unavailable if it has metadata that its rule replaces or removes. [DialOptions] applies them.
func Option(r *resolver.Resolver, options ...resolver.Option) grpc.DialOption {
	return grpc.WithResolvers(&resolverBuilder{r: r, options: options})
}

// DialOptions is like [Option], and also applies the timeouts, retries and metadata changes of the service's
// routing rules. A rule's retries apply to unary calls that fail with Unavailable or reach its attempt timeout.
//
//	grpc.NewClient("fairlead:///payments", append(grpcresolver.DialOptions(r), credentials)...)
func DialOptions(r *resolver.Resolver, options ...resolver.Option) []grpc.DialOption {
	return WithRetries(r, Retries{}, options...)
}

// resolverBuilder creates the gRPC resolvers for fairlead:/// targets.
type resolverBuilder struct {
	r           *resolver.Resolver
	options     []resolver.Option
	retries     Retries
	intercepted bool     // its interceptors are installed
	targets     sync.Map // the latest *serviceTarget for each canonical target, for the interceptors
}

func (b *resolverBuilder) Scheme() string { return Scheme }

// Build starts sending the target's endpoints to cc.
func (b *resolverBuilder) Build(target grpcresolver.Target, cc grpcresolver.ClientConn, build grpcresolver.BuildOptions) (grpcresolver.Resolver, error) {
	service, port, hasPort := strings.Cut(target.Endpoint(), ":")
	if service == "" || target.URL.Host != "" {
		return nil, fmt.Errorf("cannot resolve %q: expected fairlead:///SERVICE, with three slashes", target.URL.String())
	}
	config := cc.ParseServiceConfig(b.retries.serviceConfig())
	if config.Err != nil {
		return nil, config.Err
	}
	t := &serviceTarget{
		resolverBuilder: b, service: service, options: slices.Clip(b.options), authority: build.Authority,
		router: viewclient.RouterOf(b.r).(viewclient.Router[resolver.Option]), backendAdded: make(chan struct{}, 1),
	}
	if hasPort {
		t.options = append(t.options, resolver.Port(port))
	}
	t.direct = route{destination: destination{service: service}, options: t.options}
	b.targets.Store(target.URL.String(), t)
	ctx, cancel := context.WithCancel(context.Background())
	w := &serviceWatcher{serviceTarget: t, cc: cc, baseState: grpcresolver.State{
		ServiceConfig: config, Attributes: attributes.New(targetAttrKey{}, t),
	}, cancel: cancel}
	w.running.Go(func() { w.forwardUpdates(ctx) })
	return w, nil
}

// serviceTarget is what a channel's gRPC resolver, balancer and interceptors share.
type serviceTarget struct {
	*resolverBuilder
	router             viewclient.Router[resolver.Option]
	service, authority string
	options            []resolver.Option // the builder's, and the target's port
	direct             route             // that of calls without rules
	backends           sync.Map          // the pick options of each other destination that rules have chosen
	backendAdded       chan struct{}
}

// destination is the target's service or a rule's back end. Each has its own connections, because a call falls back
// on any that is ready.
type destination struct{ service, tag, port string }

// require makes the channel's endpoints include those of r.
func (t *serviceTarget) require(r *route) {
	if r.destination == t.direct.destination {
		return
	}
	if _, known := t.backends.LoadOrStore(r.destination, r.options); !known {
		notify.Signal(t.backendAdded)
	}
}

type (
	targetAttrKey   struct{} // gRPC attribute key under which the *serviceTarget is stored
	endpointAttrKey struct{} // gRPC attribute key under which an endpointKey is stored
	originAttrKey   struct{} // gRPC attribute key under which an address that is a DNS name stores itself
)

// endpointKey identifies an endpoint. id is empty for a fallback address.
type endpointKey struct {
	destination
	id, address string
	mtls        bool
}

// serviceWatcher is a gRPC resolver that sends each change to a service's endpoints to a ClientConn.
type serviceWatcher struct {
	*serviceTarget
	cc        grpcresolver.ClientConn
	baseState grpcresolver.State
	cancel    context.CancelFunc
	running   sync.WaitGroup
	reported  *rules.Table // the latest rules that were checked
}

// ResolveNow does nothing, because the control plane pushes updates.
func (w *serviceWatcher) ResolveNow(grpcresolver.ResolveNowOptions) {}

func (w *serviceWatcher) Close() {
	w.cancel()
	w.running.Wait()
}

func (w *serviceWatcher) forwardUpdates(ctx context.Context) {
	var last map[destination]*view.Service
	for force := true; ; {
		changed := w.r.Changed()
		switch got, err := w.r.Resolve(w.service); {
		case errors.Is(err, resolver.ErrNotSubscribed): // each RPC gets the other errors when it picks an endpoint
			if force {
				w.cc.ReportError(err)
			}
		case force || err == nil:
			last = w.update(got, last, force)
		}
		select {
		case <-changed:
			force = false
		case <-w.backendAdded:
			force = true
		case <-ctx.Done():
			return
		}
	}
}

// update returns the views of all destinations, and passes their endpoints to gRPC if force is set or they differ
// from last. own is the resolution of the target's service.
func (w *serviceWatcher) update(own resolver.Resolution, last map[destination]*view.Service, force bool) map[destination]*view.Service {
	type source struct {
		resolver.Resolution
		options []resolver.Option
	}
	sources := map[destination]source{w.direct.destination: {own, w.options}}
	views := map[destination]*view.Service{w.direct.destination: own.View}
	for key, options := range w.backends.Range {
		to := key.(destination)
		// A back end stays while picks can succeed, because a call may have been routed by earlier rules.
		if got, err := w.r.Resolve(to.service); err != nil || to.tag != "" && len(got.View.TaggedRevisions(to.tag)) == 0 {
			w.backends.Delete(to)
		} else {
			sources[to], views[to] = source{got, options.([]resolver.Option)}, got.View
		}
	}
	if force || !maps.Equal(views, last) {
		s := w.baseState
		for to, from := range sources {
			s.Endpoints = append(s.Endpoints, w.endpoints(to, from.Resolution, from.options)...)
		}
		_ = w.cc.UpdateState(s) // the error matters only to resolvers that poll
	}
	if own.View != nil {
		w.reportUnapplied()
	}
	return views
}

// reportUnapplied checks each version of the service's rules once.
func (w *serviceWatcher) reportUnapplied() {
	if table, _ := w.router.Rules(w.service, w.options); table != w.reported {
		w.reported = table
		for _, e := range table.Entries() {
			for _, reason := range w.unapplied(e) {
				w.router.ReportUnapplied(w.service, table, e, reason)
			}
		}
	}
}

// endpoints lists those that picks with the options can return.
func (w *serviceWatcher) endpoints(to destination, from resolver.Resolution, options []resolver.Option) (out []grpcresolver.Endpoint) {
	requireMTLS := w.r.RequiresMTLS(w.service) || w.r.RequiresMTLS(to.service)
	for _, a := range from.Fallback {
		out = append(out, toGRPCEndpoint(endpointKey{destination: to, address: a, mtls: requireMTLS}, a))
	}
	if v := portView(from.View, options); v != nil {
		for _, e := range v.Endpoints {
			if e.InRotation() && mayUse(v, e, options) {
				k := endpointKey{to, e.ID, resolver.DialAddress(e.Address), e.MTLS || requireMTLS}
				out = append(out, toGRPCEndpoint(k, resolver.DialAddress(e.Origin())))
			}
		}
	}
	return out
}

// portView returns v, which may be nil, for the port that the options select.
func portView(v *view.Service, options []resolver.Option) *view.Service {
	for i := len(options) - 1; v != nil && i >= 0; i-- {
		for _, p := range v.Ports {
			if o := options[i]; o == resolver.Port(p.Name) || o == resolver.Port(strconv.Itoa(p.Number)) {
				return v.ForPort(p.Name)
			}
		}
	}
	return v
}

// mayUse reports whether e has a share of the traffic, or the options could select it. A call falls back on
// any connection that is ready, so there must be none to a source or revision that has lost its share.
func mayUse(v *view.Service, e view.Endpoint, options []resolver.Option) bool {
	listed := false
	for _, s := range cmp.Or(v.Standby, v).Shares {
		if slices.Contains(s.Revisions, e.Revision) {
			if listed = true; s.Percent > 0 {
				return true
			}
		}
	}
	return !listed || slices.Contains(options, resolver.Instance(e.ID)) || slices.Contains(options, resolver.Revision(e.Revision)) ||
		slices.ContainsFunc(v.Tags, func(t view.Tag) bool { return slices.Contains(options, resolver.Tag(t.Name)) })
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
