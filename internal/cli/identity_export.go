package cli

import (
	"archive/tar"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// identityExportCmd exists because `kubectl cp` needs tar, which the container image lacks.
type identityExportCmd struct{}

func (*identityExportCmd) Run(c *invocation) error {
	if isTerminal(c.env.Stdout) {
		return errcode.New(errcode.Invalid, "pipe it to `tar -x -C DIR`; with kubectl exec, omit -t", "cannot print a private key to a terminal")
	}
	if _, err := identity.OperatorTLS(c.opts.Data); err != nil {
		return errcode.Wrap(errcode.Invalid, "run this command on a control-plane replica, with its --data directory", err)
	}
	archive := tar.NewWriter(c.env.Stdout)
	for _, name := range []string{identity.OperatorKey, identity.OperatorCert, identity.OperatorCA} {
		content, err := os.ReadFile(filepath.Join(c.opts.Data, name))
		if err == nil {
			err = archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(content)), ModTime: time.Now()})
		}
		if err == nil {
			_, err = archive.Write(content)
		}
		if err != nil {
			return fmt.Errorf("cannot export the operator credential: %w", err)
		}
	}
	return archive.Close()
}
