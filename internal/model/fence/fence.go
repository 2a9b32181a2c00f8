// Package fence tracks the highest leader epoch that a client has seen, so that the client can
// reject updates from a former leader.
package fence

import (
	"errors"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Errors with which a client rejects an update. An epoch is one leader's term. An incarnation is one
// lifetime of the control plane's store; recreating or restoring the store starts a new one.
var (
	ErrOlderEpoch        = errors.New("the sender was replaced by a newer leader")
	ErrEpochConflict     = errors.New("two leaders claim the same epoch")
	ErrFormerIncarnation = errors.New("the client has switched to another incarnation")
	ErrOlderVersion      = errors.New("a newer version is already cached")
	ErrUnauthenticated   = errors.New("switching incarnations requires an authenticated stream")
	ErrOtherRegion       = errors.New("the update's region differs from that of the cached views")
)

// Mark is the highest leader epoch and version that a client has accepted from one incarnation of the
// control plane's store. Recreating the store starts a new incarnation; restoring a backup does not.
type Mark struct {
	Epoch view.Epoch `json:"epoch"`
	// Version is the route table version, or zero if no table was applied.
	Version view.Version `json:"version"`
}

// Marks lists the highest leader epoch accepted from each incarnation of the store (recreating it
// starts a new one), most recently seen last. It is immutable.
type Marks []Mark

// MaxMarks limits for how many store incarnations a client remembers the highest epoch.
const MaxMarks = 8

// Last returns the epoch of the leader that the client accepted most recently, or zero.
func (m Marks) Last() view.Epoch {
	if len(m) == 0 {
		return view.Epoch{}
	}
	return m[len(m)-1].Epoch
}

// ObserveEpoch checks a leader's epoch e and returns m with it recorded. foreign is true if the
// leader uses a different store than the last one, which requires an authenticated sender. An error
// wraps one of this package's errors or viewdiff.ErrMalformed, and m is returned unchanged.
func (m Marks) ObserveEpoch(e view.Epoch, authenticated bool) (next Marks, foreign bool, err error) {
	if e.Incarnation == "" {
		return m, false, fmt.Errorf("cannot accept a leader epoch without an incarnation: %w", viewdiff.ErrMalformed)
	}
	foreign, err = m.Check(e, authenticated)
	if err != nil {
		return m, false, err
	}
	mark := Mark{Epoch: e}
	if old := m.Find(e.Incarnation); old != nil {
		mark.Version = old.Version
	}
	return m.With(mark), foreign, nil
}

// Check returns an error if updates from the leader with epoch e must be rejected. foreign is true if
// that leader uses a different store incarnation than the last one, as when the store is recreated.
func (m Marks) Check(e view.Epoch, authenticated bool) (foreign bool, err error) {
	last := m.Last()
	if last.IsZero() {
		return false, nil
	}
	foreign = e.Incarnation != last.Incarnation
	if foreign && !authenticated {
		return false, fmt.Errorf("cannot accept leader epoch %s: %w", e, ErrUnauthenticated)
	}
	highest := m.Find(e.Incarnation)
	if highest == nil {
		return foreign, nil
	}
	switch e.Compare(highest.Epoch) {
	case view.Older:
		return false, fmt.Errorf("cannot accept leader epoch %s: %w (%s)", e, ErrOlderEpoch, highest.Epoch)
	case view.Conflicting:
		return false, fmt.Errorf("cannot accept leader epoch %s: %w (%s)", e, ErrEpochConflict, highest.Epoch)
	case view.Same:
		if foreign {
			return false, fmt.Errorf("cannot accept leader epoch %s: %w (%s); to switch back, restart the earlier control plane so that it gets a new epoch", e, ErrFormerIncarnation, last)
		}
	}
	return foreign, nil
}

// Find returns the highest leader epoch and version accepted from the store with that ID, or nil.
func (m Marks) Find(incarnation string) *Mark {
	for i := range m {
		if m[i].Epoch.Incarnation == incarnation {
			return &m[i]
		}
	}
	return nil
}

// With returns a copy of m with mark as its newest entry, replacing any entry for the same store.
func (m Marks) With(mark Mark) Marks {
	out := slices.DeleteFunc(slices.Clone(m), func(old Mark) bool {
		return old.Epoch.Incarnation == mark.Epoch.Incarnation
	})
	out = append(out, mark)
	return out[max(0, len(out)-MaxMarks):]
}
