package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Handles are taken from the store in blocks, so that none is used again, also
// where what it was given to has left no trace.
const handleBlock = 1 << 12

// handlesKey is where the first handle stands that was never given away.
var handlesKey = store.Key{Kind: KindHandles, Name: "instances"}

// handles is what the record says.
type handles struct {
	Next uint32 `json:"next"`
}

// reserve takes a block of handles, and gives the first of them. False says
// that the store did not answer.
func (t *term) reserve(ctx context.Context) (first uint32, ok bool) {
	h := handles{Next: 1}
	d, err := t.p.cfg.Store.Get(ctx, handlesKey)
	switch {
	case errors.Is(err, store.ErrNotFound):
	case err != nil:
		t.log.Warn("cannot read which handles were given away", "error", err)
		return 0, false
	default:
		if err := json.Unmarshal(d.Body, &h); err != nil { // what else is seen of them counts
			t.log.Warn("which handles were given away cannot be read", "error", err)
		}
	}
	first = max(h.Next, 1)
	if err := t.commitHandles(ctx, first+handleBlock); err != nil {
		t.log.Warn("cannot reserve handles", "error", err)
		return 0, false
	}
	return first, true
}

func (t *term) commitHandles(ctx context.Context, next uint32) error {
	b, err := json.Marshal(handles{next})
	if err != nil {
		return fmt.Errorf("cannot encode the handles that were given away: %w", err)
	}
	if err := t.lead.Commit(ctx, []store.Write{{Key: handlesKey, Any: true, Body: b}}); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reserved = next
	return nil
}

// reserveMore takes another block before the one in use is spent.
func (t *term) reserveMore(ctx context.Context) {
	t.mu.Lock()
	next, reserved := t.reg.Next(), t.reserved
	t.mu.Unlock()
	if next+handleBlock/2 < reserved {
		return
	}
	if err := t.commitHandles(ctx, next+handleBlock); err != nil {
		t.log.Warn("cannot reserve more handles yet", "error", err)
	}
}

// sorted are rows by handle.
func sorted(rows []registry.Instance) []registry.Instance {
	slices.SortFunc(rows, func(a, b registry.Instance) int { return cmp.Compare(a.Handle, b.Handle) })
	return rows
}
