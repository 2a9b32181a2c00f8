package host

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/container"
	"github.com/fairlead-platform/fairlead/internal/host/pause"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	// maxPause is how long a backup may pause a volume's writers. It then fails.
	maxPause = 10 * time.Second
	// quickPass is the length of a pass over a volume below which another would not shorten the pause.
	quickPass = 500 * time.Millisecond
	// stillAttempts and stillRetryDelay limit the wait for a moment at which no writer is starting.
	stillAttempts   = 30
	stillRetryDelay = time.Second
)

// volumeBackup sends consistent archives of managed volumes to the leader. See docs/adr/0111.
type volumeBackup struct {
	*managedVolumes
	stream *actionStream
	// commandFailures says, by volume, why a copy of its files may not do: its backup command has failed, or Redis has not saved.
	commandFailures map[string]string
}

// run backs up the request's volumes, in any order. If a backup command fails, it copies that volume's files instead, so
// that one workload's mistake leaves no volume without a backup.
func (b volumeBackup) run(ctx context.Context, request *pb.VolumeCommand) error {
	names := request.GetVolumes()
	for _, name := range names {
		if !b.store.Has(name) {
			return errcode.New(errcode.NotFound, "", "the host does not have the data of volume %s", name)
		}
	}
	var toCopy []string
	for _, name := range names {
		if command := b.commandFor(name, request.GetBackupCommands()); command != nil {
			failure := b.copyWithCommand(ctx, name, command)
			if failure == nil {
				continue
			}
			if err := cmp.Or(ctx.Err(), b.stream.send(&pb.SessionOutput{DiscardVolume: true})); err != nil {
				return err
			}
			b.commandFailures[name] = describeFailure(command.inst, failure)
		}
		b.commandFailures[name] = cmp.Or(b.commandFailures[name], b.saveRedis(ctx, name))
		toCopy = append(toCopy, name)
	}
	for _, group := range b.groupByWriter(toCopy) {
		if err := b.copyGroup(ctx, group); err != nil {
			return fmt.Errorf("cannot back up volume %s: %w", strings.Join(group, " and "), err)
		}
	}
	return nil
}

// writableVolumes returns those of names that an instance may write to.
func writableVolumes(r instanceRecord, names []string) (written []string) {
	for _, v := range r.Assignment.Template.AllVolumes() {
		if !v.ReadOnly && slices.Contains(names, v.Name) && !slices.Contains(written, v.Name) {
			written = append(written, v.Name)
		}
	}
	return written
}

// groupByWriter joins the volumes that share a writer, such as a database's tables and its log, which must be
// copied at the same moment.
func (b volumeBackup) groupByWriter(names []string) (groups [][]string) {
	b.table.mu.Lock()
	users := b.table.volumeUsersLocked()
	b.table.mu.Unlock()
	for rest := slices.Clone(names); len(rest) > 0; {
		group := []string{rest[0]}
		rest = rest[1:]
		for i := 0; i < len(group); i++ {
			for _, r := range users {
				if len(writableVolumes(r, group[i:i+1])) == 0 {
					continue
				}
				joined := writableVolumes(r, rest)
				group = append(group, joined...)
				rest = slices.DeleteFunc(rest, func(name string) bool { return slices.Contains(joined, name) })
			}
		}
		groups = append(groups, group)
	}
	return groups
}

// volumeWriters is what may write to some volumes at one time.
type volumeWriters struct {
	trees    []pause.Tree
	starting bool           // a writer has no processes yet
	launches map[string]int // changes before another writer starts
}

func (b volumeBackup) writersOf(names []string) volumeWriters {
	w := volumeWriters{launches: map[string]int{}}
	for _, name := range names { // first, because a writer is listed before it is counted
		w.launches[name] = b.writeCount(name)
	}
	b.table.mu.Lock()
	defer b.table.mu.Unlock()
	w.starting = slices.ContainsFunc(b.table.claims, func(r instanceRecord) bool { return len(writableVolumes(r, names)) > 0 })
	for _, inst := range b.table.instances {
		if inst.running() && len(writableVolumes(inst.rec, names)) > 0 {
			w.trees = append(w.trees, inst.proc.(interface{ Tree() pause.Tree }).Tree())
		}
	}
	return w
}

func (w volumeWriters) none() bool { return len(w.trees) == 0 && !w.starting }

// copyGroup sends the volumes as they all were at one moment.
func (b volumeBackup) copyGroup(ctx context.Context, names []string) error {
	mirrors, err := b.fillMirrors(ctx, names)
	defer b.closeMirrors(mirrors)
	if errors.Is(err, errcode.Exhausted) {
		b.closeMirrors(mirrors)
		return b.copyWithoutRoom(ctx, names, err)
	} else if err != nil {
		return err
	}
	paused, err := b.finishMirrors(ctx, names, mirrors)
	if err != nil {
		return err
	}
	for i, m := range mirrors {
		header := &pb.VolumeCopy{Volume: names[i], SizeBytes: m.Size(), Method: pb.VolumeCopy_METHOD_IDLE}
		if paused > 0 {
			header.Pause = durationpb.New(paused)
			header.Method = pb.VolumeCopy_METHOD_TWO_PASSES
			if m.IsClone() {
				header.Method = pb.VolumeCopy_METHOD_SNAPSHOT
			}
		}
		if err := b.send(header, func(w io.Writer) error { return m.Pack(ctx, w) }); err != nil {
			return err
		}
	}
	return nil
}

// fillMirrors copies the volumes while their writers run. The caller must close the mirrors, even after an error.
func (b volumeBackup) fillMirrors(ctx context.Context, names []string) (mirrors []*container.Mirror, _ error) {
	for _, name := range names {
		m, err := b.store.NewMirror(ctx, name)
		if err != nil {
			return mirrors, err
		}
		mirrors = append(mirrors, m)
	}
	start := time.Now()
	err := updateMirrors(ctx, mirrors, false)
	if err == nil && time.Since(start) > quickPass && !b.writersOf(names).none() {
		err = updateMirrors(ctx, mirrors, false) // what was written meanwhile
	}
	return mirrors, err
}

func updateMirrors(ctx context.Context, mirrors []*container.Mirror, still bool) error {
	for _, m := range mirrors {
		if err := m.Update(ctx, still); err != nil {
			return err
		}
	}
	return nil
}

// finishMirrors makes the mirrors exact. It returns for how long that paused the writers, or zero if there were none.
func (b volumeBackup) finishMirrors(ctx context.Context, names []string, mirrors []*container.Mirror) (paused time.Duration, err error) {
	for range stillAttempts {
		w := b.writersOf(names)
		switch {
		case w.starting:
		case w.none():
			paused, err = 0, updateMirrors(ctx, mirrors, false) // a writer may yet start, which is checked below
		default:
			paused, err = pause.During(w.trees, maxPause, func() error { return updateMirrors(ctx, mirrors, true) })
		}
		if errors.Is(err, pause.ErrExpired) {
			return 0, errcode.New(errcode.Exhausted, workload.BackupCommandHint, "its writer would have to pause for more than %s", maxPause)
		}
		if err != nil || !w.starting && maps.Equal(w.launches, b.writersOf(names).launches) {
			return paused, err
		}
		if !retry.Sleep(ctx, stillRetryDelay) {
			return 0, ctx.Err()
		}
	}
	return 0, errcode.New(errcode.Conflict, "try again once its workloads are stable", "new writers keep starting")
}

// copyWithoutRoom reads volumes in place, which is consistent only if they have no writer.
func (b volumeBackup) copyWithoutRoom(ctx context.Context, names []string, cause error) error {
	if !b.writersOf(names).none() {
		return errcode.Wrap(errcode.Exhausted, "free disk space on the host, stop the volume's writer, or "+workload.BackupCommandHint, cause)
	}
	for _, name := range names {
		header := &pb.VolumeCopy{Volume: name, Method: pb.VolumeCopy_METHOD_IDLE}
		err := b.send(header, func(w io.Writer) error { return b.export(ctx, name, false, w, nil) })
		if errcode.HasReason(err, reasonVolumeInUse) { // the hint is for an export
			return errcode.New(errcode.Conflict, "try again", "a writer started during the copy")
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (b volumeBackup) send(header *pb.VolumeCopy, write func(io.Writer) error) error {
	header.CommandFailure = b.commandFailures[header.GetVolume()]
	if err := b.stream.send(&pb.SessionOutput{NextVolume: header}); err != nil {
		return err
	}
	bulk := bufio.NewWriterSize(b.stream, bulkChunkBytes)
	if err := write(bulk); err != nil {
		return err
	}
	return bulk.Flush()
}

func (b volumeBackup) closeMirrors(mirrors []*container.Mirror) {
	for _, m := range mirrors {
		if err := m.Close(); err != nil {
			b.dir.Log.Error("cannot delete a temporary copy of a volume; it will be deleted when the host next starts", "error", err)
		}
	}
}
