package cli

import (
	"context"
	"io"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type volumeRestoreCmd struct {
	volumeArg
	From string `placeholder:"SOURCE" help:"backup/NAME or, with a key, a file, a directory or an S3 URL. Default: the only schedule."`
	backupSourceFlags
	NoUndo bool `help:"Do not first add the volume's present data to the schedule's repository. Other sources need this flag."`
	DryRun bool `help:"Only say which backup would be used."`
}

func (cmd *volumeRestoreCmd) Run(c *invocation, cl *client) error {
	if err := cmd.resolve(c, cl, true); err != nil {
		return err
	}
	restore := cmd.fromSchedule
	if cmd.hasKey() || cmd.From != "" && scheduleName(cmd.From) == "" {
		restore = cmd.fromLocation
	}
	progress := newBackupProgress(c)
	result, err := restore(c, cl, progress.show)
	progress.clear()
	if err != nil {
		return err
	}
	return printMessage(c.out, result, func(m *pb.RestoreVolumeResponse) {
		b := m.GetBackup()
		if cmd.DryRun {
			c.out.line("volume %s would return to backup %s of %s; nothing was changed", cmd.Name, b.GetId(), formatTime(b.GetTime()))
			return
		}
		c.out.line("volume %s restored on host %s from backup %s of %s", cmd.Name, m.GetHost(), b.GetId(), formatTime(b.GetTime()))
		c.out.line("Instances that mount it are restarting.")
		if m.GetUndoId() != "" {
			c.out.line("To undo this, run: fairlead volume restore %s --from backup/%s --id %s", cmd.Name, m.GetSchedule(), m.GetUndoId())
		}
	})
}

func (cmd *volumeRestoreCmd) fromSchedule(c *invocation, cl *client, progress backupset.Progress) (result *pb.RestoreVolumeResponse, _ error) {
	stream, err := cl.schedules.RestoreVolume(c.ctx, &pb.RestoreVolumeRequest{
		Volume: cmd.Name, Schedule: scheduleName(cmd.From), At: cmd.At.timestamp(time.Now()), Id: cmd.ID, DryRun: cmd.DryRun, NoUndo: cmd.NoUndo,
	})
	err = receiveEach(stream, err, func(m *pb.RestoreVolumeResponse) error {
		if result = m; m.GetProgress() != nil {
			progress(m.GetProgress())
		}
		return nil
	})
	return result, err
}

// fromLocation reads the backup on this machine, and imports the volume's archive.
func (cmd *volumeRestoreCmd) fromLocation(c *invocation, cl *client, progress backupset.Progress) (*pb.RestoreVolumeResponse, error) {
	switch {
	case cmd.From == "":
		return nil, errcode.New(errcode.Invalid, "add --from, or omit the key to use a schedule", "a key needs a file, a directory or an S3 URL")
	case !cmd.NoUndo && !cmd.DryRun:
		return nil, errcode.New(errcode.Invalid, "make another backup first if you may need that data, and add --no-undo",
			"this replaces the present data of volume %s, and only a schedule can keep that", cmd.Name)
	}
	// The server closes a new connection that stays unused, and opening the backup may take long.
	if _, err := cl.admin.GetInfo(c.ctx, &pb.GetInfoRequest{}); err != nil {
		return nil, apiError(err)
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	b, err := cmd.open(ctx, cmd.From, cmd.Name)
	if err != nil {
		return nil, err
	}
	result := new(pb.RestoreVolumeResponse)
	result.Backup, err = b.Volumes(ctx, progress, func(name string, archive io.Reader) error {
		if name != cmd.Name || cmd.DryRun {
			return nil
		}
		first := &pb.ImportVolumeRequest{Volume: name, Force: true, Restart: true}
		imported, err := importVolume(c, cl, first, cmd.From, func(w io.Writer) error {
			_, err := io.Copy(w, archive)
			return err
		})
		result.Host = imported.GetHost()
		return err
	})
	if err == nil && backupset.Volume(result.Backup, cmd.Name) == nil {
		err = errcode.New(errcode.NotFound, "to list its volumes, run `fairlead cluster restore FILE --dry-run`", "%s has no volume %s", cmd.From, cmd.Name)
	}
	return result, err
}
