package routeclient

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// epochWait limits how long applying a table waits for its new epoch to be persisted.
const epochWait = time.Second

var tableFile = cachefile.Format{Magic: "fairlead-table", Description: "the table", Version: 1}

// keep writes what is held, where it is not kept yet, and says whether it is.
func (h *Client) keep() bool {
	h.mu.Lock()
	held, kept := h.held, h.kept
	h.mu.Unlock()
	if held == kept {
		return true
	}
	err := tableFile.Save(h.cfg.Path, held.Snapshot())
	h.keptNow(held, err)
	return err == nil
}

func (h *Client) keptNow(held *routetable.Held, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.kept = held
		h.writes++
	}
	if err != nil && (h.keepErr == nil || h.keepErr.Error() != err.Error()) {
		h.noteLocked(err.Error())
	}
	h.keepErr = err
	h.attempted.Notify()
	h.changed.Notify()
	notify.Signal(h.ack)
}

// awaitKept waits until held or something later is on disk, or the disk has
// refused, or for epochWait: a disk that hangs must not keep tables out.
func (h *Client) awaitKept(ctx context.Context, held *routetable.Held) {
	notify.Signal(h.dirty)
	timer := time.NewTimer(epochWait)
	defer timer.Stop()
	for {
		h.mu.Lock()
		done, attempted := h.kept == held || h.keepErr != nil, h.attempted.Wait()
		h.mu.Unlock()
		if done {
			return
		}
		select {
		case <-attempted:
		case <-timer.C:
			return
		case <-ctx.Done():
			return
		}
	}
}
