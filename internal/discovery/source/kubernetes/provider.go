// Package kubernetes discovers the pods behind Kubernetes Services that have the annotation
// fairlead.dev/service, or that a service's sources name.
//
// It follows Services, EndpointSlices and Pods with reflectors. An informer cannot tell whether its
// cache is current, and cannot be asked for a fresh listing (ADR 0054).
package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/rest"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

const (
	pingInterval = 3 * time.Second
	// An attempt to reach a stopped API server costs it nothing, so it is repeated sooner than others.
	maxReconnectDelay = 2 * time.Second
	maxRetryDelay     = 15 * time.Second
)

var errRelist = errors.New("a new listing was requested")

type provider struct {
	loadConfig   func() (*rest.Config, error)
	namespaces   []string
	nameTemplate string
	domain       string
	location     string
	log          *slog.Logger
	client       atomic.Pointer[rest.RESTClient] // that of the latest listing

	mu         sync.Mutex // guards the next fields and the contents of state; acquired before the reporter's lock
	selections orchestrator.Selections
	state      *cluster // nil until Run
}

// locked calls f with the state of a running provider.
func (p *provider) locked(f func(*cluster)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state != nil {
		f(p.state)
	}
}

// Select implements [orchestrator.Selector].
func (p *provider) Select(selections orchestrator.Selections) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.selections = selections; p.state != nil {
		p.state.setSelections(selections)
	}
}

// Preview implements [orchestrator.Selector].
func (p *provider) Preview(service string, x policy.Source) (instances []orchestrator.Instance, err error) {
	p.locked(func(c *cluster) { instances, err = c.preview(service, x) })
	return instances, err
}

// New returns the provider of one cluster. It validates spec, but does not contact the cluster.
func New(spec *pb.KubernetesSource, log *slog.Logger) (orchestrator.Provider, error) {
	p := &provider{
		loadConfig:   func() (*rest.Config, error) { return kubeconfig.Load(spec) },
		namespaces:   slices.Compact(slices.Sorted(slices.Values(spec.GetNamespaces()))),
		nameTemplate: spec.GetNameTemplate(),
		domain:       spec.GetClusterDomain(),
		log:          log,
	}
	if _, err := expandName(p.nameTemplate, "a", "b"); err != nil || p.nameTemplate != "" && !strings.Contains(p.nameTemplate, "{name}") {
		return nil, errcode.New(errcode.Invalid, "use {name}, with {namespace}, lower-case letters, digits and single dashes, such as {name}-{namespace}",
			"invalid name template %q", p.nameTemplate)
	}
	if p.domain != "" && len(validation.IsDNS1123Subdomain(p.domain)) > 0 {
		return nil, errcode.New(errcode.Invalid, "use the kubelet's clusterDomain, such as "+defaultClusterDomain, "invalid cluster domain %q", p.domain)
	}
	for _, namespace := range p.namespaces {
		if !naming.IsDNSLabel(namespace) {
			return nil, errcode.New(errcode.Invalid, "list the namespaces with: kubectl get namespaces", "invalid namespace %q", namespace)
		}
	}
	if err := checkController(spec); err != nil {
		return nil, err
	}
	if len(p.namespaces) == 0 {
		p.namespaces = []string{metav1.NamespaceAll}
	}
	cfg, err := p.loadConfig()
	if err != nil {
		return nil, err
	}
	if _, _, err := newStreams(cfg, p.namespaces); err != nil {
		return nil, errcode.New(errcode.Invalid, "check it with: kubectl --kubeconfig FILE get services", "invalid kubeconfig: %w", err)
	}
	p.location = fmt.Sprintf("%q", append([]string{cfg.Host, cfg.CAFile, string(cfg.CAData), p.nameTemplate}, p.namespaces...))
	return p, nil
}

func checkController(spec *pb.KubernetesSource) error {
	switch c := spec.GetController(); {
	case c == nil:
	case len(spec.GetNamespaces()) > 0:
		return errcode.New(errcode.Invalid, "remove one of them", "a source with a controller reads the whole cluster, and cannot list namespaces")
	case !naming.IsDNSLabel(c.GetNamespace()) || !naming.IsDNSLabel(c.GetGatewayTemplate()):
		return errcode.New(errcode.Invalid, "install the Helm chart with controller.enabled, which prints both",
			"a controller needs the chart's namespace, and the name of its gatewayTemplate")
	}
	return nil
}

// Location implements [orchestrator.Located]. It includes the CA, because tunnels to several clusters can share an address.
func (p *provider) Location() string { return p.location }

func (p *provider) MaxLag() time.Duration { return pingInterval + kubeconfig.RequestTimeout }

func (p *provider) Run(ctx context.Context, r orchestrator.Reporter) {
	p.mu.Lock()
	p.state = newCluster(r)
	p.state.nameTemplate, p.state.domain = p.nameTemplate, p.domain
	p.state.setSelections(p.selections)
	p.mu.Unlock()
	backoff := retry.Backoff{Initial: 200 * time.Millisecond, Max: maxRetryDelay}
	reconnect := retry.Backoff{Initial: backoff.Initial, Max: maxReconnectDelay}
	for {
		start := time.Now()
		err := p.listAndWatch(ctx, r, func() { backoff.Reset(); reconnect.Reset() })
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, errRelist) {
			continue
		}
		failure, delays := classify(err), &backoff
		if failure.Reason == remote.Unreachable && (isDialError(err) || time.Since(start) < time.Second) {
			delays = &reconnect
		}
		delay := delays.Next()
		routine := errors.Is(err, kubeconfig.ErrListAgain) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err)
		if routine && delay < time.Second {
			p.log.Debug("listing the cluster again", "error", err)
		} else {
			r.Fail(failure)
		}
		if !retry.Sleep(ctx, retry.EqualJitter(delay)) {
			return
		}
	}
}

// listAndWatch reports a complete listing, and then changes until something fails. It reads the
// configuration again, so that replaced credentials take effect. It calls healthy with each heartbeat.
func (p *provider) listAndWatch(ctx context.Context, r orchestrator.Reporter, healthy func()) error {
	cfg, err := p.loadConfig()
	if err != nil {
		return remote.Errorf(remote.Misconfigured, remedyConfig, "%w", err)
	}
	streams, disconnect, err := newStreams(cfg, p.namespaces)
	if err != nil {
		return remote.Errorf(remote.Misconfigured, remedyConfig, "%w", err)
	}
	defer disconnect()
	p.client.Store(streams[0].Client)
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Each stream opens its watch before the listing counts, so that a missing permission to watch does
	// not alternate between success and failure.
	listings := make(chan []change, len(streams))
	changes := make(chan change, 1024)
	for _, s := range streams {
		wg.Go(func() { cancel(s.run(ctx, listings, changes, func(err error) { r.Fail(classify(err)) })) })
	}
	var listing []change
	for range streams {
		select {
		case part := <-listings:
			listing = append(listing, part...)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	p.locked(func(c *cluster) { c.replace(listing) })

	pings := make(chan error)
	wg.Go(func() {
		for i := 0; retry.Sleep(ctx, pingInterval); i++ {
			send(ctx, pings, checkCurrent(ctx, streams, streams[i%len(streams)]))
		}
	})
	empty := make(chan map[string][]*service)
	wg.Go(func() {
		for {
			select {
			case all := <-empty:
				for namespace, services := range all {
					send(ctx, changes, findScaledToZero(ctx, streams[0].Client, namespace, services))
				}
				retry.Sleep(ctx, replicasInterval)
			case <-ctx.Done():
				return
			}
		}
	})
	for {
		select {
		case apply := <-changes:
			p.locked(func(c *cluster) {
				apply(c)
				for range len(changes) {
					(<-changes)(c)
				}
				c.flush()
			})
		case err := <-pings:
			switch {
			case ctx.Err() != nil:
			case err == nil:
				r.Heartbeat()
				healthy()
				var all map[string][]*service
				if p.locked(func(c *cluster) { c.expireDeleted(time.Now()); all = c.emptyServices() }); len(all) > 0 {
					select {
					case empty <- all:
					default: // the last reading is recent
					}
				}
			case apierrors.IsTooManyRequests(err):
				r.Fail(classify(err)) // the watches continue or resume, and a listing would add load
			default:
				return err
			}
		case <-r.RelistRequested():
			return errRelist
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func send[T any](ctx context.Context, ch chan<- T, value T) {
	select {
	case ch <- value:
	case <-ctx.Done():
	}
}
