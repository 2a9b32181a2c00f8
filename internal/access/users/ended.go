package users

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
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
	for u := range table.All(snapshot, kindUser, "") {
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
func (s *Service) Alerts() (out alert.List) {
	const expiryWarning = 7 * 24 * time.Hour
	for u := range table.All(s.store.Snapshot(), kindUser, "") {
		var last Token
		for _, t := range cmp.Or(u.Value, &User{}).activeTokens(time.Now()) {
			if t.ExpiresAt.After(last.ExpiresAt) {
				last = *t
			}
		}
		if time.Until(last.ExpiresAt) < expiryWarning && last.ExpiresAt.Sub(last.CreatedAt) >= 2*expiryWarning {
			out.Add("TokenExpiring", "The last token of user {user} expires at {expires}. Run `fairlead auth token create {user}`.",
				u.Name, last.ExpiresAt)
		}
	}
	return out
}

// Endings has what is known of the tokens that have ended since a backup, for a restore.
type Endings struct {
	tokens map[string]time.Time // as in [EndedTokens]
	users  map[string]bool      // removed
}

// ReadEndings starts with the file of an [EndedTokens], if that is readable.
func ReadEndings(path string) Endings {
	e := Endings{users: map[string]bool{}}
	if content, err := os.ReadFile(path); err != nil || json.Unmarshal(content, &e.tokens) != nil || e.tokens == nil {
		e.tokens = map[string]time.Time{}
	}
	return e
}

// Add notes the audit record of a change that was made after the backup.
func (e Endings) Add(r audit.Record) {
	switch name, isUser := strings.CutPrefix(r.Object, "user/"); {
	case r.Action == "RevokeUserToken":
		e.tokens[r.Object] = r.Time
	case r.Action == "Logout":
		e.tokens[r.Credential] = r.Time
	case r.Action == "DeleteResource" && isUser:
		e.users[name] = true
	}
}

// IsAccount reports whether a document is the record of a user.
func IsAccount(key store.Key) bool { return key.Kind == kindUser.Name }

// Apply keeps a restore from bringing back tokens that were revoked after the backup. d is a user's record in the
// backup, and replaced is the store that the restore overwrites. Apply returns d with a token revoked if e or replaced
// shows that it was revoked, or e that its user was removed. unconfirmed has the IDs of the tokens that stay active
// although replaced has no readable record of them; they may have been revoked too.
func (e Endings) Apply(ctx context.Context, d store.Document, replaced store.Getter) (_ store.Document, unconfirmed []string) {
	u, err := kindUser.Decode(d.Body)
	if err != nil || u == nil {
		return d, nil // it grants nothing
	}
	later, _, _, _ := records.Get(ctx, replaced, kindUser, d.Name) // a damaged store must not prevent its restore
	for _, t := range u.activeTokens(time.Now()) {
		_, ended := e.tokens[t.ID]
		if current := cmp.Or(later, &User{}).token(t.ID); ended || e.users[d.Name] || current != nil && current.Revoked {
			t.Revoked = true
			d.Body, _ = json.Marshal(u) // it has just been decoded
		} else if current == nil {
			unconfirmed = append(unconfirmed, t.ID)
		}
	}
	return d, unconfirmed
}
