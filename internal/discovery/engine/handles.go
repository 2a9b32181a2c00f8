package engine

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Instance handles are reserved in blocks, so that none is reused even if its instance left no record.
const handleBlock = 1 << 12

var handlesKey = store.Key{Kind: KindHandles, Name: "instances"}

// handles is the stored reservation. Only the tick loop uses it.
type handles struct {
	Next uint32 `json:"next"` // the first handle that is not reserved
}

func (h *handles) load(ctx context.Context, st store.Store, log *slog.Logger) error {
	*h = handles{}
	d, err := st.Get(ctx, handlesKey)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err == nil && json.Unmarshal(d.Body, h) != nil {
		log.Warn("the handle reservation is corrupt; continuing after the highest handle on record")
	}
	return err
}

// reserve stores a new block if less than half a block remains after the next unused handle.
func (h *handles) reserve(ctx context.Context, term Term, next uint32) error {
	if next+handleBlock/2 < h.Next {
		return nil
	}
	want := handles{next + handleBlock}
	err := term.Commit(ctx, []store.Write{{Key: handlesKey, Unconditional: true, Body: encode(want)}})
	if err == nil {
		*h = want
	}
	return err
}
