package backupfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// ReasonNotBackup means that a backup would replace some other file.
const ReasonNotBackup = "NotABackup"

// agePrefix starts every backup.
const agePrefix = "age-encryption.org/v1\n-> "

// CheckReplaceable returns an error if path holds anything but an earlier backup, such as a passphrase or
// a key. It cannot tell a backup from other files that age has encrypted.
func CheckReplaceable(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	const hint = "choose another name, or delete that file first"
	var prefix string
	if err == nil {
		defer f.Close()
		prefix, err = readPrefix(f)
	}
	if err != nil {
		return invalid(ReasonNotBackup, hint, "cannot check that %s is a backup: %w", path, err)
	}
	if prefix != "" && prefix != agePrefix {
		return invalid(ReasonNotBackup, hint, "cannot replace %s: it is not a backup", path)
	}
	return nil
}

func readPrefix(f *os.File) (string, error) {
	prefix, err := io.ReadAll(io.LimitReader(f, int64(len(agePrefix))))
	return string(prefix), err
}

// removeAbandoned tries to delete the temporary files of backups that were killed. A running [Save] locks
// its file before it writes to it.
func removeAbandoned(dir string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if temporary, _ := filepath.Match(fsutil.TempPattern, e.Name()); !temporary || !e.Type().IsRegular() {
			continue
		}
		f, err := os.OpenFile(filepath.Join(dir, e.Name()), os.O_RDWR, 0)
		if err != nil {
			continue
		}
		prefix, err := readPrefix(f)
		info, statErr := f.Stat()
		staleAndEmpty := err == nil && prefix == "" && statErr == nil && time.Since(info.ModTime()) > time.Minute
		if (prefix == agePrefix || staleAndEmpty) && fsutil.TryLock(f) == nil {
			_ = os.Remove(f.Name())
		}
		_ = f.Close()
	}
}
