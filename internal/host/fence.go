package host

import (
	"errors"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/view"
)

// maxEarlierIncarnations is how many past incarnations a host remembers, to reject stale leaders.
const maxEarlierIncarnations = 16

// Fence rejects commands from superseded leaders. It is immutable: Evaluate returns the updated
// fence, which must be persisted before the command runs.
type Fence struct {
	// Current is the epoch of the last accepted leader, or zero if there is none.
	Current view.Epoch `json:"current"`
	// Earlier has the highest accepted epoch of each previous incarnation, newest first.
	Earlier []view.Epoch `json:"earlier,omitempty"`
}

// Evaluate decides whether to obey the leader with epoch e. It returns [errcode.Superseded] if a
// newer leader is known, and [errcode.Conflict] if another leader used the same epoch number.
func (f Fence) Evaluate(e view.Epoch) (Fence, error) {
	if e.Incarnation == "" {
		return f, errcode.New(errcode.Invalid, "", "the command has no leader epoch")
	}
	next := Fence{Current: e}
	for _, old := range append([]view.Epoch{f.Current}, f.Earlier...) {
		switch {
		case old.Incarnation != e.Incarnation:
			if !old.IsZero() && len(next.Earlier) < maxEarlierIncarnations {
				next.Earlier = append(next.Earlier, old)
			}
		case e.Compare(old) == view.Older:
			return f, errcode.New(errcode.Superseded, "",
				"the command is from a former leader: its epoch %s is older than the accepted epoch %s", e, old)
		case e.Compare(old) == view.Conflicting:
			return f, errcode.New(errcode.Conflict, "",
				"leader epoch %s conflicts with the accepted epoch %s: two leaders have the same epoch number", e, old)
		}
	}
	return next, nil
}

// loadFence reads the leader epochs that the host has accepted. It uses the newer of two checksummed
// copies, so that one corrupt file cannot admit a stale leader. It fails if both are corrupt.
func loadFence(dir *statedir.Dir) (Fence, error) {
	copies, err := statedir.ReadBothCopies[Fence](dir, fileFence)
	switch {
	case errors.Is(err, statedir.ErrCorrupt):
		return Fence{}, errcode.New(errcode.NeedsOperator,
			"delete both files to make the host accept the current leader",
			"cannot load the last accepted leader epoch: both %s and %s are corrupt: %w", dir.Path(fileFence), dir.Path(statedir.BackupName(fileFence)), err)
	case err != nil || len(copies) == 0:
		return Fence{}, err
	case len(copies) == 2 && copies[1].Current.Compare(copies[0].Current) == view.Newer:
		return copies[1], nil
	default:
		return copies[0], nil
	}
}

// storedFence is a [Fence] that is saved to disk on every change. It is safe for concurrent use.
type storedFence struct {
	dir   *statedir.Dir
	mu    sync.Mutex
	fence Fence
}

// acceptEpoch persists the leader epoch e, or returns an error if another leader has superseded it.
func (f *storedFence) acceptEpoch(e view.Epoch) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next, err := f.fence.Evaluate(e)
	if err != nil || e == f.fence.Current {
		return err
	}
	if err := f.dir.WriteWithBackup(fileFence, next); err != nil {
		return err
	}
	if old := f.fence.Current; !old.IsZero() && old.Incarnation != e.Incarnation { // restoring a backup keeps it
		f.dir.Log.Warn("the control plane's database was replaced; accepting its new leader", "old_epoch", old.String(), "new_epoch", e.String())
	}
	f.fence = next
	return nil
}

func (f *storedFence) lastAcceptedEpoch() view.Epoch {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fence.Current
}
