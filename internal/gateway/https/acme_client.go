package https

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/mail"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file obtains and renews a gateway's certificates from an ACME certificate authority (CA).
// Gateways share the account, challenges and certificates through the control plane, and each keeps
// a copy of the certificates on disk.

// ACMEConfig configures a [ACMEClient]. Only RootsFile and DNS are optional.
type ACMEConfig struct {
	Email     string // the account's contact address
	CA        string // directory URL
	RootsFile string // PEM roots that verify the CA's server; empty selects the system's
	Dir       string // where certificates are cached
	DNS       *DNSConfig
	Storage   certmagic.Storage
	Log       *slog.Logger
}

// ACMEClient maintains one certificate for each of a set of host names. After Start, it is safe for
// concurrent use.
type ACMEClient struct {
	cfg            ACMEConfig
	roots          *x509.CertPool
	cache          *certmagic.Cache  // required by certmagic, but always empty
	magic          *certmagic.Config // for the account and challenges; each site has its own for the certificate
	issuer         *certmagic.ACMEIssuer
	wildcardIssuer *certmagic.ACMEIssuer // nil without DNS; it uses the same account
	sites          *siteEnv
	running        sync.WaitGroup
	lifetime       context.Context // ends with Stop
	stop           context.CancelFunc

	mu    sync.Mutex                       // serializes SetNames
	names atomic.Pointer[map[string]*site] // copied on write
}

// NewACMEClient validates cfg. It does not contact the CA.
func NewACMEClient(cfg ACMEConfig) (*ACMEClient, error) {
	if a, err := mail.ParseAddress(cfg.Email); err != nil || a.Address != cfg.Email {
		return nil, fmt.Errorf("invalid ACME email address %q", cfg.Email)
	}
	if u, err := url.Parse(cfg.CA); err != nil || u.Scheme != "https" || u.Host == "" {
		return nil, fmt.Errorf("the ACME directory %q is not an https URL", cfg.CA)
	}
	if cfg.DNS != nil {
		if err := cfg.DNS.validate(); err != nil {
			return nil, err
		}
	}
	c := &ACMEClient{cfg: cfg}
	if cfg.RootsFile != "" {
		pem, err := os.ReadFile(cfg.RootsFile)
		if err != nil {
			return nil, fmt.Errorf("cannot read the ACME CA's roots: %w", err)
		}
		if c.roots = x509.NewCertPool(); !c.roots.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no PEM certificate", cfg.RootsFile)
		}
	}
	c.names.Store(&map[string]*site{})
	return c, nil
}

// Start must be called first, with the address of the gateway's open HTTPS listener.
func (c *ACMEClient) Start(addr *net.TCPAddr) {
	c.lifetime, c.stop = context.WithCancel(context.Background())
	log := zap.New(slogCore{c.cfg.Log})
	c.cache = certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return c.magic, nil },
		Logger:           log,
	})
	c.magic = certmagic.New(c.cache, certmagic.Config{Storage: c.cfg.Storage, Logger: log})
	c.issuer = certmagic.NewACMEIssuer(c.magic, certmagic.ACMEIssuer{
		CA: c.cfg.CA, TrustedRoots: c.roots, Email: c.cfg.Email, Agreed: true, Logger: log,
		// certmagic opens its own challenge listeners unless it finds their address in use.
		ListenHost: addr.IP.String(), AltHTTPPort: addr.Port, AltTLSALPNPort: addr.Port,
	})
	if c.cfg.DNS != nil {
		c.wildcardIssuer = certmagic.NewACMEIssuer(c.magic, certmagic.ACMEIssuer{
			CA: c.cfg.CA, TrustedRoots: c.roots, Email: c.cfg.Email, Agreed: true, Logger: log, DNS01Solver: c.cfg.DNS.solver(log),
		})
	}
	c.magic.Issuers = []certmagic.Issuer{c.issuer}
	if c.issuer.TestCA != "" {
		// certmagic retries with Let's Encrypt's staging CA, but finds other gateways' challenges only for a listed issuer.
		c.magic.Issuers = append(c.magic.Issuers, certmagic.NewACMEIssuer(c.magic, certmagic.ACMEIssuer{CA: c.issuer.TestCA, Logger: log}))
	}
	// Certificates are kept per CA, so that those from a staging CA are not used in production.
	ca := certmagic.StorageKeys.Safe(c.issuer.IssuerKey())
	c.sites = &siteEnv{
		storage: c.cfg.Storage, keyPrefix: "certificates/" + ca + "/",
		disk: diskCache(filepath.Join(c.cfg.Dir, ca)), log: c.cfg.Log, starts: newPacer(),
	}
	if err := c.sites.disk.deleteExpired(); err != nil {
		c.cfg.Log.Warn("cannot delete expired certificates", "error", err)
	}
}

// Stop cancels orders and renewals, and waits for them. SetNames must not be called afterwards.
func (c *ACMEClient) Stop() {
	c.stop()
	c.running.Wait()
	c.cache.Stop()
}

// SetNames replaces the set of managed host names, ignoring names under .localhost and
// .fairlead.internal, and wildcards that [DNSConfig] does not allow.
// Cached certificates are available when it returns. Others are obtained in the background.
func (c *ACMEClient) SetNames(hosts []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old, next := *c.names.Load(), make(map[string]*site, len(hosts))
	for _, host := range hosts {
		if s := old[host]; s != nil {
			next[host] = s
		} else if c.eligible(host) {
			next[host] = newSite(c.sites, host, c.issuerFor(host))
		}
	}
	c.names.Store(&next) // before any order starts, so that its challenge is answered
	for host, s := range next {
		if old[host] == nil {
			var ctx context.Context
			ctx, s.cancel = context.WithCancel(c.lifetime)
			c.running.Go(func() { s.run(ctx) })
		}
	}
	for host, s := range old {
		if next[host] == nil {
			s.cancel()
			c.running.Go(func() { c.followDeletion(host) })
		}
	}
}

// deletionPatience is for how long after a name has gone the control plane may delete its certificate, as it does a preview's.
const deletionPatience = 10 * time.Minute

// followDeletion deletes the copy on disk of a name that is no longer served, if the shared certificate is deleted.
func (c *ACMEClient) followDeletion(host string) {
	ctx, cancel := context.WithTimeout(c.lifetime, deletionPatience)
	defer cancel()
	for poll := newPoll(); poll.Sleep(ctx); {
		if _, err := c.sites.storage.Load(ctx, c.sites.keyPrefix+host); errors.Is(err, fs.ErrNotExist) {
			c.deleteUnserved(host)
			return
		}
	}
}

func (c *ACMEClient) deleteUnserved(host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, served := c.State(host); served {
		return
	}
	if err := c.sites.disk.delete(host); err != nil {
		c.cfg.Log.Warn("cannot delete a certificate", "host", host, "error", err)
	}
}

func (c *ACMEClient) eligible(host string) bool {
	return !naming.IsLocalHost(host) && !naming.IsInternalHost(host) && (!isWildcard(host) || c.cfg.DNS.allows(host))
}

func (c *ACMEClient) issuerFor(host string) *certmagic.ACMEIssuer {
	if isWildcard(host) {
		return c.wildcardIssuer
	}
	return c.issuer
}

func isWildcard(host string) bool { return strings.HasPrefix(host, naming.WildcardPrefix) }

// ACMEState is the state of one host name.
type ACMEState struct {
	Certificate *tls.Certificate // nil until one is obtained
	Err         error            // why it could not be obtained, renewed or cached
}

// ACMEState returns the state of host, and whether the client manages it. It does not block.
func (c *ACMEClient) State(host string) (state ACMEState, managed bool) {
	if s := (*c.names.Load())[host]; s != nil {
		return *s.copies.state.Load(), true
	}
	return ACMEState{}, false
}

// Failures returns the number of failed attempts to obtain or cache a certificate.
func (c *ACMEClient) Failures() uint64 { return c.sites.failures.Load() }

// ServeChallenge responds to r and returns true if r is a pending HTTP-01 challenge of any gateway.
func (c *ACMEClient) ServeChallenge(w http.ResponseWriter, r *http.Request) bool {
	if !certmagic.LooksLikeHTTPChallenge(r) {
		return false
	}
	_, managed := c.State((&url.URL{Host: r.Host}).Hostname())
	return managed && c.issuer.HandleHTTPChallenge(w, r)
}

// ChallengeConfig answers TLS-ALPN-01 challenges when used as [tls.Config.GetConfigForClient]. It
// returns nil for other handshakes.
func (c *ACMEClient) ChallengeConfig(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	_, managed := c.State(hello.ServerName)
	if managed && slices.Equal(hello.SupportedProtos, []string{acmez.ACMETLS1Protocol}) {
		return c.magic.TLSConfig(), nil
	}
	return nil, nil
}

// slogCore writes certmagic's zap logs to slog at debug level. The failures that matter are also
// returned as errors, and anonymous clients can provoke the others.
type slogCore struct{ log *slog.Logger }

func (c slogCore) Enabled(zapcore.Level) bool {
	return c.log.Enabled(context.Background(), slog.LevelDebug)
}

func (c slogCore) With(fields []zapcore.Field) zapcore.Core {
	return slogCore{c.log.With(slogArgs(fields)...)}
}

func (c slogCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, c)
}

func (c slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	c.log.Debug(e.Message, slogArgs(fields)...)
	return nil
}

func (slogCore) Sync() error { return nil }

func slogArgs(fields []zapcore.Field) (args []any) {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	for _, key := range slices.Sorted(maps.Keys(enc.Fields)) {
		args = append(args, key, enc.Fields[key])
	}
	return args
}
