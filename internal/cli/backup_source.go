package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

// backupSourceFlags select and decrypt a backup.
type backupSourceFlags struct {
	IdentityFile   string    `placeholder:"FILE" help:"Decrypt a file with the age private key in this one."`
	PassphraseFile string    `placeholder:"FILE" help:"Decrypt with the passphrase in this file instead."`
	At             sinceFlag `xor:"selection" placeholder:"TIME" help:"Use the last backup that began before this time: an age such as 6h or 2d, or an RFC 3339 time. Default: the latest."`
	ID             string    `xor:"selection" name:"id" placeholder:"ID" help:"Use the backup with this ID, from 'fairlead get backups'."`
}

func (f *backupSourceFlags) hasKey() bool { return f.IdentityFile != "" || f.PassphraseFile != "" }

// open returns the selected backup at a location, which must have the volume unless that is empty. It stays usable
// until ctx is done.
func (f *backupSourceFlags) open(ctx context.Context, location, volume string) (backupset.Backup, error) {
	if isRepository(location) {
		return f.openRepository(ctx, restic.Location{Address: location}, volume)
	}
	identities, err := f.identities()
	if err != nil {
		return nil, err
	}
	const hint = "name a file, a directory or an S3 URL that `fairlead cluster backup` or a schedule wrote to"
	st, err := os.Stat(location)
	if err != nil || !st.Mode().IsRegular() {
		return nil, errcode.New(errcode.Invalid, hint, "cannot read the backup: %w", cmp.Or(err, fmt.Errorf("%s is not a regular file", location)))
	}
	if f.At.set || f.ID != "" {
		return nil, errcode.New(errcode.Invalid, "omit --at and --id", "%s is a file, and holds only one backup", location)
	}
	content, err := os.Open(location)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "cannot read the backup: %w", err)
	}
	context.AfterFunc(ctx, func() { content.Close() })
	file, err := backupfile.Open(content, st.Size(), identities...)
	return backupset.FileBackup{File: file}, err
}

func (f *backupSourceFlags) openRepository(ctx context.Context, at restic.Location, volume string) (backupset.Backup, error) {
	if f.IdentityFile != "" || f.PassphraseFile == "" {
		return nil, errcode.New(errcode.Invalid, "pass --passphrase-file", "a backup in a directory or in S3 is encrypted with a passphrase")
	}
	passphrase, err := readPassphrase(f.PassphraseFile)
	if err := cmp.Or(err, at.Check()); err != nil {
		return nil, err
	}
	repository, err := backupset.OpenRepository(ctx, at, passphrase)
	if err != nil {
		return nil, wrapUnavailable(err)
	}
	selection := backupset.Selection{ID: f.ID, Volume: volume}
	if f.At.set {
		selection.At = f.At.timestamp(time.Now()).AsTime()
	}
	return repository.Find(ctx, selection)
}

func (f *backupSourceFlags) identities() ([]age.Identity, error) {
	if (f.IdentityFile == "") == (f.PassphraseFile == "") {
		return nil, errcode.New(errcode.Invalid, "pass either --identity-file or --passphrase-file", "a backup is encrypted, and needs one key")
	}
	if f.PassphraseFile != "" {
		passphrase, err := readPassphrase(f.PassphraseFile)
		if err != nil {
			return nil, err
		}
		identity, err := age.NewScryptIdentity(passphrase)
		return []age.Identity{identity}, err
	}
	const hint = "pass the file that age-keygen wrote"
	text, err := userfile.ReadText(f.IdentityFile)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "cannot read the private key: %w", err)
	}
	identities, err := age.ParseIdentities(strings.NewReader(text))
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "%s does not hold an age private key", f.IdentityFile)
	}
	return identities, nil
}

// recordedBackup remembers the record that reading the volumes reveals.
type recordedBackup struct {
	backupset.Backup
	record *pb.BackupRecord
}

func (b *recordedBackup) Volumes(ctx context.Context, p backupset.Progress, visit backupset.VolumeVisitor) (_ *pb.BackupRecord, err error) {
	b.record, err = b.Backup.Volumes(ctx, p, visit)
	return b.record, err
}

func readWhole(_ string, archive io.Reader) error {
	_, err := io.Copy(io.Discard, archive)
	return err
}

// largeTempDir returns a directory for a temporary file that may not fit in memory.
func largeTempDir() string {
	if info, err := os.Stat("/var/tmp"); err == nil && info.IsDir() && os.Getenv("TMPDIR") == "" {
		return "/var/tmp"
	}
	return os.TempDir()
}
