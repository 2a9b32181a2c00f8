package cli

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/cli/ssh"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// A context with an ssh:// URL has no token. It reaches the API's socket on the server, as root does there.

// sshUser is what such a context shows as its user.
const sshUser = "(operator)"

func isSSH(api string) bool { return strings.HasPrefix(api, ssh.Scheme) }

// dialSSH returns a client whose calls share one ssh process.
func (inv *invocation) dialSSH(url string) (*client, error) {
	server, err := ssh.ParseDestination(url)
	if err != nil {
		return nil, err
	}
	transport, err := probedTransport(inv.ctx, func(ctx context.Context) (net.Conn, error) {
		return server.Dial(ctx, "fairlead", "cluster", "tunnel")
	})
	if _, ran := errors.AsType[*ssh.CommandError](err); ran {
		return nil, &unreachableError{errcode.New(errcode.Unavailable,
			"see `systemctl status fairlead@up` there, or install or upgrade it with `fairlead cluster install "+server.String()+"`",
			"cannot reach the API: %w", err)}
	}
	if err != nil {
		return nil, sshError(err)
	}
	transport.Protocols = new(http.Protocols)
	transport.Protocols.SetUnencryptedHTTP2(true)
	transport.MaxConnsPerHost = 1
	return inv.newClient(transport, socketURL), nil
}

// sshError gives a server that cannot be reached the exit code of an unreachable API.
func sshError(err error) error {
	if errors.Is(err, errcode.Unavailable) {
		return &unreachableError{err}
	}
	return err
}

// sshTarget returns the context for a server. name may be empty.
func sshTarget(c *invocation, server ssh.Destination, name string) (*target, error) {
	config, err := readConfig(c.env)
	if err != nil {
		return nil, err
	}
	url := ssh.Scheme + server.String()
	name = cmp.Or(name, config.nameFor(url))
	if name == localContext || identity.CheckName(name) != nil {
		return nil, errcode.New(errcode.Invalid, "use --name with letters, digits, dots and dashes, other than \"local\"", "invalid context name %q", name)
	}
	return &target{name, savedContext{URL: url, User: sshUser}}, nil
}

// saveContext stores t, and makes it the current context.
func saveContext(c *invocation, t *target) error {
	return updateConfig(c.env, func(config *userConfig) error {
		config.Current, config.Contexts[t.context] = t.context, &t.savedContext
		return nil
	})
}

// loginThroughSSH saves a context for a server on which Fairlead already runs.
func (cmd *loginCmd) loginThroughSSH(c *invocation) error {
	server, err := ssh.ParseDestination(cmd.URL)
	if err != nil {
		return err
	}
	t, err := sshTarget(c, server, cmd.Name)
	if err != nil {
		return err
	}
	cl, err := c.dialSSH(t.URL)
	if err != nil {
		return err
	}
	cl.close()
	if err := saveContext(c, t); err != nil {
		return err
	}
	defer warnIfContextIsOverridden(c.env)
	c.out.line("The current context is %s, which connects through SSH.", t.context)
	return nil
}

// tunnelCmd is the server's end of dialSSH.
type tunnelCmd struct{}

func (*tunnelCmd) Run(c *invocation) error {
	conn, err := listen.DialUnix(c.ctx, filepath.Join(c.opts.Data, options.SocketName))
	if err != nil {
		return err
	}
	defer context.AfterFunc(c.ctx, func() { conn.Close() })()
	return ssh.Serve(conn, c.env.Stdin, c.env.Stdout)
}
