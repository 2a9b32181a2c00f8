package credential

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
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
	return renewVia(host, "", targets, dial)
}

// IssueWorkloadVia is like [RenewVia], but requests a certificate for one of an agent's workloads.
func IssueWorkloadVia(workload string, targets []string, dial ...grpc.DialOption) SignFunc {
	return renewVia("", workload, targets, dial)
}

func renewVia(host, workload string, targets []string, dial []grpc.DialOption) SignFunc {
	return func(ctx context.Context, csr []byte) (_, _ []byte, err error) {
		for _, target := range targets {
			var conn *grpc.ClientConn
			if conn, err = grpc.NewClient(target, dial...); err != nil {
				continue
			}
			var res *fairleadv1.RenewResponse
			res, err = fairleadv1.NewIdentityServiceClient(conn).Renew(ctx, &fairleadv1.RenewRequest{CsrPem: csr, HostName: host, Workload: workload})
			if err = errors.Join(err, conn.Close()); err == nil {
				return res.GetCertificatePem(), res.GetBundlePem(), nil
			}
		}
		return nil, nil, err
	}
}

// Issue generates a key, and has sign issue a certificate for it.
func Issue(ctx context.Context, sign SignFunc) (Files, error) {
	key, err := NewKey()
	if err != nil {
		return Files{}, err
	}
	csr, err := key.NewCSR()
	if err != nil {
		return Files{}, err
	}
	cert, bundle, err := sign(ctx, csr)
	return Files{Key: key.PEM, Cert: cert, Bundle: bundle}, err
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

// CAVersion returns the version that the CA had when it issued leaf. The version starts at zero, and
// every step of a CA rotation increments it.
func CAVersion(leaf *x509.Certificate) uint64 {
	version, _ := strconv.ParseUint(leaf.Subject.SerialNumber, 10, 64) // empty at version zero
	return version
}

// ServerVersions remembers the highest CA version in the certificates of verified servers. If a
// [Store] embeds it, [ClientTLS] updates it and [Renewer] renews a credential with a lower version.
// The zero value is ready to use. It is safe for concurrent use.
type ServerVersions struct {
	mu      sync.Mutex
	highest uint64
	raised  notify.Broadcast
}

func (s *ServerVersions) serverVersions() *ServerVersions { return s }

// serverVersionsOf returns the ServerVersions that s embeds, or else an empty one.
func serverVersionsOf(s Source) *ServerVersions {
	if embedded, ok := s.(interface{ serverVersions() *ServerVersions }); ok {
		return embedded.serverVersions()
	}
	return &ServerVersions{}
}

func (s *ServerVersions) observe(version uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if version > s.highest {
		s.highest = version
		s.raised.Notify()
	}
}

// get returns the highest version, and a channel that is closed when it rises.
func (s *ServerVersions) get() (highest uint64, raised <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.highest, s.raised.Wait()
}

// forget discards version after a renewal, so that one the CA never reaches cannot cause a loop.
func (s *ServerVersions) forget(version uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.highest == version {
		s.highest = 0
	}
}
