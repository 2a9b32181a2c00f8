package users

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// EndedTokens is a replica's own record of the tokens that were revoked, or whose users were removed. It
// revokes them again if a restore of the store brings them back. It is not safe for concurrent use.
type EndedTokens struct {
	users *Service
	path  string
	// Each maps the IDs of tokens to the times at which they expire.
	ended, saved, active map[string]time.Time
}

// OpenEndedTokens loads the record from path, if the file exists.
func (s *Service) OpenEndedTokens(path string) (*EndedTokens, error) {
	e := &EndedTokens{users: s, path: path, ended: map[string]time.Time{}}
	content, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(content, &e.saved)
	}
	if fsutil.IgnoreNotExist(err) != nil {
		return nil, fmt.Errorf("cannot read the revoked tokens in %s: %w", path, err)
	}
	maps.Copy(e.ended, e.saved)
	return e, nil
}

// Sync copies missing revocations both ways between the store and the file.
func (e *EndedTokens) Sync(ctx context.Context) error {
	snapshot, err := e.users.store.Await(ctx, func(*table.Snapshot) bool { return true })
	if err != nil {
		return err
	}
	active, readable := map[string]time.Time{}, true
	for u := range table.All(snapshot, KindAccount, "") {
		if u.Value == nil {
			readable = false
			continue
		}
		for _, t := range u.Value.Tokens {
			if _, ended := e.ended[t.ID]; t.Revoked {
				e.ended[t.ID] = t.ExpiresAt
			} else if ended {
				err = errors.Join(err, e.users.RevokeToken(ctx, u.Name, t.ID))
			} else {
				active[t.ID] = t.ExpiresAt
			}
		}
	}
	for id, expires := range e.active {
		if _, found := active[id]; !found && readable {
			e.ended[id] = expires
		}
	}
	e.active = active
	maps.DeleteFunc(e.ended, func(_ string, expires time.Time) bool { return time.Now().After(expires) })
	if maps.EqualFunc(e.ended, e.saved, time.Time.Equal) {
		return err
	}
	saveErr := fsutil.WriteJSON(e.path, e.ended)
	if saveErr == nil {
		e.saved = maps.Clone(e.ended)
	}
	return errors.Join(err, saveErr)
}

// Alerts reports the users who are about to lose access. Tokens that were meant to be short-lived do not count.
func (s *Service) Alerts() (out condition.Alerts) {
	const expiryWarning = 7 * 24 * time.Hour
	for u := range table.All(s.store.Snapshot(), KindAccount, "") {
		var last Token
		for _, t := range cmp.Or(u.Value, &User{}).activeTokens(time.Now()) {
			if t.ExpiresAt.After(last.ExpiresAt) {
				last = *t
			}
		}
		if time.Until(last.ExpiresAt) < expiryWarning && last.ExpiresAt.Sub(last.CreatedAt) >= 2*expiryWarning {
			out.Raise(condition.TokenExpiring, "The last token of user {user} expires at {expires}. Run `fairlead auth token create {user}`.",
				u.Name, last.ExpiresAt)
		}
	}
	return out
}

// ReadEndedTokens returns the IDs in the file of an [EndedTokens], or an empty map if that is unreadable.
func ReadEndedTokens(path string) map[string]time.Time {
	var ended map[string]time.Time
	if content, err := os.ReadFile(path); err != nil || json.Unmarshal(content, &ended) != nil || ended == nil {
		return map[string]time.Time{}
	}
	return ended
}
