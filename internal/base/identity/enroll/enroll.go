// Package enroll maintains the identity of a gateway, host, relay, prober or agent. It joins the
// control plane with a token or by attestation, renews the certificate, and joins again if the CA is replaced.
package enroll

import (
	"bytes"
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

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

const (
	retryInterval = time.Second
	dialTimeout   = 5 * time.Second
	// maxAttestInterval is the longest delay between attempts to attest.
	maxAttestInterval = 10 * time.Second
)

// Config describes how a process, such as a gateway or host, obtains its certificate.
type Config struct {
	Role    identity.Role
	Name    string
	Servers []string // control-plane addresses
	// HostName, if set, is a DNS name or IP address that the certificate should include. Only relays
	// may have one.
	HostName string

	// Attest, if set, replaces both the join token and ordinary renewal. hostName may be empty.
	Attest func(hostName string) credential.SignFunc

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
		return "", errcode.New(errcode.Invalid, c.joinTokenHint(), "%s %s has not joined the cluster and has no join token", c.Role, c.Name)
	}
	return c.Token, nil
}

// joinTokenHint returns advice for the operator on how to supply a join token.
func (c Config) joinTokenHint() string {
	// Rejoining needs a token that was created for this name.
	create := fmt.Sprintf("run `fairlead token create --role %s --name %s`", c.Role, c.Name)
	switch {
	case c.Attest != nil:
		return "put the control plane's current CA certificate in the --ca-bundle file"
	case c.CreateToken != nil:
		return "no action is needed: this process rejoins the cluster automatically"
	case c.TokenFile != "":
		return create + " and write the token to " + c.TokenFile
	}
	return create + " and pass the token with --token or --token-file"
}

// Enroller obtains and renews the certificate of one component, such as a gateway or host.
type Enroller struct {
	Keys *identity.Keystore

	cfg           Config
	connected     func() bool // reports whether there is a connection to the control plane
	log           *slog.Logger
	mismatchGauge prometheus.Gauge

	mu         sync.Mutex
	caMismatch error // set while the control plane uses a different CA
}

// New returns an Enroller and registers its metrics and readiness check. Whenever connected reports no
// connection to the control plane, the Enroller checks whether the cluster's CA was replaced.
func New(cfg Config, keys *identity.Keystore, connected func() bool, log *slog.Logger, ops *telemetry.Ops) *Enroller {
	role := string(cfg.Role)
	e := &Enroller{Keys: keys, cfg: cfg, connected: connected, log: log.With("component", "identity", role, cfg.Name)}
	e.mismatchGauge = prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: "fairlead", Subsystem: "identity", Name: "ca_mismatch",
		Help:        "1 while the control plane uses a different certificate authority than this role.",
		ConstLabels: prometheus.Labels{"role": role, "name": cfg.Name},
	})
	ops.Registry().MustRegister(e.mismatchGauge, ExpiryCollector(role, cfg.Name, keys))
	ops.AddCheck("identity of "+role+" "+cfg.Name, e.checkReady)
	return e
}

// checkReady returns an error if there is no usable certificate or a CA mismatch was detected.
func (e *Enroller) checkReady() error {
	_, err := e.Keys.Current()
	e.mu.Lock()
	defer e.mu.Unlock()
	return cmp.Or(err, e.caMismatch)
}

func (e *Enroller) setCAMismatch(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case err == nil && e.caMismatch != nil:
		e.log.Info("CA mismatch resolved")
		e.mismatchGauge.Set(0)
	case err != nil && (e.caMismatch == nil || e.caMismatch.Error() != err.Error()):
		e.log.Error("the control plane uses a different CA; serving from cached state until this process rejoins",
			"error", err, "hint", e.cfg.joinTokenHint())
		e.mismatchGauge.Set(1)
	}
	e.caMismatch = err
}

// Join exchanges a join token for a certificate, retrying while the control plane is unreachable. It
// gives up if the token is rejected, unless it came from a file that the operator can update. Attestation
// is always retried, because the binding may be created later.
func (e *Enroller) Join(ctx context.Context) error {
	backoff := retry.Backoff{Initial: retryInterval, Max: retryInterval}
	if e.cfg.Attest != nil {
		backoff.Max, backoff.Jitter = maxAttestInterval, retry.EqualJitter
	}
	for logged := ""; ; {
		err := e.joinOnce(ctx)
		rejected := errors.Is(err, errcode.Unauthenticated) || errors.Is(err, errcode.Invalid) ||
			errors.Is(err, errcode.Forbidden) || errors.Is(err, errcode.Exists)
		if err == nil || rejected && e.cfg.TokenFile == "" && e.cfg.Attest == nil {
			return err
		}
		if err.Error() != logged {
			logged = err.Error()
			const hint = "check --control, and that the control plane's --api is not a loopback address, as it is by default"
			e.log.Warn("cannot join the cluster; retrying", "error", err, "hint", cmp.Or(errcode.HintOf(err), hint))
		}
		if !backoff.Sleep(ctx) {
			return ctx.Err()
		}
	}
}

func (e *Enroller) joinOnce(ctx context.Context) error {
	if e.cfg.Attest != nil {
		return e.attest(ctx)
	}
	token, err := e.cfg.joinToken(ctx)
	if err != nil {
		return err
	}
	for _, address := range e.cfg.Servers {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		err = identity.Join(ctx, e.Keys, identity.JoinConfig{Address: address, Token: token, Name: e.cfg.Name})
		cancel()
		if err == nil {
			e.log.Info("joined the cluster", "server", address)
			return nil
		}
	}
	return err
}

func (e *Enroller) attest(ctx context.Context) error {
	csr, err := e.Keys.NewCSR()
	if err != nil {
		return err
	}
	cert, bundle, err := e.cfg.Attest("")(ctx, csr)
	if err == nil {
		err = e.Keys.Install(cert, bundle)
	}
	if err == nil {
		e.log.Info("joined the cluster by attestation")
	}
	return err
}

// signer returns the function that renews the certificate. hostName may be empty.
func (e *Enroller) signer(hostName string) credential.SignFunc {
	if e.cfg.Attest != nil {
		return e.cfg.Attest(hostName)
	}
	dial := grpc.WithTransportCredentials(identity.ClientCredentials(e.Keys, identity.Control))
	return credential.RenewForHostVia(hostName, e.cfg.Servers, dial)
}

// attestWhileDisconnected replaces a certificate that has expired, or whose binding was replaced. The
// control plane refuses connections in both cases.
func (e *Enroller) attestWhileDisconnected(ctx context.Context) {
	for wasDisconnected := false; retry.Sleep(ctx, retry.EqualJitter(maxAttestInterval)); {
		disconnected := e.Keys.Joined() && !e.connected()
		if disconnected && wasDisconnected { // not during a brief change of leader
			if err := e.attest(ctx); err == nil {
				retry.Sleep(ctx, time.Minute) // if it is still disconnected, the certificate is not the cause
			} else if errors.Is(err, errcode.Forbidden) {
				e.log.Warn("cannot rejoin the cluster; retrying", "error", err, "hint", errcode.HintOf(err))
			}
		}
		wasDisconnected = disconnected
	}
}

// Run keeps the certificate renewed, and rejoins if the cluster's CA changes, until ctx is done.
func (e *Enroller) Run(ctx context.Context) error {
	renewer := credential.Renewer{
		OnRenew: func(c *credential.Credential) { e.log.Info("identity renewed", "until", c.Leaf.NotAfter) },
		OnError: func(err error) { e.log.Warn("cannot renew identity; retrying", "error", err) },
	}
	var renewing sync.WaitGroup
	defer renewing.Wait()
	sign := e.signer("")
	if host := e.cfg.HostName; host != "" {
		signForHost := e.signer(host)
		renewing.Go(func() { ensureHostName(ctx, e.Keys, host, e.connected, signForHost, e.log) })
		sign = withFallback(signForHost, sign) // a refused name must not let the certificate expire
	}
	renewing.Go(func() { renewer.RunWhenIssued(ctx, e.Keys, sign) })
	if e.cfg.Attest != nil {
		renewing.Go(func() { e.attestWhileDisconnected(ctx) })
	}
	for retry.Sleep(ctx, retryInterval) {
		if !e.connected() {
			mismatch := e.detectCAMismatch(ctx)
			if mismatch == nil {
				continue
			}
			if err := e.joinOnce(ctx); err != nil {
				e.setCAMismatch(mismatch) // only now, because it asks the operator for a token
				e.log.Debug("cannot rejoin the cluster; retrying", "error", err)
				continue
			}
			e.log.Info("replaced the certificate by joining again", "cause", mismatch)
		}
		e.setCAMismatch(nil)
	}
	return nil
}

// detectCAMismatch returns an error if the control plane presents a certificate from an untrusted CA,
// or has retired the root of this process's certificate. It returns nil if no server is reachable.
func (e *Enroller) detectCAMismatch(ctx context.Context) error {
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: e.Keys.ClientTLS(identity.Control)}
	for _, address := range e.cfg.Servers {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			defer conn.Close()
			return e.checkRootAccepted(conn.(*tls.Conn))
		}
		if errors.Is(err, credential.ErrUntrusted) {
			return fmt.Errorf("control plane at %s: %w", address, err)
		}
	}
	return nil
}

// checkRootAccepted returns an error if the server has another root and rejects this process's
// certificate. TLS 1.3 reports that at the first read.
func (e *Enroller) checkRootAccepted(conn *tls.Conn) error {
	own, err := e.Keys.Current()
	if err != nil || bytes.Equal(own.Leaf.RawIssuer, conn.ConnectionState().PeerCertificates[0].RawIssuer) {
		return nil
	}
	_ = conn.SetReadDeadline(time.Now().Add(retryInterval)) // fails only if the read does too
	_, err = conn.Read(make([]byte, 1))
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		return fmt.Errorf("control plane at %s: the root that signed this process's certificate was retired: %w", conn.RemoteAddr(), err)
	}
	return nil
}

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
			log.Warn("cannot add the advertised host to the certificate, so clients that verify host names cannot connect; retrying",
				"host", host, "error", err)
			backoff.Sleep(ctx)
		}
	}
}
