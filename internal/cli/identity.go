package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

type identityCmd struct {
	Caller identityCallerCmd `cmd:"" help:"Issue an identity for a client that does not run on a Fairlead host."`
	Renew  identityRenewCmd  `cmd:"" help:"Renew an identity's certificate, even if it has expired."`
	Show   identityShowCmd   `cmd:"" help:"Show an identity's name, expiry and revocation status."`
	List   identityListCmd   `cmd:"" help:"List issued and revoked identities."`
	Revoke identityRevokeCmd `cmd:"" help:"Permanently revoke an identity throughout the cluster."`
}

type identityCallerCmd struct {
	Name    string `arg:"" help:"Name of the caller. Must be unique in the cluster."`
	Out     string `name:"out" required:"" placeholder:"DIR" help:"Directory for key.pem, cert.pem and bundle.pem. Created if necessary."`
	Reissue bool   `name:"reissue" help:"Issue another certificate for an existing name. Earlier certificates remain valid."`
	Force   bool   `name:"force" help:"Overwrite an existing identity in the output directory."`
}

// Run obtains a caller certificate and writes it to --out. The private key never leaves this machine.
func (cmd *identityCallerCmd) Run(c *invocation) error {
	dir, err := filepath.Abs(cmd.Out)
	if err != nil {
		return fmt.Errorf("cannot resolve the output directory: %w", err)
	}
	exists, err := credential.Exists(dir)
	if err != nil {
		return err
	}
	if exists && !cmd.Force {
		return errcode.New(errcode.Exists, "choose another directory, or pass --force to overwrite it; programs using it will switch to the new identity", "%s already contains an identity", dir)
	}
	key, err := credential.NewKey()
	if err != nil {
		return err
	}
	csr, err := key.Request()
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	resp, err := cl.identity.IssueCaller(c.ctx, connect.NewRequest(&fairleadv1.IssueCallerRequest{Name: cmd.Name, CsrPem: csr, Reissue: cmd.Reissue || exists && containsCaller(dir, cmd.Name)}))
	if err != nil {
		return apiError(err)
	}
	if err := (credential.Files{Key: key.PEM, Cert: resp.Msg.GetCertificatePem(), Bundle: resp.Msg.GetBundlePem()}).Write(dir); err != nil {
		return err
	}
	return c.out.printIssuedIdentity(dir)
}

// containsCaller reports whether dir contains the identity of the named caller.
func containsCaller(dir, name string) bool {
	f, err := credential.Open(dir)
	return err == nil && strings.HasSuffix(f.ID(), "/caller/"+name)
}

type identityShowCmd struct {
	Dir string `arg:"" help:"Identity directory."`
}

// Run prints the identity in a directory, and asks the control plane whether it is revoked.
func (cmd *identityShowCmd) Run(c *invocation) error {
	f, err := credential.Open(cmd.Dir)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	revoked, detail := c.checkRevoked(f)
	return c.out.printIdentity(f, cmd.Dir, revoked, detail)
}

// revocationCheckTimeout limits checkRevoked, so that an identity can be shown during an outage.
const revocationCheckTimeout = 3 * time.Second

// checkRevoked tests whether the identity in f is revoked by making an API call with it. If a server
// answers, detail is that server's address. If none does, revoked is nil and detail is the error.
func (c *invocation) checkRevoked(f *credential.Dir) (revoked *bool, detail string) {
	addresses, err := c.serverAddresses()
	if err != nil {
		return nil, err.Error()
	}
	ctx, cancel := context.WithTimeout(c.ctx, revocationCheckTimeout)
	defer cancel()
	for _, address := range addresses {
		transport := &http.Transport{TLSClientConfig: f.TLS("control"), ForceAttemptHTTP2: true}
		client := fairleadv1connect.NewIdentityServiceClient(&http.Client{Transport: transport}, "https://"+address, connect.WithGRPC())
		_, err = client.ListIdentities(ctx, connect.NewRequest(&fairleadv1.ListIdentitiesRequest{}))
		transport.CloseIdleConnections()
		err = apiError(err)
		switch isRevoked := errcode.HasReason(err, errcode.ReasonRevoked); {
		case isRevoked, err == nil, errors.Is(err, errcode.Forbidden):
			return &isRevoked, address
		}
	}
	return nil, err.Error()
}

// serverAddresses returns the control-plane addresses, preferring --api to FAIRLEAD_SERVERS.
func (c *invocation) serverAddresses() ([]string, error) {
	if servers := c.env.Getenv("FAIRLEAD_SERVERS"); c.opts.API == "" && servers != "" {
		return strings.Split(servers, ","), nil
	}
	address, err := c.tlsAddress()
	return []string{address}, err
}

func (p *printer) printIssuedIdentity(dir string) error {
	f, err := credential.Open(dir)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	revoked := false // just issued
	return p.printIdentity(f, dir, &revoked, "")
}

// printIdentity prints an identity's name, expiry and revocation status. If revoked is nil, detail
// says why the status is unknown; otherwise it is the address of the server that was asked.
func (p *printer) printIdentity(f *credential.Dir, dir string, revoked *bool, detail string) error {
	if !p.isTable() {
		all := map[string]any{"identity": f.ID(), "directory": dir, "expires": f.NotAfter(), "renewal": f.RenewAt(), "managed": f.Managed(), "revoked": revoked}
		if revoked == nil {
			all["revokedUnknown"] = detail
		}
		return p.printValue(all)
	}
	p.line("identity %s in %s", f.ID(), dir)
	switch {
	case revoked == nil:
		p.line("revoked  unknown, cannot query the control plane: %s; set its address with --api HOST:PORT", detail)
	case *revoked:
		p.line("%s  yes, permanently (checked with %s); issue an identity with a new name, and see `fairlead identity list` for details", p.colorize(red, "revoked"), detail)
	case detail != "":
		p.line("revoked  no (checked with %s)", detail)
	}
	left := time.Until(f.NotAfter())
	if left > 0 {
		p.line("expires  %s, in %s", f.NotAfter().Local().Format("2006-01-02 15:04:05"), formatDuration(left))
	} else {
		p.line("expired  %s, %s ago; the certificate is now valid only for renewal", f.NotAfter().Local().Format("2006-01-02 15:04:05"), formatDuration(-left))
	}
	if revoked != nil && *revoked {
		return nil // it cannot be renewed
	}
	if f.Managed() {
		p.line("renewal  automatic, by the host that manages this directory")
	} else {
		p.line("renewal  automatic from %s if a resolver or agent uses it; to renew now: fairlead identity renew %s", f.RenewAt().Local().Format("2006-01-02"), dir)
	}
	return nil
}

type identityRenewCmd struct {
	Dir   string `arg:"" help:"Identity directory."`
	IfDue bool   `name:"if-due" help:"Renew only if a third of the certificate's lifetime has passed. Useful in a daily job."`
}

// Run renews a certificate. It authenticates with that certificate, not as an operator.
func (cmd *identityRenewCmd) Run(c *invocation) error {
	f, err := credential.Open(cmd.Dir)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	if f.Managed() {
		return errcode.New(errcode.Invalid, "", "cannot renew %s: it is managed by a host, which renews it automatically", cmd.Dir)
	}
	if cmd.IfDue && time.Now().Before(f.RenewAt()) {
		revoked, detail := c.checkRevoked(f)
		return c.out.printIdentity(f, cmd.Dir, revoked, detail)
	}
	address, err := c.tlsAddress()
	if err != nil {
		return err
	}
	if err := c.checkReachable(f, address); err != nil {
		return err
	}
	if err := credential.Renew(c.ctx, f, renewFunc(f, address)); err != nil {
		return err
	}
	return c.out.printIssuedIdentity(cmd.Dir)
}

// dialAs connects with the identity in dir, or as the operator if dir is empty.
func (c *invocation) dialAs(dir string) (*client, error) {
	if dir == "" {
		return c.dial()
	}
	f, err := credential.Open(dir)
	if err != nil {
		return nil, errcode.Wrap(errcode.Invalid, "", err)
	}
	address, err := c.tlsAddress()
	if err != nil {
		return nil, err
	}
	if err := c.checkReachable(f, address); err != nil {
		return nil, err
	}
	return c.newClient(&http.Transport{TLSClientConfig: f.TLS("control")}, "https://"+address), nil
}

// tlsAddress returns the TCP address of the control plane's API.
func (c *invocation) tlsAddress() (string, error) {
	// The file exists only on a machine that runs the control plane.
	local, _ := os.ReadFile(filepath.Join(c.opts.Data, options.AddressFile))
	api := cmp.Or(c.opts.API, strings.TrimSpace(string(local)), DefaultAPI)
	if path, ok := socketPath(api); ok {
		return "", errcode.New(errcode.Invalid, "set the control-plane address with --api HOST:PORT", "cannot use socket %s: authenticating with an identity requires TLS", path)
	}
	return api, nil
}

// checkReachable verifies that a TLS connection to the control plane can be established.
func (c *invocation) checkReachable(f *credential.Dir, address string) error {
	probe, err := (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: f.TLS("control")}).DialContext(c.ctx, "tcp", address)
	if err != nil {
		return &unreachableError{fmt.Errorf("cannot reach the control plane at %s: %w", address, err)}
	}
	return probe.Close()
}

// renewFunc returns a function that renews f through the control plane at address.
func renewFunc(f *credential.Dir, address string) credential.SignFunc {
	return func(ctx context.Context, csr []byte) (cert, bundle []byte, err error) {
		// Valid and expired certificates are routed to different servers, and only gRPC works with both.
		transport := &http.Transport{TLSClientConfig: f.TLS("control"), ForceAttemptHTTP2: true}
		defer transport.CloseIdleConnections()
		client := fairleadv1connect.NewIdentityServiceClient(&http.Client{Transport: transport}, "https://"+address, connect.WithGRPC())
		resp, err := client.Renew(ctx, connect.NewRequest(&fairleadv1.RenewRequest{CsrPem: csr}))
		if err != nil {
			return nil, nil, apiError(err)
		}
		return resp.Msg.GetCertificatePem(), resp.Msg.GetBundlePem(), nil
	}
}
