package enroll

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// withFallback returns a SignFunc that calls fallback if preferred fails.
func withFallback(preferred, fallback credential.SignFunc) credential.SignFunc {
	return func(ctx context.Context, csr []byte) ([]byte, []byte, error) {
		if cert, bundle, err := preferred(ctx, csr); err == nil {
			return cert, bundle, nil
		}
		return fallback(ctx, csr)
	}
}

// ensureHostName renews the certificate whenever it is not valid for host and the control plane is
// connected, until ctx is done.
func ensureHostName(ctx context.Context, keys credential.Store, host string, connected func() bool, sign credential.SignFunc, log *slog.Logger) {
	missing := func() bool {
		c, err := keys.Current()
		return err == nil && c.Leaf.VerifyHostname(host) != nil
	}
	backoff := retry.Backoff{Initial: retryInterval, Max: 10 * time.Minute, Jitter: retry.EqualJitter}
	for ctx.Err() == nil {
		if !connected() || !missing() {
			backoff.Reset()
			retry.Sleep(ctx, retryInterval)
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, 2*dialTimeout)
		err := credential.Renew(attempt, keys, sign)
		cancel()
		if err == nil && missing() {
			err = errors.New("the control plane ignored the name; upgrade it")
		}
		if err == nil {
			log.Info("added the advertised host to the certificate", "host", host)
		} else if ctx.Err() == nil {
			log.Warn("cannot add the advertised host to the certificate, so clients that verify host names cannot connect; retrying", "host", host, "error", err)
			backoff.Sleep(ctx)
		}
	}
}
