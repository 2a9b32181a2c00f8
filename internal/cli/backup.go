package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"connectrpc.com/connect"
	"filippo.io/age"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
)

const minPassphraseBytes = 12

type backupCmd struct {
	File           string   `arg:"" help:"File to write. An existing one is replaced only by a verified backup."`
	Recipient      []string `placeholder:"KEY" help:"Encrypt for this age public key, from age-keygen. Repeatable."`
	PassphraseFile string   `placeholder:"FILE" help:"Encrypt with the passphrase in this file instead."`
	NoBucket       bool     `help:"Omit uploaded programs and the sealed audit log, for a bucket that survives on its own."`
}

func (cmd *backupCmd) Run(c *invocation) error {
	recipients, err := cmd.recipients()
	if err != nil {
		return err
	}
	if err := checkBackupPath(cmd.File); err != nil {
		return err
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	// The server encrypts for a key that exists only in this process, so it never learns a passphrase.
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	session, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	stream, err := cl.backups.CreateBackup(c.ctx, &fairleadv1.CreateBackupRequest{
		Recipient: session.Recipient().String(), OmitBucket: cmd.NoBucket,
	})
	if err != nil {
		return apiError(err)
	}
	defer stream.Close()
	summary, err := backupfile.Save(c.ctx, cmd.File, &backupReader{stream: stream}, session, recipients...)
	if stream.Err() != nil {
		return apiError(stream.Err())
	} else if err != nil {
		// The code and hint of a corrupt backup are meant for a restore.
		return fmt.Errorf("%s was not changed: %v", cmd.File, err)
	}
	if _, err := cl.backups.ConfirmBackup(c.ctx, &fairleadv1.ConfirmBackupRequest{Id: summary.ID}); err != nil {
		fmt.Fprintln(c.env.Stderr, "warning: the backup is complete, but the metric of the last backup was not updated: "+sanitize(apiError(err).Error()))
	}
	return printBackup(c, summary, "Wrote and verified "+cmd.File+".", "")
}

func (cmd *backupCmd) recipients() (all []age.Recipient, err error) {
	if (len(cmd.Recipient) == 0) == (cmd.PassphraseFile == "") {
		return nil, errcode.New(errcode.Invalid, "pass either --recipient with a public key from age-keygen, or --passphrase-file",
			"a backup contains the cluster's private keys, and needs one way to encrypt them")
	}
	if cmd.PassphraseFile != "" {
		passphrase, err := readPassphrase(cmd.PassphraseFile)
		if err != nil {
			return nil, err
		}
		if len(passphrase) < minPassphraseBytes {
			return nil, errcode.New(errcode.Invalid, "create one with `openssl rand -base64 24`",
				"the passphrase must have at least %d characters", minPassphraseBytes)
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

func readPassphrase(path string) (string, error) {
	content, err := os.ReadFile(path)
	passphrase := strings.TrimRight(string(content), "\r\n")
	if err == nil && (passphrase == "" || strings.ContainsAny(passphrase, "\r\n")) {
		err = fmt.Errorf("%s must have exactly one line", path)
	}
	if err != nil {
		return "", errcode.New(errcode.Invalid, "check --passphrase-file", "cannot read the passphrase: %w", err)
	}
	return passphrase, nil
}

// backupReader joins the messages of a backup's stream.
type backupReader struct {
	stream *connect.ServerStreamForClient[fairleadv1.CreateBackupResponse]
	unread []byte
}

func (r *backupReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		if !r.stream.Receive() {
			return 0, cmp.Or(r.stream.Err(), io.EOF)
		}
		r.unread = r.stream.Msg().GetData()
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

type restoreCmd struct {
	File           string `arg:"" help:"File that 'fairlead cluster backup' wrote."`
	IdentityFile   string `placeholder:"FILE" help:"Decrypt with the age private key in this file."`
	PassphraseFile string `placeholder:"FILE" help:"Decrypt with the passphrase in this file instead."`
	DryRun         bool   `help:"Only verify and describe the file. The control plane may be running."`
	Replace        bool   `help:"Replace a store that is not empty. Every change since the backup is lost, except those that restrict access."`
	Confirm        bool   `help:"Also do what 'fairlead cluster confirm' does: open the tokens, public services and exclusive instances that no surviving record vouches for."`
	Store          string `env:"FAIRLEAD_STORE" placeholder:"URL" help:"PostgreSQL URL: postgres://USER@HOST/DATABASE. Default: SQLite in the data directory."`
	Bucket         string `placeholder:"DIR|URL" help:"The control plane's bucket: a directory or s3://NAME[/PREFIX]. Default: bucket/ in the data directory."`
	ReplaceBucket  bool   `name:"new-bucket" help:"Use --bucket although the backup records another S3 bucket, or another cluster has used this one. That cluster's artifacts will be deleted."`
	HistoryLock    string `enum:"auto,off,governance,compliance" default:"auto" help:"S3 Object Lock mode for the restored audit log: ${enum}."`
	CADir          string `name:"ca-dir" placeholder:"DIR" help:"Directory of the certificate authority (CA). Default: ca/ in the data directory."`
	SecretKeyFile  string `placeholder:"FILE" help:"Key that encrypts secrets in the store. Default: secret.key in the data directory."`

	Region options.RegionName `placeholder:"NAME" help:"Refuse a backup of any other region."`
}

func (cmd *restoreCmd) Run(c *invocation) error {
	identities, err := cmd.identities()
	if err != nil {
		return err
	}
	const hint = "name a file that `fairlead cluster backup` wrote"
	st, err := os.Stat(cmd.File)
	if err != nil || !st.Mode().IsRegular() {
		return errcode.New(errcode.Invalid, hint, "cannot read the backup: %w", cmp.Or(err, fmt.Errorf("%s is not a regular file", cmd.File)))
	}
	content, err := os.Open(cmd.File)
	if err != nil {
		return errcode.New(errcode.Invalid, hint, "cannot read the backup: %w", err)
	}
	defer content.Close()
	file, err := backupfile.Open(content, st.Size(), identities...)
	if err != nil {
		return err
	}
	summary, err := c.env.Roles.Restore(c.ctx, options.Restore{
		Process: processOptions(c, options.Process{LogLevel: "warn", LogFormat: "text"}), File: file, DryRun: cmd.DryRun, Replace: cmd.Replace,
		Confirm: cmd.Confirm,
		ControlPlane: options.ControlPlane{
			Store: cmd.Store, Bucket: cmd.Bucket, ReplaceBucket: cmd.ReplaceBucket, HistoryLock: cmd.HistoryLock,
			CADir: cmd.CADir, SecretKeyFile: cmd.SecretKeyFile, Region: cmd.Region,
		},
	})
	if err != nil {
		return wrapUnavailable(err)
	}
	if cmd.DryRun {
		return printBackup(c, summary, cmd.File+" is intact. Nothing was changed.", "")
	}
	return printBackup(c, summary, "Restored "+cmd.File+".", "Start the control plane with the same flags. A running `fairlead up` resumes by itself.")
}

func (cmd *restoreCmd) identities() ([]age.Identity, error) {
	if (cmd.IdentityFile == "") == (cmd.PassphraseFile == "") {
		return nil, errcode.New(errcode.Invalid, "pass either --identity-file or --passphrase-file", "a backup is encrypted, and needs one key")
	}
	if cmd.PassphraseFile != "" {
		passphrase, err := readPassphrase(cmd.PassphraseFile)
		if err != nil {
			return nil, err
		}
		identity, err := age.NewScryptIdentity(passphrase)
		return []age.Identity{identity}, err
	}
	const hint = "pass the file that age-keygen wrote"
	content, err := os.ReadFile(cmd.IdentityFile)
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "cannot read the private key: %w", err)
	}
	identities, err := age.ParseIdentities(strings.NewReader(string(content)))
	if err != nil {
		return nil, errcode.New(errcode.Invalid, hint, "%s does not hold an age private key", cmd.IdentityFile)
	}
	return identities, nil
}

// printBackup describes a backup between a heading and the next step, which may be empty.
func printBackup(c *invocation, s backupfile.Summary, heading, next string) error {
	if n := len(s.MissingArtifacts); n > 0 {
		fmt.Fprintf(c.env.Stderr, "warning: the backup lacks %d of the artifacts that revisions use, because they were not in the bucket; "+
			"deploy those programs again, or make a new backup if a revision was just deleted\n", n)
	}
	var suspended []*fairleadv1.SuspendedWork
	for _, w := range s.Suspended {
		suspended = append(suspended, &fairleadv1.SuspendedWork{Kind: w.Kind, Name: w.Name, Count: int64(w.Count)})
	}
	var trusted []*fairleadv1.RestoredTrust
	for _, t := range s.Trusted {
		trusted = append(trusted, &fairleadv1.RestoredTrust{Kind: t.Kind, Name: t.Name, User: t.User, Retired: t.Retired})
	}
	return printMessage(c.out, &fairleadv1.BackupSummary{
		Id: s.ID, Region: s.Region, Time: timestamppb.New(s.Time), Version: s.Version, DataFormat: int32(s.DataFormat), Engine: s.Engine,
		Ca: s.Roots[0], SecretKey: s.HasSecretKey, Documents: s.Documents, Artifacts: s.Artifacts, AuditSegments: s.AuditSegments,
		MissingArtifacts: s.MissingArtifacts, BucketOmitted: s.BucketOmitted, SizeBytes: s.SizeBytes, Suspended: suspended, Trusted: trusted,
		Access: restoredAccessProto(s),
	}, func(m *fairleadv1.BackupSummary) {
		var documents int64
		for _, n := range m.GetDocuments() {
			documents += n
		}
		contents := fmt.Sprintf("artifacts: %d, audit segments: %d", m.GetArtifacts(), m.GetAuditSegments())
		if m.GetBucketOmitted() {
			contents = "omitted"
		}
		c.out.line("%s", heading)
		for _, row := range [][2]string{
			{"Region", orDash(m.GetRegion())},
			{"Time", m.GetTime().AsTime().Format("2006-01-02 15:04:05 MST")},
			{"Version", fmt.Sprintf("%s (data format %d)", orDash(m.GetVersion()), m.GetDataFormat())},
			{"Store", fmt.Sprintf("%d documents from %s", documents, m.GetEngine())},
			{"Bucket", contents},
			{"CA", strings.Join(s.Roots, " and ")},
			{"Secret key", yesNo(m.GetSecretKey())},
			{"Size", formatBytes(m.GetSizeBytes())},
		} {
			c.out.line("  %-12s%s", row[0]+":", row[1])
		}
		printSuspendedWork(c, s.Suspended)
		printRestoredTrust(c, s.Trusted)
		printIfSet(c.out, "%s", next)
		printRestoredAccess(c, s)
	})
}

// printSuspendedWork lists what would repeat after a restore, with the commands that resume or drop it.
func printSuspendedWork(c *invocation, work []backupfile.SuspendedWork) {
	if len(work) == 0 {
		return
	}
	var rows [][]string
	for _, w := range work {
		repeats, resume, drop := countText(int32(w.Count), "task"), "queue requeue "+w.Name, "queue purge "+w.Name+" --failed"
		switch w.Kind {
		case backupfile.SuspendedSchedule:
			repeats, resume, drop = fmt.Sprintf("past times: %d", w.Count), "job resume "+w.Name, "job suspend "+w.Name
			if w.Count >= job.MaxUnfinishedRuns {
				repeats += " or more"
			}
		case backupfile.SuspendedRun:
			repeats, resume, drop = "up to "+repeats, "job resume "+job.JobOf(w.Name), "job cancel "+w.Name
		}
		rows = append(rows, []string{w.Kind, w.Name, repeats, "fairlead " + resume, "fairlead " + drop})
	}
	c.out.line("A restore suspends this work, because it may have been done since the backup. A resumed schedule skips past times.")
	c.out.printTable("KIND NAME WOULD-REPEAT TO-RESUME OTHERWISE", rows)
}

// printRestoredTrust lists the credentials that a restore may have brought back, with the commands that revoke them.
func printRestoredTrust(c *invocation, trusted []backupfile.Trust) {
	if len(trusted) == 0 {
		return
	}
	var rows [][]string
	for _, t := range trusted {
		name, revoke := t.Name, "fairlead cluster ca rotate, then fairlead cluster ca retire"
		switch t.Kind {
		case backupfile.TrustedToken:
			name, revoke = t.Name+" of "+t.User, "fairlead auth token revoke "+t.User+" "+t.Name
		case backupfile.TrustedPeer:
			revoke = "fairlead region peer remove " + t.Name
		}
		rows = append(rows, []string{t.Kind, name, revoke})
	}
	c.out.line("These are trusted as in the backup. If you have revoked one since, do so again once the control plane runs.")
	c.out.printTable("KIND NAME TO-REVOKE", rows)
	for _, t := range trusted {
		if t.Retired {
			c.out.line("Root %s was retired after the backup, and is trusted again. Roles with certificates of a newer root must rejoin.", t.Name)
		}
	}
}
