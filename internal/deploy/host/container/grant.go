package container

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

type grantRequest struct {
	Path string
	User specs.User
}

var grant = userns.Func[grantRequest, struct{}]{
	Name: "fairlead-container-grant",
	Body: func(r grantRequest, _ io.Reader) (struct{}, error) { return struct{}{}, grantFiles(r.Path, r.User) },
}

func init() { grant.Serve() }

// RefreshMount lets the container with the given state directory read the files that the host has
// replaced under source, which must be the source of one of its mounts. It does nothing if the
// instance is not a container.
func (d *Driver) RefreshMount(ctx context.Context, stateDir, source string) error {
	var p specs.Process
	if err := readJSON(bundlePath(stateDir, fileProcess), &p); err != nil || p.User.UID == 0 {
		return fsutil.IgnoreNotExist(err)
	}
	_, err := grant.Call(ctx, d.IDs, grantRequest{source, p.User}, userns.Stdio{})
	return err
}

// grantFiles makes user the owner of the files under root. The host keeps the directories, so that it
// can still replace and delete the files.
func grantFiles(root string, user specs.User) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir():
			return os.Chmod(path, 0o755)
		}
		return os.Lchown(path, int(user.UID), int(user.GID))
	})
}
