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

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// ErrCorrupt says that a record is there and cannot be believed.
var ErrCorrupt = errors.New("the record is damaged")

// CorruptExt ends the name of a damaged record that was put aside.
const CorruptExt = ".bad"

// sumKey begins the checksum, the last member of every record: a flipped byte
// may leave JSON that is valid and wrong.
const (
	sumKey = `"sum":"`
	sumLen = 16 // hexadecimal digits
)

func sumOf(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])[:sumLen]
}

// seal adds the checksum to a JSON object.
func seal(b []byte) []byte {
	open := bytes.TrimSuffix(b, []byte("}"))
	out := bytes.Clone(open)
	if len(open) > 1 {
		out = append(out, ',')
	}
	return append(out, sumKey+sumOf(b)+`"}`...)
}

// unseal verifies and removes the checksum.
func unseal(b []byte) ([]byte, error) {
	at := len(b) - len(sumKey) - sumLen - len(`"}`)
	if at < 1 || !bytes.HasPrefix(b[at:], []byte(sumKey)) {
		return nil, errors.New("the checksum is missing")
	}
	body := append(bytes.TrimSuffix(bytes.Clone(b[:at]), []byte(",")), '}')
	if string(b[at:]) != sumKey+sumOf(body)+`"}` {
		return nil, errors.New("its checksum does not hold")
	}
	return body, nil
}

// checked is a record that knows whether it is the one of its name.
type checked interface{ Check(name string) error }

// Read decodes a record; os.ErrNotExist when there is none, ErrCorrupt when it
// cannot be believed.
func (f *Dir) Read(name string, into any) error {
	b, err := os.ReadFile(f.Path(name))
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", f.Path(name), err)
	}
	if b, err = unseal(b); err == nil {
		err = json.Unmarshal(b, into)
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w: %w", f.Path(name), ErrCorrupt, err)
	}
	return nil
}

// setAside renames a damaged record, so that people can still look at it.
func (f *Dir) setAside(name string, why error) error {
	f.Log.Error("put aside a record that cannot be read", "record", f.Path(name), "now", f.Path(name)+CorruptExt, "error", why)
	if err := os.Rename(f.Path(name), f.Path(name)+CorruptExt); err != nil {
		return fmt.Errorf("cannot put %s aside: %w", f.Path(name), err)
	}
	return nil
}

// ReadAll decodes every record of a kind, :: name → record. One that is
// damaged is put aside, is logged, and stops nothing else; its name is returned
// as long as no whole record has taken its place.
func ReadAll[T checked](f *Dir, kind string) (map[string]T, map[string]bool, error) {
	entries, err := os.ReadDir(f.Path(kind))
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the host's %s: %w", kind, err)
	}
	whole, damaged := map[string]T{}, map[string]bool{}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".json"+CorruptExt); ok {
			damaged[name] = true
		}
		name, ok := strings.CutSuffix(e.Name(), ".json")
		if !ok {
			continue
		}
		var v T
		file := filepath.Join(kind, e.Name())
		err := f.Read(file, &v)
		if err == nil {
			err = v.Check(name)
		}
		if err == nil {
			whole[name] = v
			continue
		}
		damaged[name] = true
		if err := f.setAside(file, err); err != nil {
			return nil, nil, err
		}
	}
	for name := range whole {
		delete(damaged, name)
	}
	return whole, damaged, nil
}

// Records that nothing else could tell are kept twice. The copy is written
// first, so that, whole, it is never older than the other.

// CopyOf returns the name of a record's second copy.
func CopyOf(name string) string { return name + ".1" }

// WriteTwice replaces both copies of a record.
func (f *Dir) WriteTwice(name string, v any) error {
	if err := f.Write(CopyOf(name), v); err != nil {
		return err
	}
	return f.Write(name, v)
}

// ReadTwice gives the whole copies of a record, the one written first in
// front; none when there is no file. Where one is damaged or missing it is
// replaced by the other. When none is whole it is ErrCorrupt, and both stay
// where they are.
func ReadTwice[T any](f *Dir, name string) ([]T, error) {
	var out []T
	damage := map[string]error{} // :: file → why
	for _, file := range []string{CopyOf(name), name} {
		var v T
		err := f.Read(file, &v)
		switch {
		case err == nil:
			out = append(out, v)
		case errors.Is(err, ErrCorrupt):
			damage[file] = err
		case fsutil.IgnoreNotExist(err) != nil:
			return nil, err
		}
	}
	if len(out) == 0 {
		return nil, errors.Join(slices.Collect(maps.Values(damage))...)
	}
	for file, why := range damage {
		if err := f.setAside(file, why); err != nil {
			return nil, err
		}
	}
	if len(out) == 1 {
		if err := f.WriteTwice(name, out[0]); err != nil {
			f.Log.Error("a record is kept once only", "error", err)
		}
	}
	return out, nil
}

// ReadOrReset reads a record written by WriteTwice that the host can do without. It returns the
// zero value if the record is missing, or after renaming both copies if both are corrupt.
func ReadOrReset[T any](f *Dir, name string) (record T, err error) {
	copies, err := ReadTwice[T](f, name)
	if errors.Is(err, ErrCorrupt) {
		err = errors.Join(fsutil.IgnoreNotExist(f.setAside(CopyOf(name), err)),
			fsutil.IgnoreNotExist(f.setAside(name, err)))
	}
	if len(copies) > 0 {
		record = copies[0]
	}
	return record, err
}
