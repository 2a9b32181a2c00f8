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

// FenceResult describes how accepting a leader changes the host's record of leader epochs.
type FenceResult struct {
	Fence          Fence // the updated record
	Changed        bool  // the record must be saved before the host obeys this leader
	NewIncarnation bool  // the store was replaced; restoring a backup keeps the incarnation
}

// Evaluate decides whether to obey the leader with epoch e. It returns [errcode.Superseded] if a
// newer leader is known, and [errcode.Conflict] if another leader used the same epoch number.
func (f Fence) Evaluate(e view.Epoch) (FenceResult, error) {
	if e.Incarnation == "" {
		return FenceResult{}, errcode.New(errcode.Invalid, "", "the command has no leader epoch")
	}
	if err := rejectStaleEpoch(e, f.highestEpoch(e.Incarnation)); err != nil {
		return FenceResult{}, err
	}
	if e == f.Current {
		return FenceResult{Fence: f}, nil
	}
	v := FenceResult{Fence: Fence{Current: e}, Changed: true}
	v.NewIncarnation = !f.Current.IsZero() && f.Current.Incarnation != e.Incarnation
	for _, old := range append([]view.Epoch{f.Current}, f.Earlier...) {
		if !old.IsZero() && old.Incarnation != e.Incarnation && len(v.Fence.Earlier) < maxEarlierIncarnations {
			v.Fence.Earlier = append(v.Fence.Earlier, old)
		}
	}
	return v, nil
}

// highestEpoch returns the highest epoch accepted for an incarnation, or zero if there is none.
func (f Fence) highestEpoch(incarnation string) view.Epoch {
	for _, e := range append([]view.Epoch{f.Current}, f.Earlier...) {
		if e.Incarnation == incarnation {
			return e
		}
	}
	return view.Epoch{}
}

func rejectStaleEpoch(e, highest view.Epoch) error {
	switch e.Compare(highest) {
	case view.Older:
		return errcode.New(errcode.Superseded, "", "the command is from a former leader: its epoch %s is older than the accepted epoch %s", e, highest)
	case view.Conflicting:
		return errcode.New(errcode.Conflict, "", "leader epoch %s conflicts with the accepted epoch %s: two leaders have the same epoch number", e, highest)
	default:
		return nil
	}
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
	v, err := f.fence.Evaluate(e)
	if err != nil || !v.Changed {
		return err
	}
	if err := f.dir.WriteWithBackup(fileFence, v.Fence); err != nil {
		return err
	}
	if v.NewIncarnation {
		f.dir.Log.Warn("the control plane's database was replaced; accepting its new leader", "old_epoch", f.fence.Current.String(), "new_epoch", e.String())
	}
	f.fence = v.Fence
	return nil
}

func (f *storedFence) lastAcceptedEpoch() view.Epoch {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fence.Current
}
