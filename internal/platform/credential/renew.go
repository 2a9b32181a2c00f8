package credential

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

const (
	renewTimeout = 30 * time.Second
	// ClockCheckInterval is the longest sleep between looks at the clock. One long timer would miss a
	// suspension of the machine, or a correction of its clock.
	ClockCheckInterval = 10 * time.Second
	// reloadInterval limits how long it goes unnoticed that another process replaced the credential.
	reloadInterval = time.Hour
	// The longest delays between attempts to renew a certificate that still works, and one that does not.
	maxRetryDelay, maxUrgentRetryDelay = 10 * time.Minute, time.Minute
)

// Source provides a credential.
type Source interface {
	// Current returns the last credential that loaded successfully. It may have expired.
	Current() (*Credential, error)
}

// Store holds a renewable credential.
type Store interface {
	Source
	// Install validates and persists a new certificate for the store's key.
	Install(certPEM, bundlePEM []byte) error
}

// SignFunc asks the control plane to sign a certificate request.
type SignFunc func(ctx context.Context, csrPEM []byte) (certPEM, bundlePEM []byte, err error)

// RenewVia returns a SignFunc that tries IdentityService.Renew on each gRPC target in turn. The dial
// options must present the credential that is being renewed.
func RenewVia(targets []string, dial ...grpc.DialOption) SignFunc {
	return RenewForHostVia("", targets, dial...)
}

// RenewForHostVia is like [RenewVia], but requests a certificate that is valid for a host name.
func RenewForHostVia(host string, targets []string, dial ...grpc.DialOption) SignFunc {
	return func(ctx context.Context, csr []byte) (_, _ []byte, err error) {
		for _, target := range targets {
			var conn *grpc.ClientConn
			if conn, err = grpc.NewClient(target, dial...); err != nil {
				continue
			}
			var res *fairleadv1.RenewResponse
			res, err = fairleadv1.NewIdentityServiceClient(conn).Renew(ctx, &fairleadv1.RenewRequest{CsrPem: csr, HostName: host})
			if err = errors.Join(err, conn.Close()); err == nil {
				return res.GetCertificatePem(), res.GetBundlePem(), nil
			}
		}
		return nil, nil, err
	}
}

// Renew obtains and installs a new certificate for the store's existing key.
func Renew(ctx context.Context, s Store, sign SignFunc) error {
	c, err := s.Current()
	if err != nil {
		return err
	}
	csr, err := c.Key.NewCSR()
	if err != nil {
		return err
	}
	cert, bundle, err := sign(ctx, csr)
	if err == nil {
		err = s.Install(cert, bundle)
	}
	if err != nil {
		return fmt.Errorf("cannot renew %s: %w", c.ID(), err)
	}
	return nil
}

// Renewer renews a credential whenever it is due, or a server has a higher [CAVersion]. All fields are optional.
type Renewer struct {
	Paused  func() bool // suspends renewal while it returns true
	OnRenew func(*Credential)
	OnError func(error)
	Jitter  func(time.Duration) time.Duration // the default is retry.EqualJitter
}

// RunWhenIssued waits until the store has a credential, and then calls Run.
func (r Renewer) RunWhenIssued(ctx context.Context, s Store, sign SignFunc) {
	for ctx.Err() == nil {
		_ = r.Run(ctx, s, sign) // returns early only if there is no credential yet
		retry.Sleep(ctx, time.Second)
	}
}

// Run renews the credential until ctx is done, retrying with backoff even after it has expired.
// It fails immediately if the store has no credential.
func (r Renewer) Run(ctx context.Context, s Store, sign SignFunc) error {
	if r.Jitter == nil {
		r.Jitter = retry.EqualJitter
	}
	backoff := retry.Backoff{Initial: 5 * time.Second, Jitter: r.Jitter}
	servers := serverVersionsOf(s)
	for ctx.Err() == nil {
		c, err := s.Current()
		if err != nil {
			return err
		}
		serverVersion, raised := servers.get()
		if r.Paused != nil && r.Paused() {
			retry.Sleep(ctx, reloadInterval)
			continue
		}
		if serverVersion <= CAVersion(c.Leaf) && c.UntilRenewal(time.Now()) > 0 {
			sleepUntilDue(ctx, c, raised)
			continue
		}
		if err = r.renewOnce(ctx, s, sign); err == nil {
			servers.forget(serverVersion)
			backoff.Reset()
			continue
		}
		if ctx.Err() == nil && r.OnError != nil {
			r.OnError(err)
		}
		if backoff.Max = maxRetryDelay; !c.ValidAt(time.Now()) {
			backoff.Max = maxUrgentRetryDelay
		}
		backoff.Sleep(ctx)
	}
	return ctx.Err()
}

// sleepUntilDue returns when c is due for renewal or wake is signaled, and after reloadInterval at most.
func sleepUntilDue(ctx context.Context, c *Credential, wake <-chan struct{}) {
	for range reloadInterval / ClockCheckInterval {
		wait := c.UntilRenewal(time.Now())
		if wait == 0 {
			return
		}
		select {
		case <-time.After(min(wait, ClockCheckInterval)):
		case <-wake:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (r Renewer) renewOnce(ctx context.Context, s Store, sign SignFunc) error {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	if err := Renew(ctx, s, sign); err != nil {
		return err
	}
	c, err := s.Current()
	if err == nil && c.UntilRenewal(time.Now()) == 0 {
		return errors.New("the new certificate is not yet valid, or already due for renewal: check the clocks of this machine and the control plane")
	}
	if err == nil && r.OnRenew != nil {
		r.OnRenew(c)
	}
	return err
}
