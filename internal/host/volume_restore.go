package host

import (
	"bufio"
	"context"
	"io"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/container"
)

const stopCheckInterval = 50 * time.Millisecond

// replaceInUse makes an archive the contents of a volume that instances may mount. They keep running until the archive
// is unpacked. They are then stopped, and their slots start new ones on the new data. If previous is not nil, it
// gets an archive of the old data, with everything that they wrote.
func (m *managedVolumes) replaceInUse(ctx context.Context, name string, limit int64, archive io.Reader, previous io.Writer) error {
	if err := m.table.checkRestartable(name); err != nil {
		return err
	}
	detached, err := m.unpack(ctx, name, limit, archive)
	defer m.discard(detached)
	if err != nil {
		return err
	}
	if err := m.exchangeInUse(ctx, name, detached); err != nil || previous == nil {
		return err
	}
	bulk := bufio.NewWriterSize(previous, bulkChunkBytes)
	if err := detached.Export(ctx, bulk); err != nil {
		return err
	}
	return bulk.Flush()
}

func (m *managedVolumes) exchangeInUse(ctx context.Context, name string, detached container.DetachedVolume) error {
	release, err := m.table.holdLaunches(name)
	if err != nil {
		return err
	}
	defer release()
	for m.checkUnused(name, false, "") != nil {
		if err := m.table.checkRestartable(name); err != nil {
			return err
		}
		m.table.restartUsers(name)
		if !retry.Sleep(ctx, stopCheckInterval) {
			return ctx.Err()
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.store.Exchange(name, detached)
}

// rehearseImport unpacks an archive as an import would, and deletes the result.
func (m *managedVolumes) rehearseImport(ctx context.Context, archive io.Reader) error {
	detached, err := m.store.Unpack(ctx, archive)
	m.discard(detached)
	return err
}

func mounts(r instanceRecord, volume string) bool {
	return slices.Contains(r.Assignment.Template.VolumeNames(), volume)
}

// checkRestartable returns an error if a task or a command mounts the volume, because its work would be lost.
func (t *slotTable) checkRestartable(volume string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.volumeUsersLocked() {
		if mounts(r, volume) && (r.OneOff || r.Assignment.RunsTasks()) {
			return errcode.New(errcode.Conflict, "wait for it to finish", "volume %s is in use by a task or command of %s", volume, r.Assignment.Service).
				WithReason(reasonVolumeInUse)
		}
	}
	return nil
}

// restartUsers makes slots replace the instances that mount a volume, without counting that as a failure.
func (t *slotTable) restartUsers(volume string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, inst := range t.instances {
		if inst.running() && !inst.stopping && !inst.overdue && mounts(inst.rec, volume) {
			inst.disruption = "volume " + volume + " was restored"
			inst.overdue = true
			t.notifyChangeLocked(inst)
		}
	}
}

// holdLaunches makes new instances that mount a volume wait until release is called.
func (t *slotTable) holdLaunches(volume string) (release func(), _ error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.held[volume] != nil {
		return nil, errcode.New(errcode.Conflict, "", "volume %s is already being restored", volume).WithReason(reasonVolumeInUse)
	}
	if t.held == nil {
		t.held = map[string]chan struct{}{}
	}
	released := make(chan struct{})
	t.held[volume] = released
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.held, volume)
		close(released)
	}, nil
}

// awaitReleaseLocked waits until none of an instance's volumes is held. It unlocks t.mu meanwhile.
func (t *slotTable) awaitReleaseLocked(r instanceRecord) {
	names := r.Assignment.Template.VolumeNames()
	for {
		i := slices.IndexFunc(names, func(name string) bool { return t.held[name] != nil })
		if i < 0 {
			return
		}
		released := t.held[names[i]]
		t.mu.Unlock()
		<-released
		t.mu.Lock()
	}
}
