package statedir

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// ErrCorrupt indicates that a record has a bad checksum or cannot be decoded.
var ErrCorrupt = errors.New("corrupt record")

// CorruptExt is appended to the file name of a corrupt record.
const CorruptExt = ".bad"

// Every record ends with a checksum field, because corrupt data can still be valid JSON.
const (
	checksumKey = `"sum":"`
	checksumLen = 16 // hexadecimal digits
)

func checksum(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])[:checksumLen]
}

// addChecksum returns the JSON object b with a final "sum" field that holds the checksum of b.
func addChecksum(b []byte) []byte {
	open := bytes.TrimSuffix(b, []byte("}"))
	out := bytes.Clone(open)
	if len(open) > 1 {
		out = append(out, ',')
	}
	return append(out, checksumKey+checksum(b)+`"}`...)
}

func verifyChecksum(record []byte) (payload []byte, err error) {
	at := len(record) - len(checksumKey) - checksumLen - len(`"}`)
	if at < 1 || !bytes.HasPrefix(record[at:], []byte(checksumKey)) {
		return nil, errors.New("the checksum is missing")
	}
	body := append(bytes.TrimSuffix(bytes.Clone(record[:at]), []byte(",")), '}')
	if string(record[at:]) != checksumKey+checksum(body)+`"}` {
		return nil, errors.New("checksum mismatch")
	}
	return body, nil
}

// checker is a record that can validate itself against its file name.
type checker interface{ Check(name string) error }

// Read decodes a record. It returns os.ErrNotExist if the record is missing, or ErrCorrupt.
func (d *Dir) Read(name string, into any) error {
	b, err := os.ReadFile(d.Path(name))
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", d.Path(name), err)
	}
	if b, err = verifyChecksum(b); err == nil {
		err = json.Unmarshal(b, into)
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w: %w", d.Path(name), ErrCorrupt, err)
	}
	return nil
}

// renameCorrupt appends CorruptExt to a record's name, preserving it for inspection.
func (d *Dir) renameCorrupt(name string, cause error) error {
	d.Log.Error("renaming an unreadable record", "record", d.Path(name), "renamed_to", d.Path(name)+CorruptExt, "error", cause)
	if err := os.Rename(d.Path(name), d.Path(name)+CorruptExt); err != nil {
		return fmt.Errorf("cannot rename corrupt record %s: %w", d.Path(name), err)
	}
	return nil
}

// ReadAll returns the valid and the corrupt records in subdir, both keyed by name. It logs and
// renames corrupt records. They count as corrupt until a valid record replaces them.
func ReadAll[T checker](f *Dir, subdir string) (map[string]T, map[string]bool, error) {
	entries, err := os.ReadDir(f.Path(subdir))
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the host's %s: %w", subdir, err)
	}
	valid, corrupt := map[string]T{}, map[string]bool{}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".json"+CorruptExt); ok {
			corrupt[name] = true
		}
		name, ok := strings.CutSuffix(e.Name(), ".json")
		if !ok {
			continue
		}
		var v T
		file := filepath.Join(subdir, e.Name())
		err := f.Read(file, &v)
		if err == nil {
			err = v.Check(name)
		}
		if err == nil {
			valid[name] = v
			continue
		}
		corrupt[name] = true
		if err := f.renameCorrupt(file, err); err != nil {
			return nil, nil, err
		}
	}
	for name := range valid {
		delete(corrupt, name)
	}
	return valid, corrupt, nil
}

// BackupName returns the name of a record's second copy.
func BackupName(name string) string { return name + ".1" }

// WriteWithBackup stores two copies of a record that cannot be rebuilt from other data. The backup is
// written first, so it is never older than the primary.
func (d *Dir) WriteWithBackup(name string, v any) error {
	if err := d.Write(BackupName(name), v); err != nil {
		return err
	}
	return d.Write(name, v)
}

// ReadBothCopies returns the valid copies of a record, backup first, or none if it does not exist. A
// corrupt or missing copy is restored from the other. If no existing copy is valid, it returns
// ErrCorrupt and leaves the files untouched.
func ReadBothCopies[T any](f *Dir, name string) ([]T, error) {
	var out []T
	corrupt := map[string]error{} // keyed by file name
	for _, file := range []string{BackupName(name), name} {
		var v T
		err := f.Read(file, &v)
		switch {
		case err == nil:
			out = append(out, v)
		case errors.Is(err, ErrCorrupt):
			corrupt[file] = err
		case fsutil.IgnoreNotExist(err) != nil:
			return nil, err
		}
	}
	if len(out) == 0 {
		return nil, errors.Join(slices.Collect(maps.Values(corrupt))...)
	}
	for file, cause := range corrupt {
		if err := f.renameCorrupt(file, cause); err != nil {
			return nil, err
		}
	}
	if len(out) == 1 {
		if err := f.WriteWithBackup(name, out[0]); err != nil {
			f.Log.Error("cannot restore a record's second copy", "error", err)
		}
	}
	return out, nil
}

// ReadOrReset reads an optional record that was stored by [Dir.WriteWithBackup]. It returns the zero
// value if no valid copy exists. Corrupt copies are renamed.
func ReadOrReset[T any](f *Dir, name string) (record T, err error) {
	copies, err := ReadBothCopies[T](f, name)
	if errors.Is(err, ErrCorrupt) {
		err = errors.Join(fsutil.IgnoreNotExist(f.renameCorrupt(BackupName(name), err)),
			fsutil.IgnoreNotExist(f.renameCorrupt(name, err)))
	}
	if len(copies) > 0 {
		record = copies[0]
	}
	return record, err
}
