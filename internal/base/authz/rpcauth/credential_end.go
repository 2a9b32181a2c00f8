package rpcauth

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// gracePeriod is how long a call whose credential has ended may take to report that to the client.
const gracePeriod = time.Second

// CredentialEnded returns the reason if ctx was canceled by [Guard.Authenticate], and nil otherwise.
func CredentialEnded(ctx context.Context) error {
	if cause := context.Cause(ctx); errors.Is(cause, errcode.Unauthenticated) {
		return cause
	}
	return nil
}

// WithGracePeriod returns a context that is canceled with ctx, but a second later if the cause is the
// end of the caller's credential.
func WithGracePeriod(ctx context.Context) (context.Context, context.CancelFunc) {
	delayed, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if CredentialEnded(ctx) != nil {
			time.AfterFunc(gracePeriod, cancel)
		} else {
			cancel()
		}
	})
	return delayed, func() { stop(); cancel() }
}

// interruptWhenCredentialEnds unblocks a handler that is waiting for a client which has stopped
// reading or sending. The handler must call the result before it returns.
func interruptWhenCredentialEnds(ctx context.Context, w http.ResponseWriter) (stop func()) {
	done := make(chan struct{})
	cancel := context.AfterFunc(ctx, func() {
		defer close(done)
		if CredentialEnded(ctx) != nil {
			// These fail only if the connection is already closed.
			conn, now := http.NewResponseController(w), time.Now()
			_ = conn.SetReadDeadline(now.Add(gracePeriod))
			_ = conn.SetWriteDeadline(now.Add(gracePeriod * 3 / 2))
		}
	})
	return func() {
		if !cancel() {
			<-done
		}
	}
}
