package options

import "errors"

// Listeners configures a gateway's optional listeners.
type Listeners struct {
	InternalListen    string // listen address that also reaches cluster-local services
	HTTPS             string // listen address for TLS
	HTTPSRedirect     bool
	TLSCerts, TLSKeys []string // PEM files, paired by position
	ACMEEmail         string   // empty disables ACME
	ACMECA            string   // directory URL; empty selects Let's Encrypt
	ACMECARoot        string   // PEM file; empty selects the system's roots
	ProxyProtocol     bool
	PeerListen        string // listen address for the gateways of other regions
	PeerAdvertise     string // the address that those gateways dial, if it differs
}

// Check returns an error if an option lacks another that it depends on.
func (l Listeners) Check(proxy Proxy) error {
	hasCertificates := len(l.TLSCerts) > 0 || l.ACMEEmail != ""
	switch {
	case len(l.TLSCerts) != len(l.TLSKeys):
		return errors.New("each --tls-cert requires one --tls-key")
	case l.ACMEEmail == "" && (l.ACMECA != "" || l.ACMECARoot != ""):
		return errors.New("--acme-ca and --acme-ca-root require --acme-email")
	case l.HTTPS != "" && !hasCertificates:
		return errors.New("--https requires --acme-email, or --tls-cert and --tls-key")
	case l.HTTPS == "" && (hasCertificates || l.HTTPSRedirect):
		return errors.New("--tls-cert, --acme-email and --https-redirect require --https ADDR")
	case l.PeerAdvertise != "" && l.PeerListen == "":
		return errors.New("--peer-advertise requires --peer-listen ADDR")
	case l.ProxyProtocol && len(proxy.TrustedProxies) == 0:
		return errors.New("--proxy-protocol requires --trusted-proxy CIDR")
	}
	return nil
}
