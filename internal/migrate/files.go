package migrate

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// files holds the entries of a role's directory by name, with the content of those that a step may edit or rename.
type files map[string][]byte

// readFiles lists dir. It does not look into subdirectories, which can hold volumes.
func readFiles(dir string) (files, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	f := files{}
	for _, e := range entries {
		name := e.Name()
		f[name] = nil
		if e.IsDir() || !slices.Contains([]string{".json", ".pem", ".port"}, filepath.Ext(strings.TrimSuffix(name, ".1"))) {
			continue
		}
		if f[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func (f files) has(name string) bool {
	_, ok := f[name]
	return ok
}

func (f files) remove(names ...string) {
	for _, name := range names {
		delete(f, name)
	}
}

func (f files) rename(name, newName string) {
	if f.has(name) {
		f[newName] = f[name]
		delete(f, name)
	}
}

// differences returns the sorted names of f's entries that other lacks, or has with another content.
func (f files) differences(other files) (names []string) {
	for name, content := range f {
		if !other.has(name) || !bytes.Equal(content, other[name]) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
