package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

type sourceRegisterCmd struct {
	serviceArg
	Address  string `required:"" placeholder:"HOST:PORT" help:"Address of the instance. Ownership is verified with an HTTP challenge."`
	Zone     string `placeholder:"ZONE" help:"Zone of the instance."`
	Revision string `placeholder:"NAME" help:"Revision name to record for the instance."`
	Identity string `placeholder:"DIR" help:"Identity directory to authenticate with. Its name must match the service. Default: the operator credential."`
	Webroot  string `placeholder:"DIR" help:"Write the challenge to this directory, which the instance serves at /. Default: serve it on --address, if free."`
}

const (
	leaseRenewInterval = 10 * time.Second
	leaseRetryDelay    = 2 * time.Second
	deregisterTimeout  = 5 * time.Second
)

// Run registers the instance, renews its lease until interrupted, and then deregisters it.
func (cmd *sourceRegisterCmd) Run(c *invocation) error {
	cl, err := dialAs(c, cmd.Identity)
	if err != nil {
		return err
	}
	defer cl.close()
	req := &fairleadv1.RegisterRequest{Service: cmd.Name, Address: cmd.Address, Zone: cmd.Zone, Revision: cmd.Revision}
	registered, err := cl.registry.Register(c.ctx, req)
	if err != nil {
		return apiError(err)
	}
	if registered.GetInstance() == "" { // otherwise an earlier run's lease was resumed
		cleanup, err := cmd.serveChallenge(registered)
		if err != nil {
			return err
		}
		req.Challenge = registered.GetChallenge()
		registered, err = cl.registry.Register(c.ctx, req)
		if err := errors.Join(apiError(err), cleanup()); err != nil {
			return err
		}
	}
	if c.out.isTable() {
		c.out.line("registered instance %s of %s at %s; renewing its lease until this command exits", registered.GetInstance(), cmd.Name, cmd.Address)
	} else if err := c.out.printProto(registered); err != nil {
		return err
	}
	return keepRegistered(c, cl, registered.GetInstance())
}

// serveChallenge proves ownership of the instance's address by serving the challenge in m there. It
// writes a file under --webroot if that is set, and otherwise starts a temporary HTTP server.
func (cmd *sourceRegisterCmd) serveChallenge(m *fairleadv1.RegisterResponse) (cleanup func() error, err error) {
	if cmd.Webroot != "" {
		file := filepath.Join(cmd.Webroot, filepath.FromSlash(m.GetPath()))
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return nil, fmt.Errorf("cannot write the ownership challenge: %w", err)
		}
		if err := os.WriteFile(file, []byte(m.GetContent()), 0o644); err != nil {
			return nil, fmt.Errorf("cannot write the ownership challenge: %w", err)
		}
		return func() error { return os.Remove(file) }, nil
	}
	ln, err := net.Listen("tcp", cmd.Address)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, "if the instance is already listening on this address, "+
			"set --webroot to the directory that it serves",
			"cannot serve the ownership challenge at %s: %w", cmd.Address, err)
	}
	srv := &http.Server{ReadHeaderTimeout: deregisterTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != m.GetPath() {
			http.NotFound(w, r)
			return
		}
		_, _ = io.WriteString(w, m.GetContent()) // fails only if the client disconnected
	})}
	done := make(chan error, 1)
	go func() { done <- srv.Serve(ln) }()
	return func() error {
		err := srv.Close()
		if serr := <-done; !errors.Is(serr, http.ErrServerClosed) {
			err = errors.Join(err, serr)
		}
		return err
	}, nil
}

// keepRegistered renews the lease until the command is interrupted, then deregisters the instance.
func keepRegistered(inv *invocation, cl *client, id string) error {
	inv.allowGrace(undoGrace)
	wait := leaseRenewInterval
	for retry.Sleep(inv.ctx, wait) {
		_, err := cl.registry.RenewLease(inv.ctx, &fairleadv1.RenewLeaseRequest{Instance: id})
		switch {
		case err == nil:
			wait = leaseRenewInterval
		case inv.ctx.Err() != nil || isRetryable(err): // the control plane resets every lease's TTL after an outage
			wait = leaseRetryDelay
		default:
			return apiError(err)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(inv.ctx), deregisterTimeout)
	defer cancel()
	_, err := cl.registry.Deregister(ctx, &fairleadv1.DeregisterRequest{Instance: id})
	return apiError(err)
}
