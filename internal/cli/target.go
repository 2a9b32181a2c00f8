package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// target is a control plane that is called with a bearer token, or anonymously while logging in.
type target struct {
	context string // empty if the token is not from a saved context
	savedContext
}

// selectContext returns the name of the context that the flags, the environment and the configuration
// select, and the context unless it is localContext.
func selectContext(inv *invocation) (string, *savedContext, error) {
	name := inv.opts.Context
	if name == localContext || name == "" && (inv.opts.API != "" || inv.explicitData) {
		return localContext, nil, nil
	}
	config, err := readConfig(inv.env)
	if err != nil {
		return "", nil, err
	}
	if name = cmp.Or(name, config.Current); name == "" {
		return localContext, nil, nil
	}
	saved, err := config.find(name)
	return name, saved, err
}

// hasCluster reports whether a cluster is selected or has run on this machine, whether or not it can be reached now.
func (inv *invocation) hasCluster() bool {
	if t, _ := selectTarget(inv); t != nil || inv.opts.API != "" { // dial reports the error
		return true
	}
	for _, name := range []string{options.AddressFile, options.SocketName} {
		if _, err := os.Stat(filepath.Join(inv.opts.Data, name)); !errors.Is(err, fs.ErrNotExist) {
			return true
		}
	}
	return false
}

// selectTarget returns nil if the command is to use the local socket or the operator credential.
func selectTarget(inv *invocation) (*target, error) {
	name, saved, err := selectContext(inv)
	if err != nil {
		return nil, err
	}
	token := strings.TrimSpace(inv.env.Getenv("FAIRLEAD_TOKEN"))
	if token != "" && inv.opts.Context == "" {
		return environmentTarget(inv, token, saved)
	}
	if saved == nil {
		return nil, nil
	}
	if saved.Token == "" && !isSSH(saved.URL) {
		return nil, errcode.New(errcode.Unauthenticated,
			"run `fairlead --context "+name+" auth login`, or `fairlead auth context use local`",
			"you are logged out of context %s", name)
	}
	t := &target{name, *saved}
	if inv.opts.API != "" && !isSSH(saved.URL) { // another replica of the context's cluster
		t.URL, err = apiURL(inv.opts.API)
	}
	return t, err
}

// environmentTarget returns the target for FAIRLEAD_TOKEN. current may be nil. It never selects the
// local socket, on which the command would run with more permissions than the token has.
func environmentTarget(inv *invocation, token string, current *savedContext) (*target, error) {
	t := &target{}
	if isSSH(inv.opts.API) || current != nil && isSSH(current.URL) {
		return nil, errcode.New(errcode.Invalid, "use --api https://HOST:PORT, or unset FAIRLEAD_TOKEN", "FAIRLEAD_TOKEN cannot be used through SSH")
	}
	if current != nil {
		t.URL, t.serverTrust = current.URL, current.serverTrust
	} else if _, isSocket := socketPath(inv.opts.API); isSocket {
		return nil, errcode.New(errcode.Invalid, "use --api https://HOST:PORT, or unset FAIRLEAD_TOKEN", "FAIRLEAD_TOKEN cannot be used with a socket")
	} else {
		address, err := inv.tlsAddress()
		if err != nil {
			return nil, err
		}
		t.URL = "https://" + address
	}
	if err := t.readCAFile(inv.env.Getenv("FAIRLEAD_CA_FILE")); err != nil {
		return nil, err
	}
	if err := t.setToken(token); err != nil {
		return nil, fmt.Errorf("cannot use FAIRLEAD_TOKEN: %w", err)
	}
	return t, nil
}

// setToken sets the token, and trusts the CA that it names unless others are already pinned.
func (t *target) setToken(token string) error {
	parsed, err := identity.ParseUserToken(token)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "copy the whole token that `fairlead auth add-user` printed", err)
	}
	t.Token = parsed.Reveal()
	if len(t.CAFingerprints) == 0 {
		t.CAFingerprints = []string{parsed.CAFingerprint()}
	}
	return nil
}

// apiURL converts HOST:PORT or an https:// URL to the form https://HOST:PORT or https://HOST.
func apiURL(api string) (string, error) {
	text := api
	if !strings.Contains(api, "://") {
		text = "https://" + api
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return "", errcode.New(errcode.Invalid, "use https://HOST[:PORT] or HOST:PORT", "invalid API address %q", api)
	}
	return "https://" + u.Host, nil
}

// apiAddress converts HOST:PORT or an https:// URL to HOST:PORT.
func apiAddress(api string) (string, error) {
	if !strings.Contains(api, "://") {
		return api, nil
	}
	base, err := apiURL(api)
	address := strings.TrimPrefix(base, "https://")
	if _, _, noPort := net.SplitHostPort(address); noPort != nil {
		address += ":443"
	}
	return address, err
}

// dialTarget connects to t. The token is sent only on connections whose server has been verified.
func dialTarget(inv *invocation, t *target) (*client, error) {
	if isSSH(t.URL) {
		return inv.dialSSH(t.URL)
	}
	address, err := apiAddress(t.URL)
	if err != nil {
		return nil, err
	}
	host, _, _ := net.SplitHostPort(address)
	cfg := &tls.Config{
		MinVersion:         tls.VersionTLS12, // for proxies; the control plane requires 1.3
		InsecureSkipVerify: true,             // VerifyConnection replaces the standard verification
		VerifyConnection:   func(cs tls.ConnectionState) error { return t.verify(cs.PeerCertificates, host) },
	}
	probe, err := (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: cfg}).DialContext(inv.ctx, "tcp", address)
	if errors.Is(err, errcode.Unauthenticated) {
		return nil, &unreachableError{fmt.Errorf("cannot verify the server at %s: %w", t.URL, err)}
	} else if err != nil {
		hint := unreachableHint
		if t.context != "" {
			hint = "this is the address of context " + t.context + "; for the cluster on this machine, run `fairlead auth context use local`"
		}
		return nil, &unreachableError{errcode.New(errcode.Unavailable, hint, "cannot reach the API at %s: %w", t.URL, err)}
	}
	leaf := probe.(*tls.Conn).ConnectionState().PeerCertificates[0]
	_ = probe.Close() // only a reachability check
	cl := inv.newClient(bearerTransport{&http.Transport{TLSClientConfig: cfg}, t.Token}, t.URL)
	if t.context != "" && !inv.keepContext && hasSPIFFEID(leaf) && credential.CAVersion(leaf) > t.CAVersion {
		_ = saveCurrentRoots(inv, cl, t) // the saved roots still work, and the next command tries again
	}
	return cl, nil
}

// saveCurrentRoots replaces a context's roots after a CA rotation, so that it stops trusting a retired one.
func saveCurrentRoots(inv *invocation, cl *client, t *target) error {
	ctx, cancel := context.WithTimeout(inv.ctx, dialTimeout)
	defer cancel()
	resp, err := cl.ca.GetTrustBundle(ctx, &pb.GetTrustBundleRequest{})
	if err != nil {
		return err
	}
	roots, err := credential.ParseCerts(resp.GetBundlePem())
	if err != nil {
		return err
	}
	trust := serverTrust{CAVersion: resp.GetVersion(), CAFingerprints: wire.MapSlice(roots, shortFingerprint)}
	return updateConfig(inv.env, func(config *userConfig) error {
		if saved := config.Contexts[t.context]; saved != nil && saved.Token == t.Token && saved.CAVersion < trust.CAVersion {
			saved.serverTrust = trust
		}
		return nil
	})
}

// bearerTransport adds a token, if there is one, to each request.
type bearerTransport struct {
	*http.Transport
	token string
}

func (t bearerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if t.token != "" {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+t.token)
	}
	return t.Transport.RoundTrip(r)
}

// serverTrust lists the CAs by which a client verifies the server, in addition to the system's.
type serverTrust struct {
	CAFingerprints []string `json:"caFingerprints,omitempty"` // of the cluster's CA, in short form
	CAVersion      uint64   `json:"caVersion,omitempty"`      // at which the fingerprints were fetched
	CA             string   `json:"ca,omitempty"`             // PEM; the cluster's CA or a proxy's
}

func (t *serverTrust) readCAFile(path string) error {
	if path == "" {
		return nil
	}
	content, err := os.ReadFile(path)
	if err == nil {
		_, err = credential.ParseCerts(content)
	}
	if err != nil {
		return errcode.New(errcode.Invalid,
			"use a file of PEM certificates, such as ca.crt from the control plane's data directory",
			"cannot use the CA file %s: %w", path, err)
	}
	t.CA = string(content)
	return nil
}

// verify accepts a control-plane certificate from a trusted CA, or a proxy's certificate for host.
func (t serverTrust) verify(chain []*x509.Certificate, host string) error {
	roots, _ := credential.ParseCerts([]byte(t.CA)) // validated by readCAFile
	if !hasSPIFFEID(chain[0]) {
		return verifyProxy(chain, host, roots)
	}
	// The cluster's CA also certifies workloads, so a host name would not prove that this is the
	// control plane.
	pinned := slices.Concat(t.CAFingerprints, wire.MapSlice(roots, shortFingerprint))
	presented := "unknown"
	for _, c := range slices.Backward(chain[1:]) {
		if presented = shortFingerprint(c); c.IsCA && slices.Contains(pinned, presented) {
			roots = append(roots, c)
		}
	}
	err := credential.Verifier{Roots: roots, Now: time.Now()}.VerifyServer(chain, string(identity.Control))
	switch {
	case len(pinned) == 0:
		return errcode.New(errcode.Unauthenticated,
			"ask an admin for the fingerprint (`fairlead get oidc-provider`) and pass it as --ca-fingerprint, or use --ca-file",
			"its CA is not trusted yet; it presented the fingerprint %s", presented)
	case errors.Is(err, credential.ErrUntrusted):
		return errcode.New(errcode.Unauthenticated, "check the address; the token or fingerprint may belong to another cluster; no credential was sent",
			"its CA has the fingerprint %s, not %s", presented, strings.Join(pinned, " or "))
	}
	return errcode.Wrap(errcode.Unauthenticated, "no credential was sent", err)
}

// verifyProxy verifies an ordinary server certificate against roots, or the system's if there are none.
func verifyProxy(chain []*x509.Certificate, host string, roots []*x509.Certificate) error {
	opts := x509.VerifyOptions{DNSName: host, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	for _, root := range roots {
		opts.Roots = cmp.Or(opts.Roots, x509.NewCertPool())
		opts.Roots.AddCert(root)
	}
	_, err := chain[0].Verify(opts)
	return errcode.Wrap(errcode.Unauthenticated, "if a proxy with a private CA is in front, "+
		"use `fairlead auth login --ca-file` or FAIRLEAD_CA_FILE; no credential was sent", err)
}

func hasSPIFFEID(c *x509.Certificate) bool {
	return slices.ContainsFunc(c.URIs, func(u *url.URL) bool { return u.Scheme == "spiffe" })
}

func shortFingerprint(c *x509.Certificate) string {
	return identity.ShortFingerprint(credential.Fingerprint(c))
}
