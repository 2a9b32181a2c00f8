package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
)

func readPassphrase(path string) (string, error) {
	content, err := userfile.Read(path, userfile.MaxSettingsBytes) // decoding it could lock the user out of earlier backups
	passphrase := strings.TrimRight(string(content), "\r\n")
	if err == nil && (passphrase == "" || strings.ContainsAny(passphrase, "\r\n")) {
		err = fmt.Errorf("%s must have exactly one line", path)
	}
	if err != nil {
		return "", errcode.New(errcode.Invalid, "check --passphrase-file", "cannot read the passphrase: %w", err)
	}
	return passphrase, nil
}

type restoreCmd struct {
	From string `arg:"" name:"file|dir|url" help:"Where 'fairlead cluster backup' or a schedule wrote the backup."`
	backupSourceFlags
	LostHosts []string `xor:"volumes" placeholder:"HOST" help:"Declare these hosts lost, or 'all'. Unless they connect, they are retired, and their volumes return from the backup. Volumes wait for any other host."`
	NoVolumes bool     `xor:"volumes" help:"Do not restore volumes, because their hosts have survived."`

	DryRun        bool   `help:"Only verify and describe the backup. The control plane may be running."`
	Replace       bool   `help:"Replace a store that is not empty. Every change since the backup is lost, except those that restrict access."`
	Confirm       bool   `help:"Also do what 'fairlead cluster confirm' does: open the tokens, public services and exclusive instances that no surviving record vouches for."`
	Store         string `env:"FAIRLEAD_STORE" placeholder:"URL" help:"PostgreSQL URL: postgres://USER@HOST/DATABASE. Default: SQLite in the data directory."`
	Bucket        string `placeholder:"DIR|URL" help:"The control plane's bucket: a directory or s3://NAME[/PREFIX]. Default: bucket/ in the data directory."`
	ReplaceBucket bool   `name:"new-bucket" help:"Use --bucket although the backup records another S3 bucket, or another cluster has used this one. That cluster's artifacts will be deleted."`
	HistoryLock   string `enum:"auto,off,governance,compliance" default:"auto" help:"S3 Object Lock mode for the restored audit log: ${enum}."`
	CADir         string `name:"ca-dir" placeholder:"DIR" help:"Directory of the certificate authority (CA). Default: ca/ in the data directory."`
	SecretKeyFile string `placeholder:"FILE" help:"Key that encrypts secrets in the store. Default: secret.key in the data directory."`

	Region options.RegionName `placeholder:"NAME" help:"Refuse a backup of any other region."`
}

func (cmd *restoreCmd) Run(c *invocation) error {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	progress := newBackupProgress(c)
	defer progress.clear()
	source, err := cmd.open(ctx, cmd.From, "")
	if err != nil {
		return err
	}
	file, err := source.Cluster(ctx, largeTempDir(), progress.show)
	if err != nil {
		return err
	}
	recorded := &recordedBackup{Backup: source}
	summary, err := c.env.Roles.Restore(c.ctx, options.Restore{
		Process: processOptions(c, options.Process{LogLevel: "warn", LogFormat: "text"}), File: file, DryRun: cmd.DryRun, Replace: cmd.Replace,
		Confirm: cmd.Confirm,
		ControlPlane: options.ControlPlane{
			Store: cmd.Store, Bucket: cmd.Bucket, ReplaceBucket: cmd.ReplaceBucket, HistoryLock: cmd.HistoryLock,
			CADir: cmd.CADir, SecretKeyFile: cmd.SecretKeyFile, Region: cmd.Region,
		},
		Volumes: recorded, NoVolumes: cmd.NoVolumes, Progress: progress.show, LostHosts: cmd.LostHosts,
	})
	if err == nil && cmd.DryRun && !cmd.NoVolumes {
		_, err = recorded.Volumes(ctx, progress.show, readWhole)
	}
	if err != nil {
		return wrapUnavailable(err)
	}
	progress.clear()
	report := backupReport{Summary: summary, noVolumes: cmd.NoVolumes}
	if !cmd.NoVolumes {
		report.record = recorded.record
	}
	name := cmd.From
	if isRepository(name) {
		name = "backup " + summary.ID + " in " + restic.Location{Address: name}.String()
	}
	if cmd.DryRun {
		return printBackup(c, report, name+" is intact. Nothing was changed.", "")
	}
	return printBackup(c, report, "Restored "+name+".", afterRestore(report))
}

// afterRestore returns the user's next step, and what then happens to the hosts and their volumes.
func afterRestore(r backupReport) string {
	lines := []string{"Start the control plane with the same flags. A running `fairlead up` resumes by itself."}
	if len(r.record.GetVolumes()) > 0 {
		lines = append(lines, "Each volume then returns from the backup, unless its host still has it.")
	}
	if n := r.Documents[preview.Kind.Name]; n > 0 {
		lines = append(lines, fmt.Sprintf("The backup's previews (%d) are deleted, because it lacks their volumes.", n))
	}
	lines = append(lines, "For a day, users with a scope cannot add host names, as for a preview. "+
		"Once you have added any that the backup lacks, end that with `fairlead cluster confirm --names`.")
	for _, host := range r.OtherHosts {
		var volumes []string
		for _, c := range r.record.GetVolumes() {
			if c.GetHost() == host {
				volumes = append(volumes, c.GetVolume())
			}
		}
		subject := "Host " + host
		if len(volumes) > 0 {
			subject += ", which has " + strings.Join(volumes, " and ") + ","
		}
		switch {
		case slices.Contains(r.LostHosts, host):
			lines = append(lines, subject+" is declared lost. Unless it connects, it is retired once the restore is confirmed.")
		case len(r.record.GetVolumes()) > 0:
			lines = append(lines, subject+" may have newer data, so the services that need a volume wait until it connects.",
				"If "+host+" has survived, and the control plane's address has changed, set its `control` to the new one, and restart it.",
				"If "+host+" is lost, run `fairlead cluster hosts retire "+host+"`, and the backup's copies are used.")
		}
	}
	return strings.Join(lines, "\n")
}

// printBackup describes a backup between a heading and the next step, which may be empty.
func printBackup(c *invocation, r backupReport, heading, next string) error {
	s, inRepository := r.Summary, r.record.GetClusterSnapshot() != ""
	if inRepository {
		s.SizeBytes = r.record.GetSizeBytes()
	}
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
		Volumes: r.record.GetVolumes(), OmittedVolumes: r.record.GetOmitted(), WrittenBytes: r.record.GetWrittenBytes(), Pruned: r.pruned,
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
		size := formatBytes(m.GetSizeBytes())
		if inRepository {
			size += ", of which " + formatBytes(m.GetWrittenBytes()) + " was new"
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
			{"Size", size},
		} {
			c.out.line("  %-12s%s", row[0]+":", row[1])
		}
		printBackupVolumes(c.out, m.GetVolumes(), m.GetOmittedVolumes())
		if s.Documents[service.KindVolume.Name] > 0 && (r.noVolumes || len(m.GetVolumes())+len(m.GetOmittedVolumes()) == 0) {
			c.out.line("This does not include the data of any volume.")
		}
		printIfSet(c.out, "Deleted %d older backups.", len(m.GetPruned()))
		printSuspendedWork(c, s.Suspended)
		printRestoredTrust(c, s.Trusted)
		for line := range strings.Lines(next) {
			c.out.line("%s", strings.TrimSpace(line))
		}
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
