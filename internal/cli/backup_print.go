package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

// receiveEach passes on the messages of a stream that a call has returned with err, and closes it.
func receiveEach[M any](stream *connect.ServerStreamForClient[M], err error, receive func(*M) error) error {
	if err != nil {
		return apiError(err)
	}
	defer stream.Close()
	for stream.Receive() {
		if err := receive(stream.Msg()); err != nil {
			return err
		}
	}
	err = apiError(stream.Err())
	if isUnreachable(err) {
		return &unreachableError{errors.New("the control plane stopped answering before the command finished. Earlier backups are unharmed, " +
			"and `fairlead get backups` lists a new one only if it is complete")}
	}
	return err
}

// backupProgress rewrites one line on a terminal, and otherwise prints one now and then.
type backupProgress struct {
	w       io.Writer
	printed time.Time
}

func newBackupProgress(c *invocation) *backupProgress {
	return &backupProgress{w: c.env.Stderr, printed: time.Now()}
}

var backupSteps = map[pb.BackupProgress_Step]string{
	pb.BackupProgress_STEP_UNSPECIFIED:       "Waiting for another backup or drill",
	pb.BackupProgress_STEP_OPENING:           "Opening the repository",
	pb.BackupProgress_STEP_CLUSTER:           "Copying the store, keys and artifacts",
	pb.BackupProgress_STEP_PREPARING_VOLUMES: "Making a consistent copy of the volumes",
	pb.BackupProgress_STEP_VOLUME:            "Copying volume ",
	pb.BackupProgress_STEP_CHECKING:          "Verifying",
	pb.BackupProgress_STEP_PRUNING:           "Deleting old backups",
}

func (b *backupProgress) show(p *pb.BackupProgress) {
	interval, end := 5*time.Second, "\n"
	if isTerminal(b.w) {
		interval, end = 100*time.Millisecond, ""
	}
	beginsStep := p != nil && p.GetDoneBytes() == 0 && isTerminal(b.w)
	if time.Since(b.printed) < interval && !beginsStep {
		return
	}
	b.printed = time.Now()
	text := backupSteps[p.GetStep()] + sanitize(p.GetVolume())
	if total := p.GetTotalBytes(); total > 0 {
		text += fmt.Sprintf(": %d%% of %s", min(100, 100*p.GetDoneBytes()/total), formatBytes(total))
	} else if p.GetDoneBytes() > 0 {
		text += ": " + formatBytes(p.GetDoneBytes())
	}
	b.clear()
	fmt.Fprint(b.w, text, end)
}

func (b *backupProgress) clear() {
	if isTerminal(b.w) {
		writeControl(b.w, "\r\x1b[K")
	}
}

// backupReport is what the commands print about a backup.
type backupReport struct {
	backupfile.Summary
	record    *pb.BackupRecord // nil for a file of an earlier release
	pruned    []string
	noVolumes bool // the user has omitted them
}

func copyMethodText(c *pb.VolumeCopy) string {
	paused := ", writer paused " + formatDuration(c.GetPause().AsDuration())
	switch c.GetMethod() {
	case pb.VolumeCopy_METHOD_COMMAND:
		return "backup command of " + orDash(c.GetRevision())
	case pb.VolumeCopy_METHOD_SNAPSHOT:
		return "file system snapshot" + paused
	case pb.VolumeCopy_METHOD_TWO_PASSES:
		return "two passes" + paused
	case pb.VolumeCopy_METHOD_IDLE:
		return "copy, no writer"
	}
	return "-"
}

var omissionTexts = map[pb.OmittedVolume_Reason]string{
	pb.OmittedVolume_REASON_EXCLUDED:         "it is excluded",
	pb.OmittedVolume_REASON_KUBERNETES_CLAIM: "it is a claim; back it up in Kubernetes",
	pb.OmittedVolume_REASON_DECLARED:         "hosts declare it; back up that storage",
}

func printBackupVolumes(p *printer, volumes []*pb.VolumeCopy, omitted []*pb.OmittedVolume) {
	if len(volumes) > 0 {
		printRows(p, "VOLUME HOST SIZE METHOD", volumes, func(c *pb.VolumeCopy) []string {
			return []string{c.GetVolume(), c.GetHost(), formatBytes(c.GetSizeBytes()), copyMethodText(c)}
		})
	}
	for _, c := range volumes {
		if c.GetCommandFailure() != "" {
			p.line("Volume %s has only the files that were on disk, because a command has failed.", c.GetVolume())
		}
	}
	if slices.ContainsFunc(volumes, func(c *pb.VolumeCopy) bool { return c.GetPause() != nil }) {
		p.line("A copy has only what programs had written to disk. Redis and Valkey are told to save first.")
	}
	for _, o := range omitted {
		p.line("Volume %s is not in the backup: %s.", o.GetVolume(), omissionTexts[o.GetReason()])
	}
}

// printBackupRecord describes a backup under a heading that has a verb for its location.
func printBackupRecord(p *printer, r *pb.BackupRecord, heading string) {
	p.line(heading, r.GetLocation())
	p.line("  ID:    %s", r.GetId())
	p.line("  Time:  %s", formatTime(r.GetTime()))
	p.line("  Size:  %s, of which %s was new", formatBytes(r.GetSizeBytes()), formatBytes(r.GetWrittenBytes()))
	printBackupVolumes(p, r.GetVolumes(), r.GetOmitted())
}

// listBackups shows the named schedule, or else the latest backups.
func listBackups(c *invocation, cl *client, name string) error {
	if name != "" {
		return showResources(c, cl, ref{apikind.Lookup(kindBackupSchedule), name})
	}
	return callAndPrint(c, cl.schedules.ListBackups, &pb.ListBackupsRequest{}, func(m *pb.ListBackupsResponse) {
		ifEmpty := "No backups found. To schedule them, run: fairlead set backup/nightly schedule='0 3 * * *' to=URL passphrase=@FILE"
		printList(c.out, "ID TIME SCHEDULE SIZE NEW VOLUMES LOCATION", ifEmpty, m.GetBackups(), func(r *pb.BackupRecord) []string {
			var names []string
			for _, v := range r.GetVolumes() {
				names = append(names, v.GetVolume())
			}
			schedule := orDash(r.GetSchedule())
			if r.GetUndo() {
				schedule += " (undo)"
			}
			return []string{
				r.GetId(), formatTime(r.GetTime()), schedule, formatBytes(r.GetSizeBytes()), formatBytes(r.GetWrittenBytes()),
				orDash(strings.Join(names, ",")), r.GetLocation(),
			}
		})
		printIfSet(c.out, "These volumes have no recent backup: %s", strings.Join(m.GetUnprotectedVolumes(), ", "))
	})
}
