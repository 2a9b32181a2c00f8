package daemon

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
)

// joinConfig returns the join settings of a role that runs in its own process.
func joinConfig(role identity.Role, j options.Join) enroll.Config {
	return enroll.Config{Role: role, Name: j.Name, Servers: j.Control, Token: j.Token, TokenFile: j.TokenFile}
}

func (p *process) roleDir(role identity.Role, name string) string {
	return filepath.Join(p.Data, string(role), name)
}

// openKeys initializes a role's directory and opens its keystore. If replaceCorrupt is set, a corrupt
// identity is discarded; set it only if the role can rejoin without an operator.
func openKeys(p *process, dir string, role identity.Role, replaceCorrupt bool) (*identity.Keystore, error) {
	if err := dataformat.InitRoleDir(dir); err != nil {
		return nil, dataDirError(dir, err)
	}
	opts := []identity.KeystoreOption{identity.ForRole(role)}
	if replaceCorrupt {
		opts = append(opts, identity.ResetIfCorrupt(func(err error) {
			p.log.Error("replacing a corrupt identity", "component", "identity", "role", role, "error", err)
		}))
	}
	return identity.OpenKeystore(dir, opts...)
}

// runMember starts the health and metrics server, joins the cluster if necessary, and calls serve. It
// then waits until ctx is done or the task that serve returned has ended. A role that has joined
// before can start while the control plane is down.
func (p *process) runMember(ctx context.Context, m *enroll.Member, opsAddr string, serve func(opsAddr string) *task) (err error) {
	if opsAddr, err = p.serveOps(opsAddr); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	if !m.Keys.Joined() {
		if err := m.Join(ctx); err != nil {
			return ignoreIfCanceled(ctx, err)
		}
	}
	t := serve(opsAddr)
	releaseMemory()
	select {
	case <-ctx.Done():
		return nil
	case <-t.done:
		return t.err
	}
}
