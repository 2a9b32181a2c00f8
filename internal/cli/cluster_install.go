package cli

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/mail"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/cli/install"
	"github.com/fairlead-platform/fairlead/internal/cli/ssh"
)

type installCmd struct {
	Server string `arg:"" help:"USER@HOST[:PORT], or a name from your SSH configuration. The user must be root, or have sudo without a password."`

	ACMEEmail string   `name:"acme-email" xor:"role" placeholder:"EMAIL" help:"Serve HTTPS with certificates from Let's Encrypt, accepting its terms of service."`
	Advertise string   `placeholder:"IP" help:"The server's address on a private network, over which other servers can join it."`
	Join      string   `xor:"role" placeholder:"IP[:PORT]" help:"Add the server as a host to the current context's cluster, which has this private address."`
	Set       []string `sep:"none" placeholder:"KEY=VALUE" help:"Set a key of the server's configuration file to a YAML value. May be repeated."`
	Name      string   `placeholder:"CONTEXT" help:"Name under which to save the context. Default: the existing context for the server, or its host name."`
	Package   string   `placeholder:"FILE" help:"The deb or rpm to install. Default: download that of this version."`
	Releases  string   `placeholder:"URL" default:"https://github.com/fairlead-platform/fairlead/releases/download" help:"Where to download it."`
}

// joinTimeout is how long a host that has started gets to connect.
const joinTimeout = time.Minute

func (cmd *installCmd) Run(c *invocation) error {
	server, err := ssh.ParseDestination(cmd.Server)
	if err != nil {
		return err
	}
	request, err := cmd.request()
	if err != nil {
		return err
	}
	saved, err := sshTarget(c, server, cmd.Name)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.env.Stderr, "Checking %s\n", server)
	machine, err := install.Inspect(c.ctx, server, request.Join)
	if err != nil {
		return sshError(err)
	}
	plan, err := request.Plan(machine)
	if err != nil {
		return err
	}
	packageFile, err := cmd.packageFor(c, machine)
	if err != nil {
		return err
	}
	if plan.Role == install.RoleHost {
		return installHost(c, server, plan, packageFile)
	}

	if err := applyInstallation(c, server, plan, packageFile, ""); err != nil {
		return err
	}
	if err := saveContext(c, saved); err != nil {
		return err
	}
	defer warnIfContextIsOverridden(c.env)
	if err := runDoctorOn(c, server); err != nil {
		return err
	}
	c.out.line("Fairlead runs on %s. The current context is %s, which connects through SSH.", server.Host, saved.context)
	if !plan.Upgrade {
		c.out.line("Point a DNS name at the server, and run: fairlead deploy NAME --build . --host-name DNS_NAME")
	}
	return nil
}

var settingSyntax = regexp.MustCompile(`^([a-z][a-z0-9-]*)=(.+)$`)

func (cmd *installCmd) request() (r install.Request, err error) {
	r.ACMEEmail = cmd.ACMEEmail
	if address, err := mail.ParseAddress(r.ACMEEmail); r.ACMEEmail != "" && (err != nil || address.Address != r.ACMEEmail) {
		return r, errcode.New(errcode.Invalid, "use an address such as ops@example.com", "invalid --acme-email value %q", r.ACMEEmail)
	}
	if cmd.Advertise != "" {
		if r.Advertise, err = netip.ParseAddr(cmd.Advertise); err != nil {
			return r, errcode.New(errcode.Invalid, "use an IP address such as 10.0.0.5", "invalid --advertise value %q", cmd.Advertise)
		}
	}
	if ip, err := netip.ParseAddr(cmd.Join); err == nil {
		r.Join = netip.AddrPortFrom(ip, install.APIPort)
	} else if r.Join, err = netip.ParseAddrPort(cmd.Join); cmd.Join != "" && err != nil {
		return r, errcode.New(errcode.Invalid, "use the first server's private IP address", "invalid --join value %q", cmd.Join)
	}
	for _, text := range cmd.Set {
		m := settingSyntax.FindStringSubmatch(text)
		if m == nil {
			return r, errcode.New(errcode.Invalid, "use KEY=VALUE on one line, with a flag of `fairlead up` as the key", "invalid --set value %q", text)
		}
		r.Settings = append(r.Settings, install.Setting{Key: m[1], Value: m[2]})
	}
	return r, nil
}

func (cmd *installCmd) packageFor(c *invocation, m install.Machine) ([]byte, error) {
	if cmd.Package != "" {
		return install.ReadPackage(cmd.Package, m)
	}
	fmt.Fprintf(c.env.Stderr, "Downloading Fairlead %s for %s\n", binaryVersion(), m.Architecture)
	return install.DownloadPackage(c.ctx, cmd.Releases, binaryVersion(), m)
}

func applyInstallation(c *invocation, server ssh.Destination, plan install.Plan, packageFile []byte, joinToken string) error {
	archive, err := plan.Archive(packageFile, joinToken)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.env.Stderr, "Installing the package (%s)\n", formatBytes(int64(len(packageFile))))
	progress := &uploadProgress{w: c.env.Stderr, subject: "the package", total: int64(len(archive)), printed: time.Now()}
	return sshError(plan.Apply(c.ctx, server, io.TeeReader(bytes.NewReader(archive), progress), c.env.Stderr))
}

// runDoctorOn prints the findings of `cluster doctor` on the server, which can check its disks and containers.
func runDoctorOn(c *invocation, server ssh.Destination) error {
	_, err := server.Run(c.ctx, nil, c.env.Stderr, "sh", "-c", "fairlead --context local cluster doctor >&2")
	if err = sshError(err); err == nil || isUnreachable(err) {
		return err
	}
	return errcode.New(errcode.NeedsOperator, "correct what is marked as failed, and run this command again",
		"Fairlead is installed on %s, but a check has failed", server.Host)
}

// installHost adds a server to the current context's cluster, or upgrades it.
func installHost(c *invocation, server ssh.Destination, plan install.Plan, packageFile []byte) error {
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	host, err := findHost(c, cl, plan.HostName)
	if err != nil {
		return err
	}
	var token *pb.CreateTokenResponse
	switch {
	case host != nil && !plan.HasJoined:
		return errcode.New(errcode.Exists, "choose another with --set name=NAME", "the cluster already has a host named %s; nothing was changed", plan.HostName)
	case host == nil && plan.Upgrade:
		return errcode.New(errcode.Invalid, "select that cluster with --context", "the server is a host in another cluster; nothing was changed")
	case host == nil:
		if token, err = cl.admin.CreateToken(c.ctx, &pb.CreateTokenRequest{Role: install.RoleHost, Name: plan.HostName}); err != nil {
			return apiError(err)
		}
	}
	if err := applyInstallation(c, server, plan, packageFile, token.GetToken()); err != nil {
		return err
	}
	if err := cmp.Or(awaitHost(c, cl, plan.HostName), runDoctorOn(c, server)); err != nil {
		return err
	}
	c.out.line("%s is connected as the host %s.", server.Host, plan.HostName)
	return nil
}

// findHost returns nil if the cluster has no such host.
func findHost(c *invocation, cl *client, name string) (*pb.HostStatus, error) {
	resp, err := cl.admin.ListHosts(c.ctx, &pb.ListHostsRequest{})
	i := slices.IndexFunc(resp.GetHosts(), func(h *pb.HostStatus) bool { return strings.EqualFold(h.GetName(), name) })
	if i < 0 {
		return nil, apiError(err)
	}
	return resp.GetHosts()[i], nil
}

func awaitHost(c *invocation, cl *client, name string) error {
	for deadline := time.Now().Add(joinTimeout); time.Now().Before(deadline); {
		if host, err := findHost(c, cl, name); err != nil || host.GetConnected() {
			return err
		}
		if !retry.Sleep(c.ctx, 500*time.Millisecond) {
			return c.ctx.Err()
		}
	}
	return errcode.New(errcode.NeedsOperator, "on the server, run: journalctl -u fairlead@host", "host %s has not connected within %s", name, joinTimeout)
}
