package host

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// writeSecretFile creates a secret file for a process, replacing any file or link of that name in root.
// Only uid can read it. If uid and gid are -1, it belongs to the caller.
func writeSecretFile(root *os.Root, name string, value []byte, uid, gid int) error {
	if err := mkdirAll(root, path.Dir(name), uid, gid); err != nil {
		return err
	}
	if err := fsutil.IgnoreNotExist(root.Remove(name)); err != nil {
		return err
	}
	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return err
	}
	_, err = f.Write(value)
	return errors.Join(err, f.Chown(uid, gid), f.Close())
}

// mkdirAll is like [os.Root.MkdirAll], but sets the owner of the directories that it creates.
func mkdirAll(root *os.Root, dir string, uid, gid int) error {
	if _, err := root.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == "." {
		return err
	}
	if err := mkdirAll(root, path.Dir(dir), uid, gid); err != nil {
		return err
	}
	if err := root.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return root.Lchown(dir, uid, gid)
}

// writeSecretMounts stores a container's secret files in dir, and returns the mounts that expose them. Any
// user in the container can read the files, so other users of the host must have no access to dir. Scripts are
// executable.
func writeSecretMounts(dir string, t workload.Template, files map[string][]byte) (mounts []driver.Mount, err error) {
	for i, target := range slices.Sorted(maps.Keys(files)) {
		source := filepath.Join(dir, fmt.Sprintf("secret-%d", i))
		mode, isScript := fs.FileMode(0o444), bytes.HasPrefix(files[target], []byte("#!"))
		if isScript {
			mode = 0o555
		}
		// Chmod undoes the effect of the umask.
		if err := cmp.Or(os.WriteFile(source, files[target], mode), os.Chmod(source, mode)); err != nil {
			return nil, fmt.Errorf("cannot create secret file %s: %w", target, err)
		}
		access := t.FileAccess(target)
		executable := cmp.Or(access.Mode, mode)&0o111 != 0
		mounts = append(mounts, driver.Mount{Source: source, Target: target, Executable: executable, Access: access})
	}
	return mounts, nil
}
