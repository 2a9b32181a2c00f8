package https

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
)

// turnState says whether a gateway may order a host name's certificate.
type turnState int

const (
	notHeld  turnState = iota
	ordering           // the gateway holds the name's lock for one order
	// retrying means that the CA has refused the order. It would refuse the other gateways too, and counts their
	// failures against one limit, so this one keeps the lock and only its retries reach the CA.
	retrying
)

// turn is a gateway's exclusive right to order one host name's certificate.
type turn struct {
	env    *siteEnv
	copies *copies

	mu           sync.Mutex
	state        turnState
	limitedUntil time.Time // by the CA
}

func newTurn(env *siteEnv, c *copies) *turn { return &turn{env: env, copies: c} }

// take waits for the turn, also through an outage of the shared storage. When it returns, the gateway has any
// certificate that another one obtained meanwhile.
func (t *turn) take(ctx context.Context) error {
	poll := newPoll()
	for {
		err := t.tryTake(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		t.copies.setStorageError(err)
		poll.Sleep(ctx)
	}
}

func (t *turn) tryTake(ctx context.Context) error {
	if t.held() {
		return t.copies.sync(ctx)
	}
	if err := t.env.starts.wait(ctx); err != nil {
		return err
	}
	if err := t.env.storage.Lock(ctx, t.copies.key); err != nil {
		return err
	}
	t.mu.Lock()
	t.state = ordering
	t.mu.Unlock()
	err := errors.Join(t.copies.sync(ctx), ctx.Err())
	if err != nil {
		t.yield()
	}
	return err
}

func (t *turn) held() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state != notHeld
}

// retryAfter matches the time in Let's Encrypt's rate limit errors. The ACME library drops their Retry-After header.
var retryAfter = regexp.MustCompile(`retry after (\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) UTC`)

// refused records that the CA has refused an order.
func (t *turn) refused(problem rfc8555.Problem) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state == ordering {
		t.state = retrying
	}
	if m := retryAfter.FindStringSubmatch(problem.Detail); m != nil && problem.Type == rfc8555.ProblemTypeRateLimited {
		t.limitedUntil, _ = time.Parse(time.DateTime, m[1]) // an invalid time delays nothing
	}
}

// checkRateLimit returns an error before the time that the CA has named for the next order.
func (t *turn) checkRateLimit() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Now().Before(t.limitedUntil) {
		return fmt.Errorf("the CA's rate limit lasts until %s", t.limitedUntil.Format(time.RFC3339))
	}
	return nil
}

// finish ends an order. It yields the turn unless the order will be retried.
func (t *turn) finish() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state == ordering {
		t.yieldLocked()
	}
}

// yield lets another gateway order.
func (t *turn) yield() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state != notHeld {
		t.yieldLocked()
	}
}

func (t *turn) yieldLocked() {
	t.state = notHeld
	_ = t.env.storage.Unlock(context.Background(), t.copies.key) // if this fails, the lease expires
}

// pacer spreads out the orders of many new names, which would otherwise all hold locks at once.
type pacer chan struct{}

// The pace is that at which certmagic sends orders.
const (
	startsPerWindow = 10
	startWindow     = 10 * time.Second
)

func newPacer() pacer { return make(pacer, startsPerWindow) }

func (p pacer) wait(ctx context.Context) error {
	select {
	case p <- struct{}{}:
		time.AfterFunc(startWindow, func() { <-p })
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
