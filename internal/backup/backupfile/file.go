package backupfile

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// maxScryptWorkFactor limits the memory that a file's header can demand to 1 GiB. age uses 18.
const maxScryptWorkFactor = 20

// File is a backup that can be read several times. Every reading is authenticated with the same file
// key, so a file that is modified after it was verified is rejected.
type File struct {
	content io.ReaderAt
	size    int64
	fileKey []byte
}

// Open decrypts the header of a backup with one of the identities.
func Open(content io.ReaderAt, size int64, identities ...age.Identity) (*File, error) {
	const maxHeaderBytes = 1 << 20
	header, err := age.ExtractHeader(io.NewSectionReader(content, 0, min(size, maxHeaderBytes)))
	if err != nil {
		// The cause is omitted because it quotes the file, which may be a key that was passed by mistake.
		return nil, Corrupt(errors.New("it does not start with an age header"))
	}
	for _, id := range identities {
		if passphrase, ok := id.(*age.ScryptIdentity); ok {
			passphrase.SetMaxWorkFactor(maxScryptWorkFactor)
		}
	}
	fileKey, err := age.DecryptHeader(header, identities...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, invalid(ReasonWrongKey, "pass the --passphrase-file that made the backup, or the --identity-file of one of its recipients",
			"cannot decrypt the backup with this key")
	} else if err != nil {
		return nil, Corrupt(err)
	}
	return &File{content: content, size: size, fileKey: fileKey}, nil
}

// Read checks the whole backup, and passes its contents to v as it goes. They may be incomplete if it
// returns an error.
func (f *File) Read(ctx context.Context, v Visitor) (Summary, error) {
	encrypted := bucket.ContextReader(ctx, io.NewSectionReader(f.content, 0, f.size))
	var s Summary
	decrypted, err := age.Decrypt(encrypted, age.NewInjectedFileKeyIdentity(f.fileKey))
	if err != nil {
		err = Corrupt(err)
	} else {
		s, err = read(decrypted, v)
	}
	if err != nil && ctx.Err() != nil {
		err = ctx.Err()
	}
	s.SizeBytes = f.size
	return s, err
}

// AddVolumes writes the volumes of the backup with the given summary, and returns its record.
type AddVolumes func(Summary, *VolumeWriter) (*pb.BackupRecord, error)

// Save decrypts a backup with sessionKey, adds its volumes unless add is nil, and writes it to path encrypted for the
// recipients, of which there must be at least one. It replaces path only after it has read the new file back and verified it.
func Save(ctx context.Context, path string, backup io.Reader, sessionKey age.Identity, add AddVolumes, recipients ...age.Recipient) (s Summary, err error) {
	removeAbandoned(filepath.Dir(path))
	var lock *os.File // separate from out, which is closed before it is renamed
	defer func() { _ = lock.Close() }()
	err = fsutil.Write(path, func(out *os.File) error {
		lock, _ = fsutil.OpenLocked(out.Name(), fsutil.TryLock) // if locks fail, removeAbandoned removes nothing
		decrypted, err := age.Decrypt(backup, sessionKey)
		if err != nil {
			return err
		}
		first := &keyRecorder{Recipient: recipients[0]}
		encrypted, err := age.Encrypt(out, append([]age.Recipient{first}, recipients[1:]...)...)
		if err != nil {
			return err
		}
		if err := copyWithVolumes(encrypted, decrypted, add); err != nil {
			return err
		}
		if err := encrypted.Close(); err != nil {
			return err
		}
		size, err := out.Seek(0, io.SeekCurrent)
		if err == nil {
			s, err = (&File{content: out, size: size, fileKey: first.fileKey}).Read(ctx, Visitor{
				Volume: func(string, io.Reader) error { return nil },
			})
		}
		return err
	})
	return s, err
}

// copyWithVolumes copies a compressed backup, and appends a second archive.
func copyWithVolumes(dst io.Writer, backup io.Reader, add AddVolumes) error {
	out := &errorKeeper{Writer: dst}
	s, err := read(io.TeeReader(backup, out), Visitor{})
	if err != nil || add == nil {
		return cmp.Or(out.err, err)
	}
	volumes, err := newVolumeWriter(dst, s.Time)
	if err != nil {
		return err
	}
	record, err := add(s, volumes)
	if err != nil {
		return err
	}
	return volumes.finish(record)
}

// keyRecorder remembers the file key, so that a file can be verified without a recipient's private key.
type keyRecorder struct {
	age.Recipient
	fileKey []byte
}

// WrapWithLabels implements [age.RecipientWithLabels].
func (r *keyRecorder) WrapWithLabels(fileKey []byte) ([]*age.Stanza, []string, error) {
	r.fileKey = fileKey
	if labeled, ok := r.Recipient.(age.RecipientWithLabels); ok {
		return labeled.WrapWithLabels(fileKey)
	}
	stanzas, err := r.Wrap(fileKey)
	return stanzas, nil, err
}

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
