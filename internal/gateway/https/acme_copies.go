package https

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// syncInterval is the longest time between comparisons of a certificate with the shared one.
const syncInterval = time.Hour

func newPoll() retry.Backoff {
	return retry.Backoff{Initial: time.Second, Max: 30 * time.Second, Jitter: retry.EqualJitter}
}

// copies keeps one host name's newest certificate in memory, on disk and in shared storage.
type copies struct {
	env       *siteEnv
	host, key string
	current   atomic.Pointer[bundle]
	state     atomic.Pointer[ACMEState]
	unsettled chan struct{} // makes follow compare at once

	mu                sync.Mutex // held during calls to the shared storage; readers use the fields above
	saved             *bundle
	orderErr, diskErr error
	storageErr        error              // only if it delays an order
	replaced          context.CancelFunc // see untilReplaced
}

func loadCopies(env *siteEnv, host string) *copies {
	cached, err := env.disk.load(host)
	if fsutil.IgnoreNotExist(err) != nil {
		env.log.Warn("ignoring a cached certificate", "host", host, "error", err)
	}
	c := &copies{env: env, host: host, key: env.keyPrefix + host, saved: cached, unsettled: make(chan struct{}, 1), replaced: func() {}}
	c.current.Store(cached)
	c.publishLocked()
	return c
}

// untilReplaced returns the current certificate or nil, and a context that ends once there is another.
func (c *copies) untilReplaced(parent context.Context) (_ *bundle, ctx context.Context, _ context.CancelFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, c.replaced = context.WithCancel(parent)
	return c.current.Load(), ctx, c.replaced
}

// follow compares the copies until ctx is done: often while something is missing or failing, and otherwise hourly.
func (c *copies) follow(ctx context.Context) {
	poll := newPoll()
	for {
		err := c.sync(ctx)
		delay := poll.Next()
		if state := c.state.Load(); err == nil && state.Err == nil && state.Certificate != nil {
			poll.Reset()
			delay = retry.EqualJitter(syncInterval)
		}
		select {
		case <-time.After(delay):
		case <-c.unsettled:
		case <-ctx.Done():
			return
		}
	}
}

// sync adopts the shared certificate, or replaces it if the gateway has a newer one. This also
// repairs a store that was restored from a backup.
func (c *copies) sync(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.current.Load()
	shared, err := c.loadShared(ctx)
	switch {
	case err != nil:
	case own.newerThan(shared):
		err = c.env.storage.Store(ctx, c.key, own.pem)
	case !own.sameCertificate(shared):
		own = shared
	}
	if err == nil {
		c.storageErr = nil
	}
	c.adoptLocked(own)
	c.publishLocked()
	return err
}

// put adopts a certificate that the gateway has obtained, or the current one with new metadata.
// If the shared storage is unavailable, follow stores it later.
func (c *copies) put(ctx context.Context, b *bundle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	own := c.current.Load()
	if own.newerThan(b) {
		return
	}
	if !own.sameCertificate(b) {
		c.env.log.Info("obtained a certificate", "host", c.host, "expires", b.Leaf.NotAfter)
	}
	shared, err := c.loadShared(ctx)
	if err == nil && !shared.newerThan(b) {
		_ = c.env.storage.Store(ctx, c.key, b.pem)
	}
	c.adoptLocked(b)
	c.publishLocked()
	notify.Signal(c.unsettled)
}

// loadShared returns nil if the shared certificate is missing or invalid.
func (c *copies) loadShared(ctx context.Context) (*bundle, error) {
	text, err := c.env.storage.Load(ctx, c.key)
	shared, _ := parseBundle(c.host, text)
	return shared, fsutil.IgnoreNotExist(err)
}

// adoptLocked serves b, and saves it on disk. It ignores nil.
func (c *copies) adoptLocked(b *bundle) {
	if b == nil {
		return
	}
	if old := c.current.Swap(b); !b.sameCertificate(old) {
		c.orderErr = nil
		c.replaced()
	}
	if c.saved != b {
		if err := c.env.disk.save(c.host, b); err != nil {
			c.diskErr = fmt.Errorf("cannot cache the certificate: %w", err)
			c.env.failures.Add(1)
		} else {
			c.saved, c.diskErr = b, nil
		}
	}
}

// setOrderError records why the certificate could not be obtained or renewed, until there is a new one.
func (c *copies) setOrderError(err error) { c.setError(&c.orderErr, err) }

// setStorageError records that an order waits for the shared storage, until that answers.
func (c *copies) setStorageError(err error) { c.setError(&c.storageErr, err) }

func (c *copies) setError(field *error, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*field = err
	c.env.failures.Add(1)
	c.publishLocked()
	notify.Signal(c.unsettled) // another gateway may succeed
}

// publishLocked makes the certificate available to handshakes, and logs a problem when it changes.
func (c *copies) publishLocked() {
	state := &ACMEState{Err: cmp.Or(c.storageErr, c.orderErr, c.diskErr)}
	if b := c.current.Load(); b != nil {
		state.Certificate = &b.Certificate
	}
	if old := c.state.Swap(state); state.Err != nil && errorText(old.Err) != state.Err.Error() {
		c.env.log.Warn("cannot update a certificate; will retry", "host", c.host, "error", state.Err)
	}
}
