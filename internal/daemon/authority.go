package daemon

import (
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

func (c *controlRole) openAuthority(ctx context.Context) (err error) {
	dir := orFolder(c.plane.Authority, c.p.Data, dirAuthority)
	if c.shared() {
		c.authority, err = sharedca.Open(ctx, c.store, dir, c.plane.NewAuthority)
	} else {
		c.authority, err = identity.OpenAuthority(dir, identity.AuthorityOptions{})
	}
	return err
}

// openIdentity gives control its identity and the operator a credential.
func (c *controlRole) openIdentity(api string) error {
	var err error
	if c.keys, err = openKeys(c.p, filepath.Join(c.p.Data, dirControl), identity.Control, true); err != nil {
		return err
	}
	// The list is outside the store's directory, so restoring that directory does not roll it back.
	c.refusals, err = c.p.openRevocations(identity.Control, c.p.Data)
	if err != nil {
		return err
	}
	return c.issue(api)
}

// issue renews what the authority's own process has of it. It does nothing
// while that is good.
func (c *controlRole) issue(api string) error {
	host, _, err := net.SplitHostPort(api)
	if err != nil {
		return errcode.New(errcode.Invalid, "give HOST:PORT by --api", "%q is not an address to listen on: %w", api, err)
	}
	if err := c.authority.RefreshControl(c.keys, host); err != nil {
		return err
	}
	// A revoked operator credential is replaced, so operators cannot be locked out.
	name := c.refusals.UnrevokedName(identity.Operator, operatorName())
	return identity.WriteOperatorCredential(c.authority, c.p.Data, name)
}

// operatorName is who runs this process.
func operatorName() string {
	if u, err := user.Current(); err == nil && identity.CheckName(u.Username) == nil {
		return u.Username
	}
	return fmt.Sprintf("uid-%d", os.Getuid())
}
