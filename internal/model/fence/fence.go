// Package fence tracks the highest leader epoch that a client has seen, so that the client can
// reject updates from a former leader.
package fence

import (
	"errors"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Why a client does not take what it was sent.
var (
	ErrOlderEpoch      = errors.New("its leader was succeeded")
	ErrRivalEpoch      = errors.New("two leaders have one epoch")
	ErrLeft            = errors.New("its incarnation was left")
	ErrOlderVersion    = errors.New("a newer version is held")
	ErrUnauthenticated = errors.New("another incarnation is taken over an authenticated stream only")
	ErrOtherRegion     = errors.New("it is of another region than what is held")
)

// Mark is the highest that was taken of one incarnation.
type Mark struct {
	Epoch view.Epoch `json:"epoch"`
	// Version of the route table; zero where no table was taken.
	Version view.Version `json:"version"`
}

// Marks are what a client remembers of the leaders that it heard: the highest
// of each incarnation, the one heard last is last. They are immutable.
type Marks []Mark

// MaxMarks bounds how many incarnations are remembered.
const MaxMarks = 8

// Last is the highest epoch of the incarnation that was heard last.
func (m Marks) Last() view.Epoch {
	if len(m) == 0 {
		return view.Epoch{}
	}
	return m[len(m)-1].Epoch
}

// Heed checks an epoch that a leader shows before it sends anything, and keeps
// it where it is the highest. Foreign says that the incarnation is another than
// the one heard last. The error wraps ErrOlderEpoch, ErrRivalEpoch,
// ErrLeft, ErrUnauthenticated or ErrMalformed; m stands then.
func (m Marks) Heed(e view.Epoch, authenticated bool) (next Marks, foreign bool, err error) {
	if e.Incarnation == "" {
		return m, false, fmt.Errorf("cannot follow a leader without incarnation: %w", viewdiff.ErrMalformed)
	}
	foreign, err = m.Check(e, authenticated)
	if err != nil {
		return m, false, err
	}
	mark := Mark{Epoch: e}
	if old := m.Of(e.Incarnation); old != nil {
		mark.Version = old.Version
	}
	return m.With(mark), foreign, nil
}

// Check says whether e's leader may be obeyed, and whether its incarnation is
// another than the one heard last.
func (m Marks) Check(e view.Epoch, authenticated bool) (foreign bool, err error) {
	last := m.Last()
	if last.Zero() {
		return false, nil
	}
	foreign = e.Incarnation != last.Incarnation
	if foreign && !authenticated {
		return false, fmt.Errorf("cannot follow the epoch %s: %w", e, ErrUnauthenticated)
	}
	held := m.Of(e.Incarnation)
	if held == nil {
		return foreign, nil
	}
	switch e.Against(held.Epoch) {
	case view.Older:
		return false, fmt.Errorf("cannot follow the epoch %s: %w (%s)", e, ErrOlderEpoch, held.Epoch)
	case view.Rival:
		return false, fmt.Errorf("cannot follow the epoch %s: %w (%s)", e, ErrRivalEpoch, held.Epoch)
	case view.Same:
		if foreign {
			return false, fmt.Errorf("cannot follow the epoch %s: %w for %s: only a leader that took office since is followed there (to return to it, start its control anew)", e, ErrLeft, last)
		}
	}
	return foreign, nil
}

func (m Marks) Of(incarnation string) *Mark {
	for i := range m {
		if m[i].Epoch.Incarnation == incarnation {
			return &m[i]
		}
	}
	return nil
}

// With is m with one more, as the last.
func (m Marks) With(mark Mark) Marks {
	var out Marks
	for _, old := range m {
		if old.Epoch.Incarnation != mark.Epoch.Incarnation {
			out = append(out, old)
		}
	}
	out = append(out, mark)
	return out[max(0, len(out)-MaxMarks):]
}
