package https

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/caddyserver/certmagic"
	rfc8555 "github.com/mholt/acmez/v3/acme"
	"go.uber.org/zap"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// This file hands one host name to certmagic, which decides when to order, retry and renew.

// siteEnv is what the sites of one client share.
type siteEnv struct {
	storage   certmagic.Storage
	keyPrefix string
	disk      diskCache
	starts    pacer
	log       *slog.Logger
	failures  atomic.Uint64
}

// site is one host name. It is also the [certmagic.Storage] of that name's certificate: it joins the three
// files that certmagic writes into one bundle, which no crash or outage can tear or lose.
type site struct {
	certmagic.Storage // the shared one
	turn              *turn
	copies            *copies
	issuer            certmagic.Issuer
	cancel            context.CancelFunc

	mu    sync.Mutex
	parts map[string][]byte // the key and chain of a new certificate, by extension, until its metadata follows
}

// The extensions of a certificate's files, in the order in which certmagic writes them.
const (
	extKey      = ".key"
	extChain    = ".crt"
	extMetadata = ".json"
)

func newSite(env *siteEnv, host string, issuer certmagic.Issuer) *site {
	c := loadCopies(env, host)
	return &site{Storage: env.storage, turn: newTurn(env, c), copies: c, issuer: issuer, parts: map[string][]byte{}}
}

// run manages the name until ctx is done. certmagic starts afresh with each certificate, because one from
// another gateway or a repaired store also ends the need for the order that it is retrying.
func (s *site) run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { s.copies.follow(ctx) })
	for starting := true; ctx.Err() == nil; starting = false {
		b, current, cancel := s.copies.untilReplaced(ctx)
		if b == nil {
			s.obtain(current)
		} else {
			s.renew(current, b, starting)
		}
		cancel()
		s.turn.yield()
	}
}

// obtain orders the first certificate, until ctx is done.
func (s *site) obtain(ctx context.Context) {
	cache, magic := s.newConfig(certmagic.DefaultRenewCheckInterval)
	defer cache.Stop()
	// certmagic gives up after 30 days, or when the CA refuses what its staging environment has accepted.
	pause := retry.Backoff{Initial: time.Hour, Max: 24 * time.Hour}
	for ctx.Err() == nil {
		_ = magic.ObtainCertAsync(ctx, s.copies.host) // its events have reported the cause
		pause.Sleep(ctx)
	}
}

// renew lets certmagic maintain b until ctx is done. If checkNow is set, a renewal that is overdue begins at once.
func (s *site) renew(ctx context.Context, b *bundle, checkNow bool) {
	// certmagic renews during the last five intervals whatever the lifetime, so short ones need short intervals.
	lifetime := b.Leaf.NotAfter.Sub(b.Leaf.NotBefore)
	cache, magic := s.newConfig(min(max(lifetime/50, time.Second), certmagic.DefaultRenewCheckInterval))
	defer cache.Stop()
	_, err := magic.CacheManagedCertificate(ctx, s.copies.host)
	if err == nil && checkNow {
		err = cache.RenewManagedCertificates(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.copies.setOrderError(fmt.Errorf("cannot schedule the renewal: %w", err))
	}
	<-ctx.Done()
}

// newConfig returns certmagic's configuration for the site. The caller must stop the cache.
func (s *site) newConfig(checkInterval time.Duration) (*certmagic.Cache, *certmagic.Config) {
	log := zap.New(slogCore{s.copies.env.log})
	var magic atomic.Pointer[certmagic.Config]
	cache := certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert:   func(certmagic.Certificate) (*certmagic.Config, error) { return magic.Load(), nil },
		RenewCheckInterval: checkInterval,
		Logger:             log,
	})
	magic.Store(certmagic.New(cache, certmagic.Config{
		Issuers: []certmagic.Issuer{s.issuer}, Storage: s, OnEvent: s.onEvent, Logger: log,
		OCSP: certmagic.OCSPConfig{DisableStapling: true}, DisableStorageCheck: true,
	}))
	return cache, magic.Load()
}

// Exists reports whether the gateway has a certificate.
func (s *site) Exists(context.Context, string) bool { return s.copies.current.Load() != nil }

// Load returns a part of the gateway's certificate.
func (s *site) Load(_ context.Context, key string) ([]byte, error) {
	b := s.copies.current.Load()
	if b == nil {
		return nil, fs.ErrNotExist
	}
	switch path.Ext(key) {
	case extKey:
		return b.key, nil
	case extChain:
		return b.chain, nil
	case extMetadata:
		return b.metadata, nil
	}
	return nil, fs.ErrNotExist
}

// Store receives a certificate in three calls: its key, its chain and then its metadata, which completes it. Metadata that
// follows no key updates the current certificate, when the CA has advised a new time to renew it.
func (s *site) Store(ctx context.Context, key string, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ext := path.Ext(key); ext != extMetadata {
		s.parts[ext] = value
		return nil
	}
	defer clear(s.parts)
	keyPEM, chainPEM := s.parts[extKey], s.parts[extChain]
	if current := s.copies.current.Load(); keyPEM == nil && current != nil {
		keyPEM, chainPEM = current.key, current.chain
	}
	b, err := newBundle(s.copies.host, keyPEM, chainPEM, value)
	if err != nil {
		s.copies.setOrderError(err)
		return err
	}
	s.copies.put(ctx, b)
	return nil
}

// Lock takes the site's turn.
func (s *site) Lock(ctx context.Context, name string) error {
	if !isOrderLock(name) {
		return nil
	}
	return s.turn.take(ctx)
}

// RenewLockLease precedes each retry, which needs the turn again if the gateway has yielded it.
func (s *site) RenewLockLease(ctx context.Context, name string, _ time.Duration) error {
	return s.Lock(ctx, name)
}

// Unlock yields the turn, unless the gateway keeps it for its retries.
func (s *site) Unlock(_ context.Context, name string) error {
	if isOrderLock(name) {
		s.turn.finish()
	}
	return nil
}

// isOrderLock is false for the lock around a request for renewal advice, which every gateway may make.
func isOrderLock(name string) bool { return !strings.HasPrefix(name, "ari_") }

// onEvent follows certmagic's attempts. An error cancels the one that is beginning.
func (s *site) onEvent(ctx context.Context, event string, data map[string]any) error {
	switch event {
	case "cert_obtaining":
		return s.turn.checkRateLimit()
	case "cert_failed":
		if ctx.Err() != nil {
			return nil
		}
		err, _ := data["error"].(error)
		if problem, ok := errors.AsType[rfc8555.Problem](err); ok {
			s.turn.refused(problem)
			err = fmt.Errorf("the CA reported %s: %s", problem.Type, problem.Detail)
		} else {
			s.turn.yield() // the cause may be this gateway's network or files
		}
		s.copies.setOrderError(err)
	}
	return nil
}
