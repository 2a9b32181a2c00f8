package https

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/caddyserver/certmagic"
	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	// syncInterval is the longest time between comparisons of a certificate with the shared one.
	syncInterval = time.Hour
	// orderTimeout limits the wait for another gateway's order, and then the gateway's own order.
	orderTimeout = 5 * time.Minute
)

// renewalEnv is what the renewers of one client share.
type renewalEnv struct {
	issue     func(ctx context.Context, host string) (pem []byte, err error)
	storage   certmagic.Storage
	keyPrefix string
	disk      diskCache
	orders    *semaphore.Weighted
	log       *slog.Logger
	failures  atomic.Uint64
}

// renewer keeps one host name's certificate current in memory, on disk and in shared storage.
type renewer struct {
	env       *renewalEnv
	host, key string
	cancel    context.CancelFunc
	state     atomic.Pointer[ACMEState]

	// Only run uses these fields.
	current, saved *bundle
	orderErr       error // of the last order
	nextOrder      time.Time
	orderDelay     retry.Backoff // long, because CAs limit the rate of orders
}

func newRenewer(env *renewalEnv, host string) *renewer {
	cached, err := env.disk.load(host)
	if fsutil.IgnoreNotExist(err) != nil {
		env.log.Warn("ignoring a cached certificate", "host", host, "error", err)
	}
	r := &renewer{
		env: env, host: host, key: env.keyPrefix + host, current: cached, saved: cached,
		orderDelay: retry.Backoff{Initial: time.Minute, Max: time.Hour, Jitter: retry.EqualJitter},
	}
	r.publish(nil)
	return r
}

func (r *renewer) run(ctx context.Context) {
	poll := retry.Backoff{Initial: time.Second, Max: 30 * time.Second, Jitter: retry.EqualJitter}
	for {
		storageErr := r.sync(ctx)
		if storageErr == nil && r.current.due() && !time.Now().Before(r.nextOrder) {
			storageErr = r.renew(ctx)
		}
		problem := r.save()
		if ctx.Err() != nil {
			return
		}
		if r.current.due() { // otherwise, unavailable storage does no harm
			problem = cmp.Or(r.countFailure(storageErr), r.orderErr, problem)
		} else {
			r.orderErr, r.nextOrder = nil, time.Time{}
			r.orderDelay.Reset()
		}
		r.publish(problem)
		delay := poll.Next()
		if storageErr == nil && problem == nil && !r.current.due() {
			poll.Reset()
			delay = min(time.Until(r.current.renewAt()), retry.EqualJitter(syncInterval))
		}
		if !retry.Sleep(ctx, delay) {
			return
		}
	}
}

// sync adopts the shared certificate, or replaces it if the gateway has a later one. This also
// repairs a store that was restored from a backup.
func (r *renewer) sync(ctx context.Context) error {
	pem, err := r.env.storage.Load(ctx, r.key)
	if fsutil.IgnoreNotExist(err) != nil {
		return err
	}
	shared, _ := parseBundle(r.host, pem) // an invalid certificate is replaced like a missing one
	switch {
	case shared.renewAt().After(r.current.renewAt()):
		r.current = shared
	case r.current.renewAt().After(shared.renewAt()):
		return r.env.storage.Store(ctx, r.key, r.current.pem)
	}
	return nil
}

// renew orders a certificate unless another gateway does so first. It returns only storage errors.
func (r *renewer) renew(ctx context.Context) (err error) {
	if err := r.env.orders.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.env.orders.Release(1)
	wait, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	if err := r.env.storage.Lock(wait, r.key); err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, r.env.storage.Unlock(context.WithoutCancel(ctx), r.key)) }()
	if err := r.sync(ctx); err != nil || !r.current.due() {
		return err
	}
	r.orderErr = r.countFailure(r.order(ctx))
	r.nextOrder = time.Now().Add(r.orderDelay.Next())
	return r.sync(ctx)
}

func (r *renewer) order(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	pem, err := r.env.issue(ctx, r.host)
	if err != nil {
		return err
	}
	issued, err := parseBundle(r.host, pem)
	if err != nil {
		return err
	}
	r.current = issued
	r.env.log.Info("obtained a certificate", "host", r.host, "expires", issued.Leaf.NotAfter)
	return nil
}

func (r *renewer) save() error {
	if r.saved == r.current {
		return nil
	}
	if err := r.env.disk.save(r.host, r.current); err != nil {
		return r.countFailure(fmt.Errorf("cannot cache the certificate: %w", err))
	}
	r.saved = r.current
	return nil
}

// countFailure counts err as a failure unless it is nil, and returns it.
func (r *renewer) countFailure(err error) error {
	if err != nil {
		r.env.failures.Add(1)
	}
	return err
}

// publish makes the current certificate available to handshakes, and logs a problem when it changes.
func (r *renewer) publish(problem error) {
	state := &ACMEState{Err: problem}
	if r.current != nil {
		state.Certificate = &r.current.Certificate
	}
	if old := r.state.Swap(state); problem != nil && fmt.Sprint(old.Err) != problem.Error() {
		r.env.log.Warn("cannot update a certificate; will retry", "host", r.host, "error", problem)
	}
}
