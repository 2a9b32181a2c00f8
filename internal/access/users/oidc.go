package users

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/openid"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	defaultSessionTTL = 8 * time.Hour
	maxSessionTTL     = 24 * time.Hour
	maxSessions       = 10 // per user; a further login revokes the oldest
	maxGroups         = 500
	// maxIDTokenAge is how far an ID token's issue time may be from now. A used token is remembered for
	// twice as long, which allows for differences between the replicas' clocks.
	maxIDTokenAge   = 5 * time.Minute
	maxRecentLogins = 50 // per user, while their ID tokens are remembered
	// sessionRetention is how long an OIDC user is kept after the last session has expired.
	sessionRetention = 7 * 24 * time.Hour
)

// OIDC is the record of the OIDC provider and its group mappings.
type OIDC struct {
	// ID changes whenever names or groups may have another meaning, which ends all sessions.
	ID string `json:"id"`
	openid.Provider
	UsernameClaim string                 `json:"usernameClaim"`
	GroupsClaim   string                 `json:"groupsClaim"`
	SessionTTL    time.Duration          `json:"sessionTTL"`
	Groups        map[string]rbac.Grants `json:"groups,omitempty"`
}

// grantsOf returns a user's grants. o may be nil.
func (o *OIDC) grantsOf(u *User) rbac.Grants {
	if !IsOIDC(u.Name) || o == nil {
		return u.Grants
	}
	var grants rbac.Grants
	for _, group := range u.Groups {
		if mapped := o.Groups[group]; mapped != nil {
			grants = mergeGrants(grants, mapped)
		}
	}
	return grants
}

// revoked reports whether t was revoked, or is a session of an earlier provider. o may be nil.
func (o *OIDC) revoked(t Token) bool {
	return t.Revoked || t.Provider != "" && (o == nil || o.ID != t.Provider)
}

func oidcNotConfigured() error {
	return errcode.New(errcode.NotFound, "log in with `fairlead auth login URL --token-stdin`, or ask an admin to run `fairlead set oidc-provider`",
		"this cluster has no OIDC provider")
}

// cachedOIDC returns the configuration for anonymous clients, which must not be able to load the store.
func (s *Service) cachedOIDC(ctx context.Context) (*OIDC, error) {
	cache := s.Authenticator.cache
	if _, config := cache.lookup(""); config != nil {
		return config, nil
	}
	if err := cache.catchUp(ctx); err != nil {
		return nil, err
	}
	if _, config := cache.lookup(""); config != nil {
		return config, nil
	}
	return nil, oidcNotConfigured()
}

// Login exchanges an ID token for a session token.
func (s *Service) Login(ctx context.Context, rawIDToken string) (issued Issued, err error) {
	login, err := s.verifyLogin(ctx, rawIDToken)
	if err == nil {
		issued, err = s.startSession(ctx, login)
	}
	s.Authenticator.count("oidc", err)
	return issued, err
}

// verifiedLogin is an ID token that has not been exchanged yet.
type verifiedLogin struct {
	user    string
	groups  []string
	idToken openid.IDToken
	config  *OIDC
	refusal error // if set, the groups are stored, but no session starts
}

// verifyLogin checks an ID token without reading the store.
func (s *Service) verifyLogin(ctx context.Context, rawIDToken string) (login verifiedLogin, err error) {
	if login.config, err = s.cachedOIDC(ctx); err != nil {
		return verifiedLogin{}, err
	}
	login.idToken, err = s.verifier.Verify(ctx, login.config.Provider, rawIDToken)
	switch {
	case errors.Is(err, openid.ErrUnavailable):
		return verifiedLogin{}, errcode.Wrap(errcode.Unavailable, "retry later; existing sessions and tokens still work", err)
	case errors.Is(err, openid.ErrExpired):
		return verifiedLogin{}, deny(ReasonTokenExpired, loginHint, "%w", err)
	case errors.Is(err, openid.ErrWrongAudience):
		return verifiedLogin{}, deny(ReasonWrongAudience, loginHint, "%w", err)
	case err != nil:
		return verifiedLogin{}, deny(ReasonTokenInvalid, loginHint, "%w", err)
	case time.Since(login.idToken.IssuedAt).Abs() > maxIDTokenAge:
		return verifiedLogin{}, deny(ReasonTokenExpired, loginHint+", and check the clocks of the provider and the control plane",
			"the ID token was issued at %s, more than %s from now", formatTime(login.idToken.IssuedAt), maxIDTokenAge)
	}
	if login.user, err = login.config.userName(login.idToken.Claims); err != nil {
		return verifiedLogin{}, err
	}
	audit.Annotate(ctx, func(r *audit.Record) { r.Actor = audit.Actor(identity.User, login.user) })
	login.groups = stringsOf(login.idToken.Claims[login.config.GroupsClaim])
	known := s.Authenticator.cache.user(login.user)
	// A user who has lost all roles is refused only once the sessions have lost them too.
	if u := (&User{Name: login.user, Groups: login.groups}); len(login.config.grantsOf(u)) == 0 {
		if login.refusal = noGrantsError(u); known == nil || len(login.config.grantsOf(known)) == 0 {
			return verifiedLogin{}, login.refusal
		}
	}
	if known != nil {
		return login, known.checkUnused(login.idToken)
	}
	return login, nil
}

func (s *Service) startSession(ctx context.Context, login verifiedLogin) (Issued, error) {
	issued := s.newToken(ctx, login.user, login.config.SessionTTL)
	issued.CreatedBy, issued.Provider = login.user, login.config.ID
	audit.Annotate(ctx, func(r *audit.Record) { r.Credential = issued.ID })
	err := update(ctx, s, KindAccount, login.user, func(u *User) (*User, error) {
		u = cmp.Or(u, &User{Name: login.user})
		if err := u.checkUnused(login.idToken); err != nil {
			return nil, err
		}
		// Sessions share the user's groups, so a second account must not get the same name.
		subject, _ := login.idToken.Claims["sub"].(string)
		if u.Subject != subject && slices.ContainsFunc(u.Tokens, func(t Token) bool { return t.Provider == login.config.ID }) {
			return nil, deny(ReasonClaimInvalid, "if the account was replaced, ask an admin to run `fairlead delete user/"+u.Name+"`",
				"the name %s belongs to another account of the provider", u.Name)
		}
		u.Subject = subject
		u.UsedIDTokens = u.recentIDTokens()
		u.UsedIDTokens[login.idToken.Digest] = login.idToken.IssuedAt
		if active := u.activeTokens(issued.CreatedAt); len(active) >= maxSessions {
			active[0].Revoked = true
		}
		u.Groups = login.groups
		if login.refusal == nil {
			u.addToken(issued.Token)
		}
		return u, nil
	})
	if err = cmp.Or(err, login.refusal); err != nil {
		return Issued{}, err
	}
	return issued, nil
}

func (u *User) checkUnused(t openid.IDToken) error {
	recent := u.recentIDTokens()
	if _, used := recent[t.Digest]; used {
		return deny(ReasonTokenReplayed, loginHint, "the ID token of %s has already been used", u.Name)
	}
	if len(recent) >= maxRecentLogins {
		return errcode.New(errcode.Exhausted, "retry in a few minutes", "%s has logged in %d times in %s", u.Name, len(recent), 2*maxIDTokenAge)
	}
	return nil
}

func (u *User) recentIDTokens() map[string]time.Time {
	recent := map[string]time.Time{}
	maps.Copy(recent, u.UsedIDTokens)
	maps.DeleteFunc(recent, func(_ string, issued time.Time) bool { return time.Since(issued) > 2*maxIDTokenAge })
	return recent
}

// Names are limited to ASCII without spaces, so that one cannot be made to look like another.
var oidcNamePattern = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[!-~]{1,255}$`) })

func (o *OIDC) userName(claims map[string]any) (string, error) {
	name, _ := claims[o.UsernameClaim].(string)
	if !oidcNamePattern().MatchString(name) {
		return "", deny(ReasonClaimInvalid, "ask an admin to check usernameClaim and scopes in `fairlead status oidc-provider`",
			"the ID token's claim %q is missing, or is not 1 to 255 ASCII characters without spaces", o.UsernameClaim)
	}
	if o.UsernameClaim == "email" {
		// Some providers send the claim as a string.
		if verified := claims["email_verified"]; verified != true && verified != "true" {
			return "", deny(ReasonEmailUnverified, "verify the address with the provider, then log in again",
				"the provider has not verified the address %s", name)
		}
		name = strings.ToLower(name)
	}
	return OIDCPrefix + name, nil
}

// stringsOf returns the sorted values of a claim that is a string or a list of strings.
func stringsOf(claim any) (values []string) {
	list, ok := claim.([]any)
	if !ok {
		list = []any{claim}
	}
	for _, v := range list {
		if s, ok := v.(string); ok {
			values = append(values, s)
		}
	}
	slices.Sort(values)
	return values
}

func noGrantsError(u *User) error {
	return deny(ReasonNoGrants, "ask an admin to run `fairlead set group/GROUP grants+={role: ROLE}`",
		"%s has no role: none of the groups %q is mapped", u.Name, u.Groups[:min(len(u.Groups), 20)])
}

// Maintain deletes the OIDC users whose sessions all expired long ago.
func (s *Service) Maintain(ctx context.Context) error {
	docs, _, err := s.store.List(ctx, store.Query{Kind: KindAccount.Name, Prefix: OIDCPrefix})
	if err != nil {
		return err
	}
	var tx records.Tx
	for _, d := range docs {
		u, _ := KindAccount.Decode(d.Body)
		if u == nil || !slices.ContainsFunc(u.Tokens, func(t Token) bool { return time.Since(t.ExpiresAt) < sessionRetention }) {
			tx.DeleteDocument(d)
		}
	}
	return tx.Commit(ctx, s.store)
}
