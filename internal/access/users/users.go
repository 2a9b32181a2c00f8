// Package users stores users, their bearer tokens and the OIDC provider, and authenticates requests
// from a cache of those records. A user and its tokens are one record, so every change is one commit.
package users

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/openid"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	KindAccount  = kind.New[*User]("account")          // by name
	KindOIDC     = kind.New[*OIDC]("oidc")             // one record
	kindOperator = kind.New[struct{}]("operator-name") // the names that operator credentials use
)

const oidcRecord = "provider"

// OIDCPrefix begins the name of every OIDC user. No other name can contain a colon.
const OIDCPrefix = "oidc:"

const (
	defaultTokenTTL = 30 * 24 * time.Hour
	maxTokenTTL     = 366 * 24 * time.Hour
	maxActiveTokens = 20 // per user
	// maxEndedTokens is how many expired or revoked tokens are kept per user, to explain denials.
	maxEndedTokens = 20
	maxGrantScopes = 200 // grants, patterns and owners of one user or group
	commitTimeout  = 30 * time.Second
)

// User is the record of a local or OIDC user.
type User struct {
	Name   string      `json:"name"`
	Grants rbac.Grants `json:"grants,omitempty"` // an OIDC user's are derived from Groups
	Tokens []Token     `json:"tokens"`           // oldest first
	Groups []string    `json:"groups,omitempty"`
	// Subject is the provider's ID of the account that has this name.
	Subject string `json:"subject,omitempty"`
	// UsedIDTokens maps the digests of recently exchanged ID tokens to the times they were issued.
	UsedIDTokens map[string]time.Time `json:"usedIDTokens,omitempty"`
}

// Token is the stored form of a bearer token. It can verify the token but not reconstruct it.
type Token struct {
	ID          string    `json:"id"`
	SecretHash  string    `json:"secretHash"`
	Description string    `json:"description,omitempty"`
	CreatedBy   string    `json:"createdBy"`
	CreatedAt   time.Time `json:"createdAt"`
	ExpiresAt   time.Time `json:"expiresAt"`
	Revoked     bool      `json:"revoked,omitempty"`
	// Provider is, for an OIDC session, the ID of the configuration under which it began.
	Provider string `json:"provider,omitempty"`
}

// Active reports whether the token is neither revoked nor expired.
func (t Token) Active(now time.Time) bool { return !t.Revoked && now.Before(t.ExpiresAt) }

// Issued is a new token with its secret.
type Issued struct {
	Token
	User   string
	Secret identity.UserToken
}

// IsOIDC reports whether name is that of an OIDC user.
func IsOIDC(name string) bool { return strings.HasPrefix(name, OIDCPrefix) }

// CA identifies the cluster.
type CA interface {
	Fingerprint() string
	TrustDomain() string
}

// Service manages users. Its methods read the authenticated caller from the context.
type Service struct {
	// Authenticator verifies tokens. It must be running for logins to succeed.
	Authenticator *Authenticator

	store    *table.DB
	ca       CA
	verifier openid.Verifier
}

// New returns a Service for the users in st.
func New(st *table.DB, ca CA, log *slog.Logger) *Service {
	return &Service{Authenticator: newAuthenticator(st, ca, log), store: st, ca: ca}
}

var (
	namePattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`) })
	// An operator credential that replaces a revoked one has a numeric suffix.
	replacementSuffix = regexp.MustCompile(`-[0-9]+$`)
)

// ReserveOperatorName prevents the creation of a user with the name of a replica's operator credential.
// It returns an error if there already is such a user.
func (s *Service) ReserveOperatorName(ctx context.Context, name string) error {
	name = strings.ToLower(name)
	_, _, reserved, err := records.Get(ctx, s.store, kindOperator, name)
	if reserved || err != nil {
		return err
	}
	var tx records.Tx
	records.Put(&tx, kindOperator, name, 0, struct{}{})
	tx.RequireVersion(KindAccount, name, 0)
	err = tx.Commit(ctx, s.store)
	switch conflict := store.AsConflict(err); {
	case conflict == nil:
		return err
	case conflict.Key.Kind == KindAccount.Name:
		return fmt.Errorf("a user is also named %s: remove that user, or run the control plane under another account", name)
	}
	return nil // another replica reserved it
}

// GrantsOf returns the present grants of a user, who may no longer exist.
func GrantsOf(ctx context.Context, st store.Store, name string) (rbac.Grants, error) {
	u, _, _, err := records.Get(ctx, st, KindAccount, name)
	if u == nil {
		return nil, records.IgnoreCorrupt(err)
	}
	config, _, _, err := records.Get(ctx, st, KindOIDC, oidcRecord)
	return config.grantsOf(u), err
}

// AllGrants returns the grants of all users and OIDC groups, in no order.
func AllGrants(ctx context.Context, st store.Store) (grants rbac.Grants, _ error) {
	all, err := records.List(ctx, st, KindAccount, "")
	if err != nil {
		return nil, err
	}
	config, _, _, err := records.Get(ctx, st, KindOIDC, oidcRecord)
	for _, u := range all {
		grants = append(grants, u.Grants...)
	}
	for _, group := range cmp.Or(config, &OIDC{}).Groups {
		grants = append(grants, group...)
	}
	return grants, err
}

// ReservedDomains returns the domains of [AllGrants].
func ReservedDomains(ctx context.Context, st store.Store) (domains []string, _ error) {
	grants, err := AllGrants(ctx, st)
	for _, g := range grants {
		domains = append(domains, g.Domains...)
	}
	return domains, err
}

// CreateToken creates another token for a local user. A zero ttl selects the default.
func (s *Service) CreateToken(ctx context.Context, name, description string, ttl time.Duration) (Issued, error) {
	if IsOIDC(name) {
		return Issued{}, errcode.New(errcode.Invalid, "create a user for the automated system with `fairlead auth add-user`",
			"%s logs in with OIDC and cannot have other tokens", name)
	}
	if ttl < 0 || ttl > maxTokenTTL {
		return Issued{}, errcode.New(errcode.Invalid, "use a value such as --ttl 90d", "a token's lifetime must be positive and at most 366 days")
	}
	issued := s.newToken(ctx, name, cmp.Or(ttl, defaultTokenTTL))
	issued.Description = description
	audit.Annotate(ctx, func(r *audit.Record) { r.Object = name + "/" + issued.ID })
	if caller := identity.PeerFromContext(ctx); caller.User != nil && caller.ID.Name == name && issued.ExpiresAt.After(caller.NotAfter) {
		return Issued{}, errcode.New(errcode.Forbidden, "use a shorter --ttl, or ask another admin",
			"a token that you create for yourself cannot outlive your current one, which expires at %s", formatTime(caller.NotAfter)).
			WithReason(ReasonLifetimeExceeded)
	}
	return issued, s.updateUser(ctx, name, func(u *User) error {
		if len(u.activeTokens(issued.CreatedAt)) >= maxActiveTokens {
			return errcode.New(errcode.Exhausted, "revoke one; see `fairlead auth token list "+name+"`",
				"user %s has %d active tokens, which is the limit", name, maxActiveTokens)
		}
		u.addToken(issued.Token)
		return nil
	})
}

// RevokeToken revokes one token or session.
func (s *Service) RevokeToken(ctx context.Context, name, id string) error {
	return s.updateUser(ctx, name, func(u *User) error {
		t := u.token(id)
		if t == nil {
			return errcode.New(errcode.NotFound, "run `fairlead auth token list "+name+"` to see the IDs", "user %s has no token with that ID", name)
		}
		t.Revoked = true
		return nil
	})
}

func (s *Service) newToken(ctx context.Context, user string, ttl time.Duration) Issued {
	secret, now := identity.NewUserToken(s.ca.Fingerprint()), time.Now().UTC()
	return Issued{User: user, Secret: secret, Token: Token{
		ID: secret.ID(), SecretHash: secret.Hash(), CreatedBy: identity.PeerFromContext(ctx).ID.Name, CreatedAt: now, ExpiresAt: now.Add(ttl),
	}}
}

func (u *User) token(id string) *Token {
	if i := slices.IndexFunc(u.Tokens, func(t Token) bool { return t.ID == id }); i >= 0 {
		return &u.Tokens[i]
	}
	return nil
}

func (u *User) activeTokens(now time.Time) (active []*Token) {
	for i, t := range u.Tokens {
		if t.Active(now) {
			active = append(active, &u.Tokens[i])
		}
	}
	return active
}

// addToken appends t, and drops the oldest ended tokens beyond maxEndedTokens.
func (u *User) addToken(t Token) {
	excess := len(u.Tokens) - len(u.activeTokens(t.CreatedAt)) - maxEndedTokens
	u.Tokens = append(slices.DeleteFunc(u.Tokens, func(old Token) bool {
		if old.Active(t.CreatedAt) {
			return false
		}
		excess--
		return excess >= 0
	}), t)
}

func (s *Service) updateUser(ctx context.Context, name string, change func(*User) error) error {
	return update(ctx, s, KindAccount, name, func(u *User) (*User, error) {
		if u == nil {
			return nil, errcode.New(errcode.NotFound, "run `fairlead get users` to see all users", "user %s not found", name)
		}
		return u, change(u)
	})
}

// update replaces a record with the result of change, and retries after a concurrent write. nil
// stands for a record that does not exist.
func update[T any](ctx context.Context, s *Service, k kind.Of[*T], name string, change func(*T) (*T, error)) error {
	for attempt := 1; ; attempt++ {
		value, version, _, err := records.Get(ctx, s.store, k, name)
		if err := records.IgnoreCorrupt(err); err != nil { // a corrupt record can be replaced or deleted
			return err
		}
		if value, err = change(value); err != nil {
			return err
		}
		var tx records.Tx
		tx.Essential = true // users must be able to log in and revoke tokens while the disk is full
		if value == nil {
			tx.Delete(k, name, version)
		} else {
			records.Put(&tx, k, name, version, value)
		}
		if err := s.commit(ctx, &tx); store.AsConflict(err) == nil || attempt == 10 {
			return err
		}
	}
}

// commit applies tx, and waits until this replica enforces it.
func (s *Service) commit(ctx context.Context, tx *records.Tx) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	// Callers that revoke their own token cancel ctx with this very commit.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	if err := tx.Commit(ctx, s.store); err != nil {
		return err
	}
	_, _ = s.store.Sync(ctx) // the commit has succeeded even if the watch is stalled
	s.store.OnCommit(ctx, s.Authenticator.endInvalidCalls)
	return nil
}

// mergeGrants returns the distinct grants of both lists.
func mergeGrants(old, grants rbac.Grants) rbac.Grants {
	merged := slices.Clone(old)
	for _, g := range grants {
		if !slices.ContainsFunc(merged, func(other rbac.Grant) bool { return equalGrant(g, other) }) {
			merged = append(merged, g)
		}
	}
	return merged
}

func equalGrant(a, b rbac.Grant) bool {
	return a.Role == b.Role && slices.Equal(a.Services, b.Services) && slices.Equal(a.Owners, b.Owners) && slices.Equal(a.Domains, b.Domains)
}

func checkGrants(grants rbac.Grants) error {
	if len(grants) == 0 {
		return errcode.Wrap(errcode.Invalid, "set grants", errors.New("at least one role is required"))
	}
	scopes := 0
	for _, g := range grants {
		if err := g.Validate(); err != nil {
			return errcode.Wrap(errcode.Invalid, "", err)
		}
		scopes += max(1, len(g.Services)+len(g.Owners)+len(g.Domains))
	}
	if scopes > maxGrantScopes {
		return errcode.New(errcode.Invalid, "use a pattern such as payments-*, or an owner", "%d scopes exceed the limit of %d", scopes, maxGrantScopes)
	}
	return nil
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
