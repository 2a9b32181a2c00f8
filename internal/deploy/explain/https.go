package explain

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// expiryWarning is how long before a certificate file expires that an alert is raised.
const expiryWarning = 7 * 24 * time.Hour

// HTTPS is the state of a service's certificates on the connected gateways.
type HTTPS struct {
	// URL uses a host name that has a valid certificate on every gateway that reports the name. It is
	// empty if there is no such name.
	URL    string
	States alert.List // host names that need no action; one that awaits its certificate has its future "url" as a detail
	Alerts condition.Alerts

	host string // of URL
}

// DescribeHTTPS combines the gateways' reports about a service, which has the given host names. Without any, it
// takes those that the gateways report for the service.
func DescribeHTTPS(service string, hostNames []string, gateways []routing.GatewayState, now time.Time) HTTPS {
	paths := map[string]string{} // by host; empty if the service has all of it
	for _, name := range hostNames {
		if host, path := naming.CutPath(name); path == "" || !slices.Contains(hostNames, host) {
			paths[host] = cmp.Or(paths[host], path)
		}
	}
	// Gateways report a name that several share for one of them, and that of a route for one of its back ends.
	out := DescribeCertificates(func(c routing.HostCertificate) bool {
		_, own := paths[c.Host]
		return own || c.Service == service && len(hostNames) == 0
	}, gateways, now)
	out.URL += strings.TrimPrefix(paths[out.host], "/")
	for _, a := range out.States {
		if a.Details["url"] != "" {
			a.Details["url"] += strings.TrimPrefix(paths[a.Details["host"]], "/")
		}
	}
	return out
}

// DescribeCertificates combines the gateways' reports about some certificates. Gateways that agree share one line.
func DescribeCertificates(selected func(routing.HostCertificate) bool, gateways []routing.GatewayState, now time.Time) (out HTTPS) {
	var certs []routing.HostCertificate
	reporters := map[routing.HostCertificate][]string{}
	ports, unusable := map[string]uint16{}, map[string]bool{}
	for _, g := range gateways {
		if !g.Connected || g.HTTPS == nil {
			continue
		}
		for _, c := range g.HTTPS.Certificates {
			if !selected(c) {
				continue
			}
			if reporters[c] == nil {
				certs = append(certs, c)
			}
			reporters[c] = append(reporters[c], g.Name)
			ports[c.Host] = cmp.Or(ports[c.Host], g.HTTPS.Port)
			unusable[c.Host] = unusable[c.Host] || !now.Before(c.NotAfter) || strings.HasPrefix(c.Host, "*")
		}
	}
	for _, c := range certs {
		out.add(c, reporters[c], now)
		if c.ACME && c.NotAfter.IsZero() && c.Error == "" && !strings.HasPrefix(c.Host, "*") {
			out.States[len(out.States)-1].Details["url"] = naming.HTTPSURL(c.Host, ports[c.Host])
		}
		if !unusable[c.Host] && (out.host == "" || naming.IsLocalHost(out.host)) {
			out.host, out.URL = c.Host, naming.HTTPSURL(c.Host, ports[c.Host])
		}
	}
	return out
}

func (h *HTTPS) add(c routing.HostCertificate, gateways []string, now time.Time) {
	describe := func(reason alert.Reason, template string, values ...any) alert.Alert {
		a := alert.New(reason, "{host} on {gateways}: ", c.Host, gateways).Append(template, values...)
		return a.AppendIf(c.Error != "", " Last error: {error}", c.Error)
	}
	state := func(reason alert.Reason, template string, values ...any) {
		h.States = append(h.States, describe(reason, template, values...))
	}
	raise := func(problem condition.Condition, template string, values ...any) {
		h.Alerts = append(h.Alerts, problem.RaiseWith(describe(problem.Reason, template, values...)))
	}
	switch missing, wildcard := c.NotAfter.IsZero(), strings.HasPrefix(c.Host, naming.WildcardPrefix); {
	case missing && wildcard && c.Error != "":
		raise(condition.CertificateIssuanceFailed,
			"cannot obtain a certificate. Check that --acme-dns-key may update the _acme-challenge record at --acme-dns-server.")
	case missing && c.Error != "":
		raise(condition.CertificateIssuanceFailed,
			"cannot obtain a certificate. Check that the name leads to a gateway on port 80 or 443.")
	case missing && c.ACME:
		state("CertificatePending", "obtaining a certificate.")
	case missing && wildcard:
		state("CertificateMissing", "no certificate. A wildcard needs --acme-dns-server and its --acme-dns-domain, or --tls-cert.")
	case missing:
		state("CertificateMissing", "no certificate. To serve HTTPS, add one with --tls-cert.")
	case !now.Before(c.NotAfter):
		raise(condition.CertificateExpired, "the certificate expired at {expires}.", c.NotAfter)
	case c.Error != "":
		raise(condition.CertificateRenewalFailed,
			"cannot update the certificate, which expires at {expires}.", c.NotAfter)
	case !c.ACME && c.NotAfter.Sub(now) < expiryWarning:
		raise(condition.CertificateExpiring,
			"the certificate expires at {expires}. Replace its files.", c.NotAfter)
	default:
		state("CertificateReady", "valid until {expires}.", c.NotAfter)
	}
}

// CertificateFileAlerts returns an alert for each gateway that cannot reload its certificate files.
func CertificateFileAlerts(gateways []routing.GatewayState) (out condition.Alerts) {
	for _, g := range gateways {
		if g.Connected && g.HTTPS != nil && g.HTTPS.ReloadError != "" {
			out.Raise(condition.CertificateReloadFailed, "Gateway {gateway} keeps its previous certificate "+
				"until the files are corrected: {error}", g.Name, g.HTTPS.ReloadError)
		}
	}
	return out
}

// handshakeAdvice has the next step for each reason of a routing.HandshakeFailure.
var handshakeAdvice = map[string]string{
	"wrong-identity": "Check which process listens at the instance's address.",
	"untrusted":      "Check that the instance or its host has a certificate of this region, with `fairlead cluster ca status`.",
	"expired":        "Check the clocks, and that its host or identity sidecar can reach the control plane to renew the certificate.",
	"revoked":        "Run `fairlead get identities`.",
	"rejected":       "If Fairlead deploys it, its program refused the connection; otherwise check that it trusts the current bundle.pem.",
}

// HandshakeAlerts reports the reachable gateways that recently failed to establish mutual TLS with an
// instance of the service.
func HandshakeAlerts(name string, gateways []service.KnownGateway) (out condition.Alerts) {
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		if f, failed := g.State.HandshakeFailures[name]; failed {
			out.Raise(condition.MTLSHandshakeFailed, "Gateway {gateway} could not establish mTLS with instance {instance} in the last minute ({cause}): {error}. "+
				cmp.Or(handshakeAdvice[f.Reason], "If Fairlead deploys it, check its program and its host's agent; otherwise, that it serves TLS 1.3."),
				g.Name, f.Instance, f.Reason, f.Error)
		}
	}
	return out
}

// TCPPortAlerts reports a connected gateway that cannot listen on the service's TCP port.
func TCPPortAlerts(name string, g routing.GatewayState) (out condition.Alerts) {
	if p := g.TCPPorts[name]; g.Connected && p.Error != "" {
		out.Raise(condition.TCPPortUnavailable, "Gateway {gateway} cannot listen on port {port}: {error}. It retries every second. "+
			"To choose another port, run `fairlead expose {service} --tcp-port PORT`.", g.Name, p.Number, p.Error, name)
	}
	return out
}
