package options

import (
	"errors"
	"net/netip"
	"slices"
	"time"
)

// Listeners configures a gateway's optional listeners.
type Listeners struct {
	InternalListen string  `placeholder:"ADDR" help:"Listen address that also reaches cluster-local services. It is unauthenticated, so use a private network."`
	TCPPorts       []Range `name:"tcp-ports" placeholder:"FIRST-LAST" help:"Ports or ranges that services may take with 'fairlead expose --tcp-port'. Default: none, but 1024-19999 under 'fairlead up' if the gateway listens only on loopback."`
	HTTPS          string  `placeholder:"ADDR" help:"Listen address for HTTPS, such as :443. Requires --tls-cert or --acme-email."`
	HTTPSRedirect  *bool   `name:"https-redirect" negatable:"" help:"Redirect HTTP requests to HTTPS if their host name has a certificate. Default: on with --https."`
	HTTPSPort      uint16  `name:"https-port" placeholder:"PORT" help:"Port for redirects and URLs, if a load balancer maps it to --https. Default: that of --https."`

	TLSCerts   []string `name:"tls-cert" sep:"none" placeholder:"FILE" help:"PEM certificate chain, reloaded when it changes. May be repeated."`
	TLSKeys    []string `name:"tls-key" sep:"none" placeholder:"FILE" help:"PEM private key for each --tls-cert, in the same order."`
	ACMEEmail  string   `name:"acme-email" placeholder:"EMAIL" help:"Get public certificates by ACME with this contact, accepting the CA's terms of service."`
	ACMECA     string   `name:"acme-ca" placeholder:"URL" help:"Directory URL of the ACME CA. Default: Let's Encrypt."`
	ACMECARoot string   `name:"acme-ca-root" placeholder:"FILE" help:"PEM root certificates with which to verify --acme-ca. Default: the system's."`

	ACMEDNSServer  string   `name:"acme-dns-server" placeholder:"HOST[:PORT]" help:"Primary name server for RFC 2136 updates, to get wildcard certificates."`
	ACMEDNSKey     string   `name:"acme-dns-key" placeholder:"FILE" help:"TSIG key for --acme-dns-server, from tsig-keygen or as ALGORITHM:NAME:SECRET."`
	ACMEDNSDomains []string `name:"acme-dns-domain" placeholder:"DOMAIN" help:"Domain in which wildcard host names get certificates. May be repeated."`

	ACMEDNSDelay time.Duration `name:"acme-dns-delay" default:"30s" help:"Time that secondary name servers need to copy an update."`

	LocalNetworks []netip.Prefix `name:"local-network" placeholder:"CIDR" help:"Clients that may use NAME.localhost, NAME and NAME.fairlead.internal on the public listeners, as those on loopback may. May be repeated."`

	ProxyProtocol bool   `help:"Accept PROXY protocol headers (v1 and v2) from --trusted-proxy networks."`
	PeerListen    string `placeholder:"ADDR" help:"Listen address for requests from the gateways of peer regions, which use mutual TLS."`
	PeerAdvertise string `placeholder:"HOST:PORT" help:"Where peer regions reach --peer-listen. Default: that address, with this machine's IP for a wildcard."`
}

// Check returns an error if an option is out of range, or lacks another that it depends on.
func (l Listeners) Check(proxy Proxy) error {
	hasCertificates := len(l.TLSCerts) > 0 || l.ACMEEmail != ""
	switch {
	case len(l.TLSCerts) != len(l.TLSKeys):
		return errors.New("each --tls-cert requires one --tls-key")
	case l.ACMEEmail == "" && (l.ACMECA != "" || l.ACMECARoot != "" || l.ACMEDNSServer != ""):
		return errors.New("--acme-ca, --acme-ca-root and --acme-dns-server require --acme-email")
	case (l.ACMEDNSServer == "") != (l.ACMEDNSKey == "") || (l.ACMEDNSServer == "") != (len(l.ACMEDNSDomains) == 0):
		return errors.New("--acme-dns-server, --acme-dns-key and --acme-dns-domain require each other")
	case l.ACMEDNSDelay < 0 || l.ACMEDNSDelay > 3*time.Minute:
		return errors.New("--acme-dns-delay must be between 0s and 3m")
	case l.HTTPS != "" && !hasCertificates:
		return errors.New("--https requires --acme-email, or --tls-cert and --tls-key")
	case l.HTTPS == "" && (hasCertificates || l.RedirectsToHTTPS()):
		return errors.New("--tls-cert, --acme-email and --https-redirect require --https ADDR")
	case l.HTTPS == "" && l.HTTPSPort != 0:
		return errors.New("--https-port requires --https ADDR")
	case slices.ContainsFunc(l.TCPPorts, func(r Range) bool { return r.Last > 65535 }):
		return errors.New("--tcp-ports must be between 1 and 65535")
	case l.PeerAdvertise != "" && l.PeerListen == "":
		return errors.New("--peer-advertise requires --peer-listen ADDR")
	case l.ProxyProtocol && len(proxy.TrustedProxies) == 0:
		return errors.New("--proxy-protocol requires --trusted-proxy CIDR")
	}
	return nil
}

// RedirectsToHTTPS reports whether plain HTTP is redirected for the host names that have a certificate.
func (l Listeners) RedirectsToHTTPS() bool {
	if l.HTTPSRedirect == nil {
		return l.HTTPS != ""
	}
	return *l.HTTPSRedirect
}

// AllowTCPPort reports whether a service may take a port.
func (l Listeners) AllowTCPPort(port int) bool {
	return slices.ContainsFunc(l.TCPPorts, func(r Range) bool { return int(r.First) <= port && port <= int(r.Last) })
}
