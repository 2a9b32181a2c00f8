package host

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// backupCommand is the command that a running instance declares for one of its volumes.
type backupCommand struct {
	inst      *instance
	container string // a sidecar's name, or empty
	script    string
}

// commandFor returns nil unless an instance of one of the volume's sources is running. Without one, such as when the
// workload is stopped, the volume is copied like any other.
func (b volumeBackup) commandFor(volume string, sources []*pb.BackupCommandSource) *backupCommand {
	b.table.mu.Lock()
	defer b.table.mu.Unlock()
	for _, source := range sources {
		for _, inst := range b.table.instances {
			a := inst.rec.Assignment
			isSource := source.GetVolume() == volume && source.GetRevisionUid() == a.RevisionUID
			if !isSource || !inst.running() || inst.stopping || inst.rec.OneOff || a.RunsTasks() {
				continue
			}
			if container, script := a.Template.BackupCommand(volume); script != "" {
				return &backupCommand{inst, container, script}
			}
		}
	}
	return nil
}

// describeFailure says in which instance a command has failed, and why.
func describeFailure(inst *instance, failure error) string {
	text := "in " + inst.rec.Assignment.Revision + ", " + failure.Error()
	if hint := errcode.HintOf(failure); hint != "" {
		text += " (" + hint + ")"
	}
	return text
}

// copyWithCommand sends the archive that the command writes. It completes the archive only if the command succeeds.
func (b volumeBackup) copyWithCommand(ctx context.Context, volume string, c *backupCommand) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	output, out := io.Pipe()
	failure := make(chan error, 1)
	go func() {
		err := c.run(ctx, out)
		failure <- err
		out.CloseWithError(err)
	}()
	header := &pb.VolumeCopy{Volume: volume, Method: pb.VolumeCopy_METHOD_COMMAND, Revision: c.inst.rec.Assignment.Revision}
	err := b.send(header, func(w io.Writer) error {
		return b.store.Repack(volume, c.mountPath(volume), impatientReader{output}, w)
	})
	select {
	case cause := <-failure: // it explains an invalid archive
		return cmp.Or(cause, err)
	default:
		cancel()
		output.Close()
		<-failure
		return err
	}
}

// maxCommandSilence is how long a backup command may write nothing. The backups of all other volumes wait for it.
const maxCommandSilence = 10 * time.Minute

// impatientReader fails once a read has waited for maxCommandSilence.
type impatientReader struct{ pipe *io.PipeReader }

func (r impatientReader) Read(p []byte) (int, error) {
	timer := time.AfterFunc(maxCommandSilence, func() { r.pipe.Close() })
	n, err := r.pipe.Read(p)
	if !timer.Stop() {
		return n, fmt.Errorf("it wrote nothing for %s", maxCommandSilence)
	}
	return n, err
}

func (c *backupCommand) mountPath(volume string) string {
	for _, v := range c.inst.rec.Assignment.Template.AllVolumes() {
		if v.Name == volume && v.BackupCommand != "" {
			return v.Path
		}
	}
	return ""
}

func (c *backupCommand) run(ctx context.Context, out io.Writer) error {
	noInput := make(chan driver.Input, 1)
	noInput <- driver.Input{End: true}
	var messages lastBytes
	result, err := c.inst.proc.Exec(ctx, driver.Command{
		Args: []string{"/bin/sh", "-c", c.script}, Container: c.container,
		Streams: &driver.Streams{Input: noInput, Out: out, Err: &messages, Started: func() {}, Notify: func(string) {}},
	})
	if err != nil || result.Code == 0 {
		return err
	}
	text := c.inst.redactor.Redact(strings.Join(strings.Fields(string(messages)), " "))
	return errcode.New(errcode.NeedsOperator, "try the command with `fairlead exec "+c.inst.rec.Assignment.Service+"`",
		"its backup command exited with status %d: %s", result.Code, cmp.Or(text, "it printed no error"))
}

// lastBytes keeps the last lines that are written to it.
type lastBytes []byte

func (l *lastBytes) Write(p []byte) (int, error) {
	const maxBytes = 1000
	*l = append(*l, p...)
	if excess := len(*l) - maxBytes; excess > 0 { // a part of a line could hold part of a secret, which is not redacted
		_, rest, _ := strings.Cut(string((*l)[excess:]), "\n")
		*l = lastBytes(rest)
	}
	return len(p), nil
}
