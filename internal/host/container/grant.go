package container

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// fileOwnerIDs identifies the user that a container runs as.
type fileOwnerIDs struct {
	Block userns.Block
	User  specs.User
}

type grantRequest struct {
	Path  string
	Owner fileOwnerIDs
}

var grant = userns.DefineAction("fairlead-container-grant", func(r grantRequest) error { return grantFiles(r.Path, r.Owner) })

// RefreshMount lets the container with the given state directory read the files that the host has
// replaced under source, which must be the source of one of its mounts. It does nothing if the
// instance is not a container.
func (d *Driver) RefreshMount(ctx context.Context, stateDir, source string) error {
	var owner fileOwnerIDs
	if err := fsutil.ReadJSON(bundlePath(stateDir, fileOwner), &owner); err != nil || owner.Block == 0 && owner.User.UID == 0 {
		return fsutil.IgnoreNotExist(err)
	}
	_, err := grant.Call(ctx, d.IDs, grantRequest{source, owner}, userns.Stdio{})
	return err
}

// grantFiles gives the files under root to owner. The host keeps the directories, so that it
// can still replace and delete the files.
func grantFiles(root string, owner fileOwnerIDs) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			return os.Chmod(path, 0o755)
		}
		return owner.Block.Chown(path, owner.User.UID, owner.User.GID)
	})
}

// applyAccess gives a mounted file the owner and mode that its reference asks for. It must follow grantFiles.
func (b *bundle) applyAccess(m driver.Mount) error {
	if m.Access.Mode != 0 {
		if err := os.Chmod(m.Source, m.Access.Mode); err != nil {
			return err
		}
	}
	if m.Access.Owner == "" {
		return nil
	}
	uid, gid := m.Access.IDs(b.Spec.Process.User.UID, b.Spec.Process.User.GID)
	return b.chown(m.Source, uid, gid)
}

// chown gives a file to a user of the container. With a single ID, every user is that one.
func (b *bundle) chown(path string, uid, gid uint32) error {
	if b.IDs.SingleID() {
		return nil
	}
	return b.Block.Chown(path, uid, gid)
}
