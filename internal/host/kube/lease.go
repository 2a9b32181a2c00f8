package kube

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	leaseInterval = 2 * time.Second
	// The holder starts writes for leaseFreshness after a renewal. The last of them has ended before leaseExpiry.
	leaseFreshness = 8 * time.Second
	leaseExpiry    = leaseFreshness + kubeconfig.RequestTimeout + leaseInterval
)

// ErrLeaseLost means that another process has become the runtime.
var ErrLeaseLost = errors.New("another process has taken over this runtime")

// Lease decides which of several processes is the runtime. client-go's election does not suit it, because that gives up
// when the API server fails, whereas a runtime must go on serving gateways. This holder only stops writing, and is not
// replaced while it accepts connections.
type Lease struct {
	store   leaseStore
	self    string // the address of this process's instance API, which is its name in the Lease
	answers func(ctx context.Context, address string) bool
	log     *slog.Logger

	holder    atomic.Pointer[string]
	renewedAt atomic.Pointer[time.Time]
}

// leaseStore reads and writes one Lease. A missing one reads as empty, and a write fails unless its version is current.
type leaseStore interface {
	get(context.Context) (*coordinationv1.Lease, error)
	put(context.Context, *coordinationv1.Lease) error
}

// NewLease returns the Lease of the runtime with cfg's cluster ID and name. It is in the default namespace.
func NewLease(cfg Config, self string) (*Lease, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	group := coordinationv1.SchemeGroupVersion
	clients, err := kubeconfig.NewClients(cfg.REST, map[schema.GroupVersion][]runtime.Object{group: {&coordinationv1.Lease{}}})
	if err != nil {
		return nil, err
	}
	store := apiLease{
		client: clients.Groups[group], disconnect: clients.Disconnect,
		namespace: cfg.Allow.namespaces()[0], name: objectName("fairlead-runtime", shortHash(cfg.ClusterID+"/"+cfg.Name)),
	}
	return &Lease{store: store, self: self, answers: acceptsConnections, log: cfg.Log}, nil
}

func acceptsConnections(ctx context.Context, address string) bool {
	conn, err := (&net.Dialer{Timeout: leaseInterval}).DialContext(ctx, "tcp", address)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// Holder returns the address of the process that Acquire has last seen to be the runtime, or "".
func (l *Lease) Holder() string { return ptr.Deref(l.holder.Load(), "") }

// Acquire waits until this process is the runtime. Before it takes the Lease from any other, it calls beforeTakeover.
// Without mayCreate, it also waits for there to be a Lease, because a runtime that has had no standby holds none.
func (l *Lease) Acquire(ctx context.Context, mayCreate bool, beforeTakeover func() error) error {
	var seen *coordinationv1.Lease
	var since time.Time // when it was first seen
	var failures logthrottle.Throttle
	warn := func(err error) {
		if ctx.Err() == nil && !apierrors.IsConflict(err) && failures.RecordFailure(time.Now()) {
			l.log.Warn("cannot use the runtime's Lease; retrying", "error", err)
		}
	}
	for ok := true; ok; ok = retry.Sleep(ctx, leaseInterval) {
		lease, err := l.store.get(ctx)
		if err != nil {
			seen = nil // the holder may be unable to renew it
			warn(err)
			continue
		}
		if seen == nil || lease.ResourceVersion != seen.ResourceVersion {
			seen, since = lease, time.Now()
		}
		if exists(lease) { // a deletion does not stop the holder
			l.holder.Store(new(holderOf(lease)))
		}
		switch holder := l.Holder(); {
		case holder == l.self:
		case holder == "" && !exists(lease) && !mayCreate:
			continue
		case holder != "" && (time.Since(since) < leaseExpiry || l.answers(ctx, holder)):
			continue
		default:
			if err := beforeTakeover(); err != nil {
				return err
			}
		}
		if err = l.renew(ctx, lease); err == nil {
			return nil
		}
		warn(err)
	}
	return ctx.Err()
}

func exists(lease *coordinationv1.Lease) bool { return lease.ResourceVersion != "" }

func holderOf(lease *coordinationv1.Lease) string { return ptr.Deref(lease.Spec.HolderIdentity, "") }

func (l *Lease) renew(ctx context.Context, lease *coordinationv1.Lease) error {
	now := time.Now()
	lease.Spec = coordinationv1.LeaseSpec{
		HolderIdentity: &l.self, RenewTime: &metav1.MicroTime{Time: now}, LeaseDurationSeconds: new(int32(leaseExpiry.Seconds())),
	}
	if err := l.store.put(ctx, lease); err != nil {
		return err
	}
	l.renewedAt.Store(&now)
	return nil
}

// Keep renews the Lease until ctx is done, and then gives it up. The caller must have stopped writing by then.
// It returns [ErrLeaseLost] if another process has it.
func (l *Lease) Keep(ctx context.Context) error {
	defer l.renewedAt.Store(nil)
	for retry.Sleep(ctx, leaseInterval) {
		lease, err := l.store.get(ctx)
		if err != nil {
			continue // the driver reports the pause
		}
		if exists(lease) && holderOf(lease) != l.self {
			return ErrLeaseLost
		}
		_ = l.renew(ctx, lease) // likewise
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseInterval)
	defer cancel()
	if lease, err := l.store.get(ctx); err == nil && holderOf(lease) == l.self {
		lease.Spec.HolderIdentity = nil
		_ = l.store.put(ctx, lease) // otherwise it expires
	}
	return nil
}

// mayWrite returns an error unless no other process can be the runtime. Without a Lease, there is none.
func (l *Lease) mayWrite() error {
	if l == nil {
		return nil
	}
	if at := l.renewedAt.Load(); at == nil || time.Since(*at) > leaseFreshness {
		return apierrors.NewServiceUnavailable("the runtime cannot renew its Lease")
	}
	return nil
}

// apiLease is a leaseStore in the API server.
type apiLease struct {
	client          *rest.RESTClient
	disconnect      func()
	namespace, name string
}

func (a apiLease) get(ctx context.Context) (*coordinationv1.Lease, error) {
	lease := &coordinationv1.Lease{Namespace: a.namespace, Name: a.name}
	err := a.do(ctx, a.client.Get().Name(a.name)).Into(lease)
	if apierrors.IsNotFound(err) {
		err = nil
	}
	return lease, err
}

func (a apiLease) put(ctx context.Context, lease *coordinationv1.Lease) error {
	req := a.client.Post()
	if exists(lease) {
		req = a.client.Put().Name(a.name)
	}
	return a.do(ctx, req.Body(lease)).Error()
}

func (a apiLease) do(ctx context.Context, req *rest.Request) rest.Result {
	result := req.Namespace(a.namespace).Resource("leases").Timeout(leaseFreshness / 2).MaxRetries(0).Do(ctx)
	if errors.Is(result.Error(), context.DeadlineExceeded) {
		a.disconnect()
	}
	return result
}
