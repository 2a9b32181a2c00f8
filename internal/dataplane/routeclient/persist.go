package routeclient

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/cachefile"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// epochWait limits how long a route update waits for a new leader's epoch to be written to disk.
const epochWait = time.Second

var tableFile = cachefile.Format{Magic: "fairlead-table", Description: "the route table", Version: 1}

// persist writes the cache if it has changed, and reports whether the file is up to date.
func (c *Client) persist() bool {
	c.mu.Lock()
	cache, persisted := c.cache, c.persisted
	c.mu.Unlock()
	if cache == persisted {
		return true
	}
	err := tableFile.Save(c.cfg.Path, cache.Snapshot())
	c.recordWriteResult(cache, err)
	return err == nil
}

func (c *Client) recordWriteResult(cache *routetable.Cache, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.persisted = cache
		c.writes++
	}
	if err != nil && (c.persistErr == nil || c.persistErr.Error() != err.Error()) {
		c.warnLocked(err.Error())
	}
	c.persistErr = err
	c.attempted.Notify()
	c.changed.Notify()
	notify.Signal(c.ack)
}

// awaitPersisted waits until cache is on disk or a write fails. It gives up after epochWait, so that
// a hung disk cannot block route updates.
func (c *Client) awaitPersisted(ctx context.Context, cache *routetable.Cache) {
	notify.Signal(c.dirty)
	timer := time.NewTimer(epochWait)
	defer timer.Stop()
	for {
		c.mu.Lock()
		done, attempted := c.persisted == cache || c.persistErr != nil, c.attempted.Wait()
		c.mu.Unlock()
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
