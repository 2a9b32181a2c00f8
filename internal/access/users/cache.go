package users

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	// minReadInterval limits the store reads that unknown tokens cause, however many there are.
	minReadInterval = 250 * time.Millisecond
	catchUpTimeout  = 3 * time.Second
)

// cache finds users by their tokens, in the newest tables. The values that it returns are immutable.
type cache struct {
	db  *table.DB
	log *slog.Logger

	mu       sync.Mutex
	indexed  table.Position
	byToken  map[string]*User // by token ID
	nextRead *sequenceRead    // scheduled but not started
	lastRead time.Time
}

// sequenceRead is a read of the store's newest sequence number, which many requests share.
type sequenceRead struct {
	done     chan struct{}
	sequence uint64
	err      error
}

// lookup returns the user that has a token, and the OIDC configuration. Either may be nil.
func (c *cache) lookup(tokenID string) (*User, *OIDC) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.db.Snapshot()
	if s.ChangedSince(c.indexed, KindAccount) {
		c.byToken = map[string]*User{}
		for r := range table.All(s, KindAccount, "") {
			if r.Value == nil {
				c.log.Error("cannot read a user's record; its tokens are denied", "user", r.Name, "error", r.Err)
				continue
			}
			for _, t := range r.Value.Tokens {
				c.byToken[t.ID] = r.Value
			}
		}
	}
	c.indexed = s.Position()
	return c.byToken[tokenID], table.Get(s, KindOIDC, oidcRecord).Value
}

// catchUp waits until the cache has every commit that preceded the call.
func (c *cache) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	var err error
	read := c.scheduleRead()
	select {
	case <-ctx.Done():
		err = ctx.Err()
	case <-read.done:
		if err = read.err; err == nil {
			_, err = c.db.Wait(ctx, read.sequence)
		}
	}
	if err != nil {
		// The client is not authenticated, so the cause is only logged.
		c.log.Debug("cannot update the cache of users", "error", err)
		return errcode.New(errcode.Unavailable, "retry in a few seconds, or use another replica", "cannot verify the credential: the store is unavailable")
	}
	return nil
}

// scheduleRead returns a read that has not started yet.
func (c *cache) scheduleRead() *sequenceRead {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nextRead != nil {
		return c.nextRead
	}
	read := &sequenceRead{done: make(chan struct{})}
	c.nextRead = read
	time.AfterFunc(time.Until(c.lastRead.Add(minReadInterval)), func() {
		defer close(read.done)
		c.mu.Lock()
		c.nextRead, c.lastRead = nil, time.Now()
		c.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), catchUpTimeout)
		defer cancel()
		_, read.sequence, read.err = c.db.List(ctx, store.Query{Kind: KindOIDC.Name, Limit: 1})
	})
	return read
}

// user returns nil if there is no such user.
func (c *cache) user(name string) *User { return table.Get(c.db.Snapshot(), KindAccount, name).Value }
