package users

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const (
	// minReadInterval limits the store reads that unknown tokens cause, however many there are.
	minReadInterval = 250 * time.Millisecond
	catchUpTimeout  = 3 * time.Second
)

// cache is a watchcache.Index of users and the OIDC configuration. Cached values are immutable.
type cache struct {
	store store.Store
	log   *slog.Logger
	// onChange is called without mu after a user has changed, or with "" if any user may have.
	onChange func(user string)
	advanced notify.Broadcast

	mu       sync.Mutex
	loaded   bool
	sequence uint64
	users    map[string]*User // by name
	byToken  map[string]*User // by token ID
	oidc     *OIDC
	nextRead *sequenceRead // scheduled but not started
	lastRead time.Time
}

// sequenceRead is a read of the store's newest sequence number, which many requests share.
type sequenceRead struct {
	done     chan struct{}
	sequence uint64
	err      error
}

func (c *cache) Load(documents []store.Document, sequence uint64) {
	c.mu.Lock()
	c.users, c.byToken, c.oidc = map[string]*User{}, map[string]*User{}, nil
	for _, d := range documents {
		c.setLocked(d)
	}
	c.loaded, c.sequence = true, sequence
	c.mu.Unlock()
	c.onChange("")
}

func (c *cache) Apply(commit store.Commit) {
	var changed []string
	c.mu.Lock()
	for _, change := range commit.Changes {
		if change.Kind == kind {
			changed = append(changed, c.setLocked(change.Document))
		}
	}
	c.sequence = commit.Sequence
	c.mu.Unlock()
	for _, user := range changed {
		c.onChange(user)
	}
}

func (c *cache) Updated() { c.advanced.Notify() }

// setLocked stores or removes a document. It returns the user's name if the document is a user.
func (c *cache) setLocked(d store.Document) string {
	name, isUser := strings.CutPrefix(d.Name, userPrefix)
	if !isUser {
		if d.Name == oidcRecord {
			c.oidc = decode[OIDC](d, c.log)
		}
		return ""
	}
	if old := c.users[name]; old != nil {
		for _, t := range old.Tokens {
			delete(c.byToken, t.ID)
		}
		delete(c.users, name)
	}
	if u := decode[User](d, c.log); u != nil {
		c.users[name] = u
		for _, t := range u.Tokens {
			c.byToken[t.ID] = u
		}
	}
	return name
}

// decode returns nil for a deleted or corrupt document.
func decode[T any](d store.Document, log *slog.Logger) *T {
	var value *T
	if err := json.Unmarshal(d.Body, &value); err != nil {
		if d.Body != nil {
			log.Error("cannot read a record; the tokens that depend on it are denied", "record", d.Key.String(), "error", err)
		}
		return nil
	}
	return value
}

// lookup returns the user that has a token, and the OIDC configuration. Either may be nil.
func (c *cache) lookup(tokenID string) (*User, *OIDC) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byToken[tokenID], c.oidc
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
			err = c.await(ctx, read.sequence)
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
		_, read.sequence, read.err = c.store.List(ctx, store.Query{Kind: kind, Limit: 1})
	})
	return read
}

func (c *cache) await(ctx context.Context, sequence uint64) error {
	for {
		advanced := c.advanced.Wait()
		c.mu.Lock()
		reached := c.loaded && c.sequence >= sequence
		c.mu.Unlock()
		if reached {
			return nil
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaitOwnWrite waits briefly for a commit. The commit has succeeded even if the watch is stalled.
func (c *cache) awaitOwnWrite(ctx context.Context, sequence uint64) {
	c.mu.Lock()
	loaded := c.loaded
	c.mu.Unlock()
	if loaded {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		_ = c.await(ctx, sequence)
	}
}

// user returns nil if there is no such user.
func (c *cache) user(name string) *User {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.users[name]
}
