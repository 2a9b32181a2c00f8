// Package reconnect is the connection loop of the view and route clients. Unlike a plain backoff,
// it follows redirects and the retry times that a server's admission control assigns.
package reconnect

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

const (
	backoffBase = 50 * time.Millisecond
	backoffCap  = time.Second
	// attemptsToCap is the attempt at which the backoff reaches backoffCap.
	attemptsToCap = 5
	// StableAfter is how long a stream must have lasted to begin the back-off anew.
	StableAfter = 5 * time.Second
)

// ErrStop ends Run: the plane took the goodbye.
var ErrStop = errors.New("goodbye was said")

// Rejection is a control that is not to be followed now.
type Rejection struct {
	Reason, Leader string
	RetryAfter     time.Duration // to stay away at least; zero is for the client to say
	Alternatives   []string      // where to go instead; none says nothing
}

func (r Rejection) Error() string { return "refused: " + r.Reason }

// Loop has one control after the other followed, with full jitter between two
// attempts.
type Loop struct {
	// Addresses to follow, in order of preference. They may change.
	Addresses  func() []string
	Jitter     func() float64
	MaxBackoff time.Duration // of the back-off; zero is backoffCap
	// Spread is over how long attempts are spread at least, however soon the
	// back-off would have them; nil is not at all.
	Spread func() time.Duration
	// Session follows one until the stream ends. It says whether anything was
	// taken; ErrStop ends the loop.
	Session      func(ctx context.Context, address string) (took bool, err error)
	OnDisconnect func(ctx context.Context, address string, err error)
}

func (l Loop) Run(ctx context.Context) {
	attempt := 0
	hint := ""
	for next := 0; ctx.Err() == nil; next++ {
		all := l.Addresses()
		address := all[next%len(all)]
		if hint != "" {
			address, hint = hint, ""
		}
		began := time.Now()
		took, err := l.Session(ctx, address)
		if errors.Is(err, ErrStop) {
			return
		}
		l.OnDisconnect(ctx, address, err)
		var r Rejection
		if errors.As(err, &r) && r.Leader != "" && r.Leader != address {
			hint = r.Leader
		}
		if took || time.Since(began) > StableAfter {
			attempt = 0
		}
		delay := max(retryAfter(err), r.RetryAfter)
		switch {
		case len(r.Alternatives) > 0:
			next = -1 // the most preferred of them
		case delay > 0:
			hint = address // it has a time of its own there
			// The leader expects a deferred client back soon, even if this server fails meanwhile.
			attempt = min(attempt, attemptsToCap)
		}
		retry.Sleep(ctx, l.pause(attempt, delay, len(r.Alternatives) > 0))
		attempt++
	}
}

// pause is at least as long as the other end asks for, and beyond that between
// nothing and the back-off of this attempt. Whose stream ends without a word is
// one of many: their return is spread as they were told to. Who is sent elsewhere
// or asked to wait was given a time of its own, which a tenth more spreads a
// little further, for a plane that gives all the same.
func (l Loop) pause(attempt int, least time.Duration, sent bool) time.Duration {
	limit := min(cmp.Or(l.MaxBackoff, backoffCap), backoffBase<<min(attempt, 10))
	if least > 0 || sent {
		limit = max(min(limit, backoffCap), least/10)
	} else if l.Spread != nil {
		limit = max(limit, l.Spread())
	}
	return least + time.Duration(l.Jitter()*float64(limit))
}

// MaxRetryAfter bounds what the other end may ask for.
const MaxRetryAfter = 5 * time.Minute

// retryAfter is how long the other end asks to be left alone, by the RetryInfo of
// its status; zero where it does not say.
func retryAfter(err error) (least time.Duration) {
	s, ok := status.FromError(err)
	if !ok || err == nil {
		return 0
	}
	for _, d := range s.Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			least = min(max(0, info.GetRetryDelay().AsDuration()), MaxRetryAfter)
		}
	}
	return least
}
