// Package fsutil provides atomic, durable file writes and advisory file locks. The public resolver
// imports it, so it must compile on every operating system.
package fsutil

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// TempPattern matches the temporary files that a crash during Write or WriteFile can leave behind.
const TempPattern = ".new-*"

// WriteFile atomically replaces path with data. See Write.
func WriteFile(path string, data []byte) error { return Write(path, contentWriter(data)) }

// WriteJSON is like WriteFile for the JSON encoding of v.
func WriteJSON(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return WriteFile(path, data)
}

// ReadJSON decodes the file at path into v.
func ReadJSON(path string, v any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, v)
}

// Write atomically and durably replaces path with the file that writeContent produces. The file's
// initial mode is 0600. If writeContent fails, path is unchanged. Concurrent writes to one path are
// safe: the last one wins.
func Write(path string, writeContent func(*os.File) error) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), TempPattern)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	return writeAndRename(tmp, path, writeContent)
}

// Replace is like Write for a file that need not survive a power cut. It does not wait for the disk.
func Replace(path string, writeContent func(*os.File) error) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), TempPattern)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	return closeAndRename(tmp, path, writeContent(tmp))
}

// RewriteFile atomically replaces path with data. Only one writer may use path at a time, because the
// temporary file is always path+".tmp"; repeated crashes thus leave at most one behind.
func RewriteFile(path string, data []byte) error {
	tmp, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	return writeAndRename(tmp, path, contentWriter(data))
}

// contentWriter returns a callback that writes data to a file.
func contentWriter(data []byte) func(*os.File) error {
	return func(f *os.File) error {
		_, err := f.Write(data)
		return err
	}
}

// writeAndRename calls writeContent on tmp, syncs and closes tmp, and renames it to path.
func writeAndRename(tmp *os.File, path string, writeContent func(*os.File) error) error {
	err := writeContent(tmp)
	if err == nil {
		err = tmp.Sync()
	}
	if err := closeAndRename(tmp, path, err); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// closeAndRename takes the result of writing tmp. It renames tmp to path, or removes it after an error.
func closeAndRename(tmp *os.File, path string, err error) error {
	if err = errors.Join(err, tmp.Close()); err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, errors.Join(err, IgnoreNotExist(os.Remove(tmp.Name()))))
	}
	return nil
}

// SyncDir makes the creation, renaming and removal of the entries of dir durable.
func SyncDir(dir string) error { return syncDir(os.Open(dir)) }

// SyncDirIn is SyncDir for a directory within root.
func SyncDirIn(root *os.Root, dir string) error { return syncDir(root.Open(dir)) }

// syncDir takes the results of opening a directory. It syncs and closes d, or returns err if set.
func syncDir(d *os.File, err error) error {
	if err != nil {
		return err
	}
	if runtime.GOOS != "windows" { // Windows cannot sync a directory
		err = d.Sync()
	}
	return errors.Join(err, d.Close())
}

// IgnoreNotExist returns nil if err reports a missing file, and err otherwise.
func IgnoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
