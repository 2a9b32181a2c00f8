package credential

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
)

// File names in the credential directory of a caller or service.
const (
	FileKey     = "key.pem"    // unchanged by renewal
	FileCert    = "cert.pem"   // the leaf certificate, followed by any intermediates
	FileBundle  = "bundle.pem" // trusted certificate authorities
	FileManaged = "managed"    // present if a host or `fairlead identity attest` renews the credential
)

// defaultFileNames applies to the credentials of applications: the caller and service roles.
var defaultFileNames = FileNames{Key: FileKey, Cert: FileCert, Bundle: FileBundle, publicCerts: true}

// FileNames names the files that store a credential. If Bundle is empty, the Cert file has the format
// of [Combine]. TLS peers then receive the intermediates or, if there are none, the CA certificates.
type FileNames struct {
	Key, Cert, Bundle string

	publicCerts bool // other users may have access to Cert and Bundle
}

// Files holds the PEM contents of a credential's files.
type Files struct {
	Key, Cert, Bundle []byte
	Owner             *Owner // who will own the written files; nil means the current user
	Managed           bool   // also write the marker file that says another process renews the credential
	// Disposable skips the wait for the disk. It suits an instance's files: a power cut also ends the instance, and its
	// successor gets new ones.
	Disposable bool
}

// Owner identifies a local user.
type Owner struct{ UID, GID int }

// Read loads and validates the credential in dir. A missing file is reported as ErrNotFound.
func (n FileNames) Read(dir string) (*Credential, error) {
	var parts [3][]byte
	for i, name := range []string{n.Key, n.Cert, n.Bundle} {
		if name == "" {
			continue
		}
		read := ReadPrivate
		if n.publicCerts && (name != n.Key || inPodVolume(filepath.Join(dir, name))) {
			read = os.ReadFile
		}
		content, err := read(filepath.Join(dir, name))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%w: %s is missing", ErrNotFound, name)
		}
		if err != nil {
			return nil, err
		}
		parts[i] = content
	}
	return n.Parse(Files{Key: parts[0], Cert: parts[1], Bundle: parts[2]})
}

// inPodVolume reports whether Kubernetes provides a file. Only the pod can see it, and it belongs to root, so the
// pod's user needs the permissions of others.
func inPodVolume(path string) bool {
	target, _ := os.Readlink(path)
	return target == filepath.Join("..data", filepath.Base(path))
}

// ReadPrivate reads a file, and fails if users other than its owner have access to it.
func ReadPrivate(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if mode := info.Mode().Perm(); fsutil.OpenToOthers(mode) {
		return nil, fmt.Errorf("%s is accessible to other users (mode %04o): run chmod 600 on it, "+
			"or replace the identity if it may have been read", path, mode)
	}
	return os.ReadFile(path)
}

// Write validates f and stores it in dir, which is created if necessary. Each file is replaced
// atomically, and the certificate is written last.
func (n FileNames) Write(dir string, f Files) error {
	mode := fs.FileMode(0o700)
	if f.Owner != nil {
		mode = 0o711 // the owner of the files does not own the directory
	}
	_, err := n.Parse(f)
	if err == nil {
		err = os.MkdirAll(dir, mode)
	}
	if err != nil {
		return fmt.Errorf("cannot write the identity to %s: %w", dir, err)
	}
	write := fsutil.Write
	if f.Disposable {
		write = fsutil.Replace
	}
	contents := [][]byte{[]byte("renewed by the process that wrote it\n"), f.Key, f.Bundle, f.Cert}
	for i, name := range []string{FileManaged, n.Key, n.Bundle, n.Cert} {
		if name == "" || name == FileManaged && !f.Managed {
			continue
		}
		err := write(filepath.Join(dir, name), func(tmp *os.File) error {
			if _, err := tmp.Write(contents[i]); err != nil || f.Owner == nil {
				return err
			}
			return tmp.Chown(f.Owner.UID, f.Owner.GID)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// Write validates the credential and stores it in dir under the default file names.
func (f Files) Write(dir string) error { return defaultFileNames.Write(dir, f) }

// Parse validates the credential.
func (f Files) Parse() (*Credential, error) { return defaultFileNames.Parse(f) }

// Load reads and validates the credential of a caller or service.
func Load(dir string) (Files, error) {
	c, err := defaultFileNames.Read(dir)
	if err != nil {
		return Files{}, fmt.Errorf("cannot read the identity in %s: %w", dir, err)
	}
	return c.files, nil
}

// Exists reports whether dir contains a key, certificate or CA bundle under its default file name.
func Exists(dir string) (bool, error) {
	for _, name := range []string{FileKey, FileCert, FileBundle} {
		if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return err == nil, err
		}
	}
	return false, nil
}
