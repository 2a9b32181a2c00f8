package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	securejoin "github.com/cyphar/filepath-securejoin"
)

// restoreImplicitDirs gives each directory that a layer only implies the owner and mode that it has
// in the layers below. This cannot be done while unpacking, because images share layers.
func (b *bundle) restoreImplicitDirs() error {
	first := uint32(b.Block)
	for _, dir := range slices.Concat(b.ImplicitDirs...) {
		got, want := statDir(dirRoot, dir), b.declaredDir(dir)
		if got == nil || want == nil || got.Mode == want.Mode && got.Uid-first == want.Uid && got.Gid-first == want.Gid {
			continue
		}
		target := filepath.Join(dirRoot, dir)
		err := cmp.Or(b.Block.Chown(target, want.Uid, want.Gid), syscall.Chmod(target, want.Mode&^syscall.S_IFMT))
		if err != nil {
			return fmt.Errorf("cannot set the owner and mode of %s: %w", dir, err)
		}
	}
	return nil
}

// declaredDir describes dir in the topmost layer that has an entry for it, or returns nil.
func (b *bundle) declaredDir(dir string) *syscall.Stat_t {
	for i, layer := range b.Layers {
		if _, implicit := slices.BinarySearch(b.ImplicitDirs[i], dir); implicit {
			continue
		}
		if _, err := os.Lstat(filepath.Join(layer, dir)); !errors.Is(err, os.ErrNotExist) {
			return statDir(layer, dir)
		}
	}
	return nil
}

// statDir returns nil unless dir is a directory under root with no symbolic link in its path.
func statDir(root, dir string) *syscall.Stat_t {
	resolved, err := securejoin.SecureJoin(root, dir)
	if err != nil || resolved != filepath.Join(root, dir) {
		return nil
	}
	var st syscall.Stat_t
	if syscall.Lstat(resolved, &st) != nil || st.Mode&syscall.S_IFMT != syscall.S_IFDIR {
		return nil
	}
	return &st
}
