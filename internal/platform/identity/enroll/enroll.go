// Package enroll maintains the identity of a gateway, host, relay, prober or agent. It joins the
// control plane with a token, renews the certificate, and joins again if the CA is replaced.
package enroll

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
)

const (
	retryInterval = time.Second
	dialTimeout   = 5 * time.Second
)

// Config describes how a process, such as a gateway or host, obtains its certificate.
type Config struct {
	Role    identity.Role
	Name    string
	Servers []string // control-plane addresses

	// The join token comes from the first of these that is set.
	CreateToken func(context.Context, identity.Role, string) (string, error)
	TokenFile   string // read at every attempt
	Token       string
}

func (c Config) joinToken(ctx context.Context) (string, error) {
	if c.CreateToken != nil {
		return c.CreateToken(ctx, c.Role, c.Name)
	}
	if c.TokenFile != "" {
		content, err := os.ReadFile(c.TokenFile)
		if err != nil {
			return "", fmt.Errorf("cannot read the token: %w", err)
		}
		c.Token = strings.TrimSpace(string(content))
	}
	if c.Token == "" {
		return "", errcode.New(errcode.Invalid, c.hint(), "%s %s has not joined the cluster and has no join token", c.Role, c.Name)
	}
	return c.Token, nil
}

// hint returns advice for the operator on how to supply a join token. A member that has joined before
// needs a token that was created for its name.
func (c Config) hint() string {
	create := fmt.Sprintf("run `fairlead token create --role %s --name %s`", c.Role, c.Name)
	switch {
	case c.CreateToken != nil:
		return "no action is needed: the role joins again automatically"
	case c.TokenFile != "":
		return create + " and write the token to " + c.TokenFile
	}
	return create + " and pass the token with --token or --token-file"
}

// Member obtains and renews the certificate of one cluster member, such as a gateway or host.
type Member struct {
	Keys *identity.Keystore

	cfg           Config
	connected     func() bool // reports whether the member is connected to the control plane
	log           *slog.Logger
	mismatchGauge prometheus.Gauge

	mu       sync.Mutex
	mismatch error // set while the control plane uses a different CA
}

// New returns a Member and registers its metric and readiness check. connected reports whether the
// role has a connection to the control plane, which proves that both use the same CA.
func New(cfg Config, keys *identity.Keystore, connected func() bool, log *slog.Logger, ops *telemetry.Ops) *Member {
	role := string(cfg.Role)
	m := &Member{Keys: keys, cfg: cfg, connected: connected, log: log.With("component", "identity", role, cfg.Name)}
	m.mismatchGauge = prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: "fairlead", Subsystem: "identity", Name: "ca_mismatch",
		Help:        "1 while the control plane uses a different certificate authority than this role.",
		ConstLabels: prometheus.Labels{"role": role, "name": cfg.Name},
	})
	ops.Registry().MustRegister(m.mismatchGauge)
	ops.AddCheck("identity of "+role+" "+cfg.Name, m.checkReady)
	return m
}

func (m *Member) checkReady() error {
	_, err := m.Keys.Current()
	m.mu.Lock()
	defer m.mu.Unlock()
	return cmp.Or(err, m.mismatch)
}

func (m *Member) setCAMismatch(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case err == nil && m.mismatch != nil:
		m.log.Info("CA mismatch resolved")
		m.mismatchGauge.Set(0)
	case err != nil && (m.mismatch == nil || m.mismatch.Error() != err.Error()):
		m.log.Error("the control plane uses a different CA; serving from cached state until this role joins again with a new token",
			"error", err, "hint", m.cfg.hint())
		m.mismatchGauge.Set(1)
	}
	m.mismatch = err
}

// Join exchanges a join token for a certificate, retrying while the control plane is unreachable. It
// gives up if the token is rejected, unless it came from a file that the operator can update.
func (m *Member) Join(ctx context.Context) error {
	for logged := ""; ; {
		err := m.joinOnce(ctx)
		rejected := errors.Is(err, errcode.Unauthenticated) || errors.Is(err, errcode.Invalid) ||
			errors.Is(err, errcode.Forbidden) || errors.Is(err, errcode.Exists)
		if err == nil || rejected && m.cfg.TokenFile == "" {
			return err
		}
		if err.Error() != logged {
			logged = err.Error()
			m.log.Warn("cannot join the cluster; retrying", "error", err, "hint", errcode.HintOf(err))
		}
		if !retry.Sleep(ctx, retryInterval) {
			return ctx.Err()
		}
	}
}

func (m *Member) joinOnce(ctx context.Context) error {
	token, err := m.cfg.joinToken(ctx)
	if err != nil {
		return err
	}
	for _, address := range m.cfg.Servers {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		err = identity.Join(ctx, m.Keys, identity.JoinConfig{Address: address, Token: token, Name: m.cfg.Name})
		cancel()
		if err == nil {
			m.log.Info("joined the cluster", "server", address)
			return nil
		}
	}
	return err
}

// Run keeps the certificate renewed, and rejoins if the cluster's CA changes, until ctx is done.
func (m *Member) Run(ctx context.Context) error {
	renewer := credential.Renewer{
		OnRenew: func(c *credential.Credential) { m.log.Info("identity renewed", "until", c.Leaf.NotAfter) },
		OnError: func(err error) { m.log.Warn("cannot renew identity; retrying", "error", err) },
	}
	dial := grpc.WithTransportCredentials(identity.ClientCredentials(m.Keys, identity.Control))
	var renewing sync.WaitGroup
	defer renewing.Wait()
	renewing.Go(func() { renewer.RunWhenIssued(ctx, m.Keys, credential.RenewVia(m.cfg.Servers, dial)) })
	for retry.Sleep(ctx, retryInterval) {
		if !m.connected() {
			mismatch := m.checkCA(ctx)
			if mismatch == nil {
				continue
			}
			m.setCAMismatch(mismatch)
			if err := m.joinOnce(ctx); err != nil {
				m.log.Debug("cannot rejoin the cluster; retrying", "error", err)
				continue
			}
		}
		m.setCAMismatch(nil)
	}
	return nil
}

// checkCA returns an error only if the first reachable control-plane server has an untrusted CA.
func (m *Member) checkCA(ctx context.Context) error {
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: m.Keys.ClientTLS(identity.Control)}
	for _, address := range m.cfg.Servers {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			_ = conn.Close() // only the handshake matters
			return nil
		}
		if errors.Is(err, credential.ErrUntrusted) {
			return fmt.Errorf("control plane at %s: %w", address, err)
		}
	}
	return nil
}
