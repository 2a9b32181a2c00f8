package daemon

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/user"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/sharedca"
)

func (c *controlRole) openCA(ctx context.Context) (err error) {
	dir := cmp.Or(c.opts.CADir, filepath.Join(c.p.Data, dirCA))
	if c.hasSharedStore() {
		c.ca, err = sharedca.Open(ctx, c.store, dir, c.opts.ReplaceCA)
	} else {
		c.ca, err = identity.OpenCA(dir, identity.CAOptions{})
	}
	return err
}

// openIdentity loads the replica's keystore and revocation list, and refreshes its credentials.
func (c *controlRole) openIdentity(api string) error {
	var err error
	if c.keys, err = openKeys(c.p, filepath.Join(c.p.Data, dirControl), identity.Control, true); err != nil {
		return err
	}
	// The list is outside the store's directory, so restoring that directory does not roll it back.
	c.revoked, err = c.p.openRevocations(identity.Control, c.p.Data)
	if err != nil {
		return err
	}
	return c.refreshCredentials(api)
}

// refreshCredentials issues the replica's certificate and the local operator credential if they are
// missing or due for renewal.
func (c *controlRole) refreshCredentials(api string) error {
	host, _, err := net.SplitHostPort(api)
	if err != nil {
		return errcode.New(errcode.Invalid, "set --api to HOST:PORT", "invalid listen address %q: %w", api, err)
	}
	if err := c.ca.RefreshControl(c.keys, host); err != nil {
		return err
	}
	// A revoked operator credential is replaced, so operators cannot be locked out.
	name := c.revoked.UnrevokedName(identity.Operator, operatorName())
	return identity.WriteOperatorCredential(c.ca, c.p.Data, name)
}

// operatorName returns the identity name for the user running this process.
func operatorName() string {
	if u, err := user.Current(); err == nil && identity.CheckName(u.Username) == nil {
		return u.Username
	}
	return fmt.Sprintf("uid-%d", os.Getuid())
}
