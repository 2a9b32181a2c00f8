// Package https selects a gateway's TLS certificates, from files or from ACME, and reports their
// state. Clients' handshakes are served from memory.
package https

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const refreshInterval = time.Second

// Config configures a [Manager].
type Config struct {
	// Port, if set, is reported instead of the listener's.
	Port uint16
	// Files take precedence over ACME. The first is also used for names that have no certificate.
	Files []KeyPair
	// ACME, if set, obtains certificates for the host names that Files do not cover.
	ACME *ACMEClient
	// Hosts maps each publicly routed host name to its service. It is first called by Start.
	Hosts func() map[string]string
	Log   *slog.Logger
}

// Manager holds the certificates of an HTTPS listener. It is safe for concurrent use, and is a
// Prometheus collector.
type Manager struct {
	telemetry.Collector
	cfg            Config
	files          fileCertificates
	reloadFailures atomic.Uint64

	mu     sync.Mutex
	port   uint16 // zero unless started
	report *routing.HTTPSReport
}

// New loads the certificate files. It returns an error if one is unreadable, is not currently valid or
// does not match its key.
func New(cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg}
	m.declareMetrics()
	for _, pair := range cfg.Files {
		f := &fileCertificate{KeyPair: pair}
		if err := f.load(); err != nil {
			return nil, err
		}
		m.files = append(m.files, f)
	}
	return m, nil
}

// Start loads cached certificates for the listener at addr, then follows changes to the files and host
// names until stop is called.
func (m *Manager) Start(addr *net.TCPAddr) (stop func()) {
	if m.cfg.ACME != nil {
		m.cfg.ACME.Start(addr)
	}
	m.setPort(cmp.Or(m.cfg.Port, uint16(addr.Port)))
	m.Refresh()
	ctx, cancel := context.WithCancel(context.Background())
	var polling sync.WaitGroup
	polling.Go(func() {
		for retry.Sleep(ctx, refreshInterval) {
			m.reloadFiles()
			m.Refresh()
		}
	})
	return func() {
		cancel()
		polling.Wait()
		m.setPort(0)
		if m.cfg.ACME != nil {
			m.cfg.ACME.Stop()
		}
	}
}

func (m *Manager) setPort(port uint16) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.port = port
}

// reloadFiles loads the files again, and logs each new certificate and each change in a lasting problem.
func (m *Manager) reloadFiles() {
	for _, f := range m.files {
		before := f.cert.Load()
		if err := f.load(); err == nil {
			f.failures = 0
			if f.problem.Swap(nil) != nil || f.cert.Load() != before {
				m.cfg.Log.Info("loaded a TLS certificate", "file", f.CertFile, "expires", f.cert.Load().Leaf.NotAfter)
			}
		} else if f.failures++; f.failures > toleratedFailures {
			if old := f.problem.Swap(&err); old == nil || (*old).Error() != err.Error() {
				m.reloadFailures.Add(1)
				m.cfg.Log.Error("keeping the previous TLS certificate", "error", err)
			}
		}
	}
}

// Refresh applies the current host names and returns the state of their certificates, or nil before
// Start. It returns the same pointer until the state changes.
func (m *Manager) Refresh() *routing.HTTPSReport {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.port == 0 {
		return m.report
	}
	services := m.cfg.Hosts()
	hosts := slices.Sorted(maps.Keys(services))
	if m.cfg.ACME != nil {
		inFile := func(host string) bool { return m.files.find(host, nil) != nil }
		m.cfg.ACME.SetNames(slices.DeleteFunc(slices.Clone(hosts), inFile))
	}
	report := &routing.HTTPSReport{Port: m.port, ReloadError: errorText(m.files.problem())}
	for _, host := range hosts {
		c := m.describe(services[host], host)
		if !c.NotAfter.IsZero() || !naming.IsLocalHost(host) && !naming.IsInternalHost(host) {
			report.Certificates = append(report.Certificates, c)
		}
	}
	if !report.Equal(m.report) {
		m.report = report
	}
	return m.report
}

func (m *Manager) describe(service, host string) routing.HostCertificate {
	c := routing.HostCertificate{Service: service, Host: host}
	if cert := m.find(host, nil); cert != nil {
		c.NotAfter = cert.Leaf.NotAfter
	}
	if m.cfg.ACME != nil {
		state, managed := m.cfg.ACME.State(host)
		c.ACME, c.Error = managed, errorText(state.Err)
	}
	return c
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// find returns the certificate for host, or nil. hello may be nil.
func (m *Manager) find(host string, hello *tls.ClientHelloInfo) *tls.Certificate {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if cert := m.files.find(host, hello); cert != nil || m.cfg.ACME == nil {
		return cert
	}
	own, _ := m.cfg.ACME.State(host)
	if _, parent, _ := strings.Cut(host, "."); !unexpired(own.Certificate) {
		if wildcard, _ := m.cfg.ACME.State(naming.WildcardPrefix + parent); unexpired(wildcard.Certificate) {
			return wildcard.Certificate
		}
	}
	return own.Certificate
}

// Covers reports whether there is an unexpired certificate for host.
func (m *Manager) Covers(host string) bool { return unexpired(m.find(host, nil)) }

// ServeChallenge responds to r and returns true if r is a pending HTTP-01 challenge.
func (m *Manager) ServeChallenge(w http.ResponseWriter, r *http.Request) bool {
	return m.cfg.ACME != nil && m.cfg.ACME.ServeChallenge(w, r)
}

// TLSConfig returns the listener's configuration, which offers HTTP/2 and HTTP/1.1.
func (m *Manager) TLSConfig() *tls.Config {
	cfg := &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"h2", "http/1.1"},
		GetCertificate: m.certificate,
	}
	if m.cfg.ACME != nil {
		cfg.GetConfigForClient = m.cfg.ACME.ChallengeConfig
	}
	return cfg
}

// certificate returns nil if there is none, for which crypto/tls sends an "unrecognized name" alert.
func (m *Manager) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	cert := m.find(hello.ServerName, hello)
	if cert == nil && len(m.files) > 0 {
		cert = m.files[0].cert.Load()
	}
	return cert, nil
}

// declareMetrics prepares the embedded collector.
func (m *Manager) declareMetrics() {
	expiry := m.Desc("fairlead_gateway_certificate_expiry_timestamp_seconds",
		"Unix time at which a certificate expires, by file or ACME host name. 0 if not yet obtained.", "source", "name")
	failures := m.Desc("fairlead_gateway_certificate_failures_total",
		"Failures to reload a certificate file, or to obtain or save an ACME certificate.", "source")
	m.Scrape = func(out telemetry.Samples) {
		files := map[string]time.Time{} // a file can be listed twice
		for _, f := range m.files {
			files[strings.ToValidUTF8(f.CertFile, "?")] = f.cert.Load().Leaf.NotAfter
		}
		for name, notAfter := range files {
			out.Gauge(expiry, float64(notAfter.Unix()), "file", name)
		}
		out.Counter(failures, m.reloadFailures.Load(), "file")
		if report := m.Refresh(); report != nil && m.cfg.ACME != nil {
			for _, c := range report.Certificates {
				if c.ACME {
					out.Gauge(expiry, float64(max(c.NotAfter.Unix(), 0)), "acme", c.Host)
				}
			}
			out.Counter(failures, m.cfg.ACME.Failures(), "acme")
		}
	}
}
