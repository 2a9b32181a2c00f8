package daemon

import (
	"cmp"
	"path/filepath"
	"slices"

	"github.com/caddyserver/certmagic"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/gateway"
	"github.com/fairlead-platform/fairlead/internal/gateway/https"
)

// checkListeners validates the options, files and addresses of a gateway's optional listeners.
func checkListeners(o options.Listeners, proxy options.Proxy) error {
	if err := o.Check(proxy); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	if _, err := newCertificateManager(o, https.Config{}, https.ACMEConfig{}); err != nil {
		return err
	}
	if o.PeerAdvertise != "" {
		if err := validate.Address(o.PeerAdvertise); err != nil {
			return errcode.Wrap(errcode.Invalid, "set --peer-advertise to an address such as gateway.eu.example.com:7443", err)
		}
	}
	flags := []listenFlag{{"--peer-listen", o.PeerListen}, {"--https", o.HTTPS}, {"--internal-listen", o.InternalListen}}
	return checkListenable(slices.DeleteFunc(flags, func(f listenFlag) bool { return f.address == "" })...)
}

// newCertificateManager completes the two configurations from o. It only reads files.
func newCertificateManager(o options.Listeners, cfg https.Config, acmeCfg https.ACMEConfig) (_ *https.Manager, err error) {
	if o.ACMEEmail != "" {
		acmeCfg.Email, acmeCfg.RootsFile = o.ACMEEmail, o.ACMECARoot
		acmeCfg.CA = cmp.Or(o.ACMECA, certmagic.LetsEncryptProductionCA)
		if o.ACMEDNSServer != "" {
			acmeCfg.DNS = &https.DNSConfig{Server: o.ACMEDNSServer, KeyFile: o.ACMEDNSKey, Domains: o.ACMEDNSDomains, Delay: o.ACMEDNSDelay}
		}
		if cfg.ACME, err = https.NewACMEClient(acmeCfg); err != nil {
			return nil, errcode.Wrap(errcode.Invalid, "check --acme-email and the other --acme flags", err)
		}
	}
	for i, cert := range o.TLSCerts {
		cfg.Files = append(cfg.Files, https.KeyPair{CertFile: cert, KeyFile: o.TLSKeys[i]})
	}
	m, err := https.New(cfg)
	const hint = "--tls-cert needs a current PEM certificate chain, and --tls-key its unencrypted private key"
	return m, errcode.Wrap(errcode.Invalid, hint, err)
}

// configureListeners returns the configuration of the optional listeners. For HTTPS it also sets
// g.httpsReport.
func (g *gatewayRole) configureListeners(cfg enroll.Config, o options.Listeners, dir string) (gateway.ListenerConfig, error) {
	out := gateway.ListenerConfig{
		Internal: o.InternalListen, Peer: o.PeerListen, HTTPS: o.HTTPS, Redirect: o.RedirectsToHTTPS(), ProxyProtocol: o.ProxyProtocol,
		HTTPSPort: int(o.HTTPSPort), LocalNetworks: o.LocalNetworks, Listen: keptSockets.listen,
	}
	if o.HTTPS == "" {
		return out, nil
	}
	g.acmeConn.Leader = func() string { return g.routes.Status().Server }
	g.acmeConn.Dial = controlDialOptions(g.keys, cfg.Servers)
	log := g.p.log.With("component", "https")
	certs, err := newCertificateManager(o,
		https.Config{Port: o.HTTPSPort, Hosts: func() map[string]string { return g.gateway.PublicHosts() }, Log: log},
		https.ACMEConfig{Dir: filepath.Join(dir, "certificates"), Storage: https.NewACMEStorage(&g.acmeConn), Log: log})
	if err != nil {
		return out, err
	}
	out.Certificates, g.httpsReport = certs, certs.Refresh
	return out, g.p.ops.Registry().Register(certs)
}

// printListeners prints the addresses of the optional listeners.
func (g *gatewayRole) printListeners() {
	if addr := g.gateway.Addr(gateway.HTTPSListener); addr != nil {
		g.p.printLine("HTTPS requests: listening on %s", addr)
	}
	if addr := g.gateway.Addr(gateway.InternalListener); addr != nil {
		g.p.printLine("internal requests: http://%s/", addr)
	}
	if addr := g.gateway.Addr(gateway.PeerListener); addr != nil {
		g.p.printLine("requests from peer regions: listening on %s", addr)
	}
}
