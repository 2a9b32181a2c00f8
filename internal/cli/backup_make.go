package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

type backupCmd struct {
	To             string         `arg:"" name:"file|dir/|url|backup/name" help:"A file, which only a verified backup replaces; a directory or s3://NAME[/PREFIX], which holds incremental backups; or a schedule to run now."`
	Recipient      []string       `placeholder:"KEY" help:"Encrypt a file for this age public key, from age-keygen. Repeatable."`
	PassphraseFile string         `placeholder:"FILE" help:"Encrypt with the passphrase in this file instead."`
	Keep           options.Period `placeholder:"PERIOD" help:"Then delete the backups in the directory or bucket that are older than this, such as 14d, except the latest three."`
	Exclude        []string       `xor:"volumes" placeholder:"VOLUME" help:"Omit this volume. Repeatable."`
	NoVolumes      bool           `xor:"volumes" help:"Omit all volumes. Such a backup needs no leader."`
	NoBucket       bool           `help:"Omit uploaded programs and the sealed audit log, for a bucket that survives on its own."`
	Drill          bool           `help:"With backup/NAME, restore its latest backup into scratch space instead of making one."`
}

// isRepository reports whether a backup's location is a restic repository rather than a file.
func isRepository(location string) bool {
	info, err := os.Stat(location)
	return s3.IsURL(location) || err == nil && info.IsDir() || location != "" && os.IsPathSeparator(location[len(location)-1])
}

// scheduleName returns the name in backup/NAME, or "".
func scheduleName(text string) string {
	if r, bare, err := parseRef(text); err == nil && !bare && r.kind != nil && r.kind.GetName() == kindBackupSchedule {
		return r.name
	}
	return ""
}

const kindBackupSchedule = "BackupSchedule"

func (cmd *backupCmd) Run(c *invocation) error {
	c.allowGrace(undoGrace)
	hasKey := len(cmd.Recipient) > 0 || cmd.PassphraseFile != ""
	if name := scheduleName(cmd.To); name != "" && !hasKey {
		return cmd.runSchedule(c, name)
	}
	if cmd.Drill {
		return errcode.New(errcode.Invalid, "to verify another backup, run `fairlead cluster restore SOURCE --dry-run`", "--drill needs backup/NAME, and no key")
	}
	prepare := cmd.prepareFile
	if isRepository(cmd.To) {
		prepare = cmd.prepareRepository
	}
	save, err := prepare()
	if err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	if err := cmd.resolveExclusions(c, cl); err != nil {
		return err
	}
	progress := newBackupProgress(c)
	saved, err := save(c.ctx, cl, cmd.job(cl, progress.show))
	progress.clear()
	if saved.Record == nil {
		return wrapUnavailable(err)
	}
	confirmation := &pb.ConfirmBackupRequest{Id: saved.ID, Backup: saved.Record, Pruned: saved.pruned}
	if _, err := cl.backups.ConfirmBackup(c.ctx, confirmation); err != nil {
		fmt.Fprintln(c.env.Stderr, "warning: the backup is complete, but the cluster has not recorded it: "+sanitize(apiError(err).Error()))
	}
	_, flaw := backupset.CommandFailures(saved.Record)
	report := backupReport{Summary: saved.Summary, record: saved.Record, pruned: saved.pruned, noVolumes: cmd.NoVolumes}
	return cmp.Or(printBackup(c, report, "Wrote and verified "+saved.location+".", ""), err, flaw)
}

// savedBackup is a backup that is complete.
type savedBackup struct {
	backupset.Result
	location string
	pruned   []string
}

// saveFunc makes a backup. It returns one with an error if only pruning has failed.
type saveFunc func(context.Context, *client, backupset.Job) (savedBackup, error)

func (cmd *backupCmd) prepareFile() (saveFunc, error) {
	recipients, err := cmd.recipients()
	if err != nil {
		return nil, err
	}
	if cmd.Keep != 0 {
		return nil, errcode.New(errcode.Invalid, "name a directory or an S3 URL", "--keep does not apply to a file, which holds one backup")
	}
	return func(ctx context.Context, _ *client, j backupset.Job) (savedBackup, error) {
		result, err := j.SaveFile(ctx, cmd.To, recipients...)
		if errcode.HasReason(err, backupfile.ReasonCorrupt) { // its code and hint are meant for a restore
			err = errors.New(err.Error())
		}
		if err != nil {
			err = fmt.Errorf("%s was not changed: %w", cmd.To, err)
		}
		return savedBackup{Result: result, location: cmd.To}, err
	}, checkBackupPath(cmd.To)
}

func (cmd *backupCmd) prepareRepository() (saveFunc, error) {
	if len(cmd.Recipient) > 0 || cmd.PassphraseFile == "" {
		return nil, errcode.New(errcode.Invalid, "pass --passphrase-file; --recipient works only with a file",
			"a backup in a directory or in S3 is encrypted with a passphrase")
	}
	passphrase, err := readNewPassphrase(cmd.PassphraseFile)
	at := restic.Location{Address: cmd.To}
	return func(ctx context.Context, cl *client, j backupset.Job) (saved savedBackup, _ error) {
		info, err := cl.admin.GetInfo(ctx, &pb.GetInfoRequest{})
		if err != nil {
			return saved, apiError(err)
		}
		j.Progress.Step(pb.BackupProgress_STEP_OPENING)
		repository, err := backupset.OpenForWriting(ctx, at, passphrase, info.GetIncarnation(), true)
		if err != nil {
			return saved, err
		}
		result, err := repository.Save(ctx, j)
		if err != nil {
			return saved, err
		}
		pruned, err := repository.Prune(ctx, time.Duration(cmd.Keep), j.Progress)
		return savedBackup{result, at.String(), pruned}, err
	}, cmp.Or(err, at.Check())
}

// job returns a backup that gets its contents through the API.
func (cmd *backupCmd) job(cl *client, progress backupset.Progress) backupset.Job {
	j := backupset.Job{Progress: progress}
	j.Cluster = func(ctx context.Context, w io.Writer, recipient *age.X25519Recipient) error {
		stream, err := cl.backups.CreateBackup(ctx, &pb.CreateBackupRequest{Recipient: recipient.String(), OmitBucket: cmd.NoBucket})
		return receiveEach(stream, err, func(m *pb.CreateBackupResponse) error {
			_, err := w.Write(m.GetData())
			return err
		})
	}
	if !cmd.NoVolumes {
		j.Volumes = func(ctx context.Context, receive func(*pb.CopyVolumesResponse) error) error {
			stream, err := cl.backups.CopyVolumes(ctx, &pb.CopyVolumesRequest{Exclude: cmd.Exclude})
			return receiveEach(stream, err, receive)
		}
	}
	return j
}

// resolveExclusions gives each excluded volume its full name, and refuses one that does not exist.
func (cmd *backupCmd) resolveExclusions(c *invocation, cl *client) error {
	if len(cmd.Exclude) == 0 {
		return nil
	}
	for i, name := range cmd.Exclude {
		volume := volumeArg{Name: name}
		if err := volume.resolve(c, cl, false); err != nil {
			return err
		}
		cmd.Exclude[i] = volume.Name
	}
	list, err := cl.volumes.ListVolumes(c.ctx, &pb.ListVolumesRequest{})
	if err != nil {
		return apiError(err)
	}
	return backupset.CheckExclusions(cmd.Exclude, wire.MapSlice(list.GetVolumes(), (*pb.VolumeStatus).GetName))
}

func (cmd *backupCmd) runSchedule(c *invocation, name string) error {
	if cmd.Keep != 0 || len(cmd.Exclude) > 0 || cmd.NoVolumes || cmd.NoBucket {
		return errcode.New(errcode.Invalid, "change it with `fairlead set backup/"+name+"`", "a schedule has its own settings, and takes no flag but --drill")
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	record, err := runBackup(c, cl, &pb.RunBackupRequest{Schedule: name, Drill: cmd.Drill})
	if err != nil {
		return err
	}
	return printMessage(c.out, record, func(r *pb.BackupRecord) {
		if cmd.Drill {
			printBackupRecord(c.out, r, "Restored the latest backup in %s into scratch space, and verified it.")
		} else {
			printBackupRecord(c.out, r, "Wrote and verified %s.")
		}
	})
}

// runBackup makes the leader run a schedule, and shows its progress.
func runBackup(c *invocation, cl *client, req *pb.RunBackupRequest) (record *pb.BackupRecord, _ error) {
	progress := newBackupProgress(c)
	defer progress.clear()
	stream, err := cl.schedules.RunBackup(c.ctx, req)
	err = receiveEach(stream, err, func(m *pb.RunBackupResponse) error {
		progress.show(m.GetProgress())
		record = m.GetBackup()
		return nil
	})
	return record, err
}

// awaitFirstBackup waits for the backup that proves a schedule's settings. It exits with ExitFailed if that fails.
func awaitFirstBackup(c *invocation, cl *client, name string, limit time.Duration) error {
	limited := *c
	if limit > 0 {
		var cancel context.CancelFunc
		limited.ctx, cancel = context.WithTimeout(c.ctx, limit)
		defer cancel()
	}
	record, err := runBackup(&limited, cl, &pb.RunBackupRequest{Schedule: name, OnlyFirst: true})
	switch {
	case err != nil && limited.ctx.Err() != nil:
		fmt.Fprintf(c.env.Stderr, "backup/%s is stored, and its backup continues; to check, run: fairlead status backup/%[1]s\n", name)
		return exitError{ExitFailed}
	case err != nil:
		fmt.Fprintf(c.env.Stderr, "backup/%s is stored, but its backup failed: %s\n", name, sanitize(err.Error()))
		if hint := errcode.HintOf(err); hint != "" {
			fmt.Fprintln(c.env.Stderr, "hint: "+sanitize(hint))
		}
		return exitError{ExitFailed}
	case c.out.isTable() && record != nil:
		sanitizeFields(record)
		printBackupRecord(c.out, record, "The latest backup is in %s.")
	}
	return nil
}

func (cmd *backupCmd) recipients() (all []age.Recipient, err error) {
	if (len(cmd.Recipient) == 0) == (cmd.PassphraseFile == "") {
		return nil, errcode.New(errcode.Invalid, "pass either --recipient with a public key from age-keygen, or --passphrase-file",
			"a backup contains the cluster's private keys, and needs one way to encrypt them")
	}
	if cmd.PassphraseFile != "" {
		passphrase, err := readNewPassphrase(cmd.PassphraseFile)
		if err != nil {
			return nil, err
		}
		recipient, err := age.NewScryptRecipient(passphrase)
		return []age.Recipient{recipient}, err
	}
	for i, text := range cmd.Recipient {
		//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
		parsed, err := age.ParseRecipients(strings.NewReader(text))
		if err != nil { // the value is not quoted, because it may be a private key
			return nil, errcode.New(errcode.Invalid, "use the public key that age-keygen prints, which starts with age1",
				"recipient %d is not an age public key", i+1)
		}
		all = append(all, parsed...)
	}
	_, err = age.Encrypt(io.Discard, all...)
	return all, errcode.Wrap(errcode.Invalid, "use recipients of one type", err)
}

func readNewPassphrase(path string) (string, error) {
	passphrase, err := readPassphrase(path)
	if err == nil && len(strings.TrimSpace(passphrase)) < backupset.MinPassphraseBytes {
		return "", errcode.New(errcode.Invalid, "create one with `openssl rand -base64 24`",
			"the passphrase must have at least %d characters", backupset.MinPassphraseBytes)
	}
	return passphrase, err
}

// checkBackupPath refuses a path that cannot be replaced by a rename, or that should not be.
func checkBackupPath(path string) error {
	const hint = "name a regular file in a directory that exists"
	if st, err := os.Lstat(path); path == "-" || err == nil && !st.Mode().IsRegular() {
		return errcode.New(errcode.Invalid, hint, "cannot write the backup to %s: it is not a regular file", path)
	}
	if st, err := os.Stat(filepath.Dir(path)); err != nil || !st.IsDir() {
		return errcode.New(errcode.Invalid, hint, "cannot write the backup to %s: %w", path, cmp.Or(err, errors.New("its parent is not a directory")))
	}
	return backupfile.CheckReplaceable(path)
}
