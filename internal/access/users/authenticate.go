package users

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// Reasons for which a credential is denied or a call is ended.
const (
	ReasonTokenInvalid     = "TokenInvalid" // malformed, forged, or its user was removed
	ReasonTokenExpired     = "TokenExpired"
	ReasonTokenRevoked     = "TokenRevoked"
	ReasonTokenSuspended   = "TokenSuspended" // see [policy.Hold]
	ReasonWrongAudience    = "WrongAudience"  // for another cluster or another OIDC client
	ReasonTokenReplayed    = "TokenReplayed"
	ReasonClaimInvalid     = "ClaimInvalid"
	ReasonEmailUnverified  = "EmailUnverified"
	ReasonNoGrants         = "NoGrants" // none of an OIDC user's groups is mapped
	ReasonGrantsChanged    = "GrantsChanged"
	ReasonLifetimeExceeded = "LifetimeExceeded"
)

const (
	newTokenHint = "ask an admin for a new token (`fairlead auth token create`), then run `fairlead auth login` or set FAIRLEAD_TOKEN"
	loginHint    = "run `fairlead auth login` again"
)

func deny(reason, hint, format string, args ...any) error {
	return errcode.New(errcode.Unauthenticated, hint, format, args...).WithReason(reason)
}

// Authenticator verifies bearer tokens, and ends the calls of tokens that are no longer valid. It is
// safe for concurrent use.
type Authenticator struct {
	ca       CA
	cache    *cache
	attempts *prometheus.CounterVec

	mu    sync.Mutex                // acquired before cache.mu
	calls map[string]map[*call]bool // by user
}

// call is a request or stream in progress.
type call struct {
	tokenID string
	grants  rbac.Grants
	cancel  context.CancelCauseFunc
}

func newAuthenticator(db *table.DB, ca CA, log *slog.Logger) *Authenticator {
	a := &Authenticator{ca: ca, calls: map[string]map[*call]bool{}}
	a.cache = &cache{db: db, log: log}
	a.attempts = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_authentications_total",
		Help: "Requests with a bearer token (method token) and OIDC logins (method oidc), by result: ok, or the reason for the failure.",
	}, []string{"method", "result"})
	return a
}

// Collector returns the metrics of authentication.
func (a *Authenticator) Collector() prometheus.Collector { return a.attempts }

func (a *Authenticator) count(method string, err error) {
	a.attempts.WithLabelValues(method, cmp.Or(errcode.ReasonOf(err), string(errcode.CodeOf(err)), "ok")).Inc()
}

// Run ends calls as their tokens become invalid, until ctx is done. Known tokens stay valid while the
// store is unavailable.
func (a *Authenticator) Run(ctx context.Context) error {
	for range a.cache.db.Changes(ctx, KindAccount, KindOIDC) {
		a.endInvalidCalls()
	}
	return nil
}

// Authenticate implements rpcauth.Guard.Authenticate. The caller must cancel ctx when the call ends.
func (a *Authenticator) Authenticate(ctx context.Context, bearer string) (_ context.Context, _ identity.Peer, err error) {
	defer func() { a.count("token", err) }()
	presented, err := identity.ParseUserToken(bearer)
	if err != nil {
		return nil, identity.Peer{}, deny(ReasonTokenInvalid, "copy the whole token that `fairlead auth add-user` printed", "invalid token: %w", err)
	}
	if u, _ := a.cache.lookup(presented.ID()); u == nil {
		// Another replica may have just created the token.
		if err := a.cache.catchUp(ctx); err != nil {
			return nil, identity.Peer{}, err
		}
	}

	// The lock makes a concurrent revocation either visible here or find the call.
	a.mu.Lock()
	defer a.mu.Unlock()
	u, config := a.cache.lookup(presented.ID())
	switch {
	case u == nil && presented.CAFingerprint() != identity.ShortFingerprint(a.ca.Fingerprint()):
		return nil, identity.Peer{}, deny(ReasonWrongAudience,
			"check --api and `fairlead auth context list`; if they are correct, the user was removed",
			"the token is unknown here, and was issued under another CA")
	case u == nil || !presented.Matches(u.token(presented.ID()).SecretHash):
		return nil, identity.Peer{}, deny(ReasonTokenInvalid, newTokenHint, "the token is not valid, or its user was removed")
	}
	token := *u.token(presented.ID())
	grants, err := currentGrants(u, token, config)
	if err == nil && a.isSuspended(token) {
		grants, err = nil, deny(ReasonTokenSuspended, policy.HoldHint, "the credential of user %s is suspended until the restore is confirmed", u.Name)
	}
	peer := identity.Peer{
		ID:       identity.ID{TrustDomain: a.ca.TrustDomain(), Role: identity.User, Name: u.Name},
		NotAfter: token.ExpiresAt,
		User:     &identity.UserInfo{Grants: grants, Credential: token.ID},
	}
	if err != nil {
		return nil, peer, err // has no grants, and only names the user in the audit log
	}
	return a.trackLocked(ctx, u.Name, token, grants), peer, nil
}

// isSuspended reports whether the region's hold covers t. A hold begins only while no replica runs.
func (a *Authenticator) isSuspended(t Token) bool {
	through := table.Get(a.cache.db.Snapshot(), policy.KindHold, apikind.Singleton).Value.TokensThrough
	return !through.IsZero() && (t.Provider != "" || !t.CreatedAt.After(through))
}

// currentGrants returns what a token may do now, or the reason why it is denied.
func currentGrants(u *User, t Token, config *OIDC) (rbac.Grants, error) {
	grants := config.grantsOf(u)
	switch {
	case config.revoked(t):
		noun, hint := describe(t)
		return nil, deny(ReasonTokenRevoked, hint, "%s %s of user %s was revoked", noun, t.ID, u.Name)
	case !t.Active(time.Now()):
		return nil, expiredError(u.Name, t)
	case len(grants) == 0:
		return nil, noGrantsError(u)
	}
	return grants, nil
}

func describe(t Token) (noun, renewalHint string) {
	if t.Provider != "" {
		return "session", loginHint
	}
	return "token", newTokenHint
}

func expiredError(user string, t Token) error {
	noun, hint := describe(t)
	return deny(ReasonTokenExpired, hint, "%s %s of user %s expired at %s", noun, t.ID, user, formatTime(t.ExpiresAt))
}

// trackLocked returns a context that is canceled when the token expires or endInvalidCalls ends it.
func (a *Authenticator) trackLocked(ctx context.Context, user string, t Token, grants rbac.Grants) context.Context {
	ctx, cancel := context.WithCancelCause(ctx)
	c := &call{tokenID: t.ID, grants: grants, cancel: cancel}
	if a.calls[user] == nil {
		a.calls[user] = map[*call]bool{}
	}
	a.calls[user][c] = true
	expiry := time.AfterFunc(time.Until(t.ExpiresAt), func() { cancel(expiredError(user, t)) })
	context.AfterFunc(ctx, func() {
		expiry.Stop()
		a.mu.Lock()
		defer a.mu.Unlock()
		if delete(a.calls[user], c); len(a.calls[user]) == 0 {
			delete(a.calls, user)
		}
	})
	return ctx
}

// endInvalidCalls checks all calls again.
func (a *Authenticator) endInvalidCalls() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, calls := range a.calls {
		for c := range calls {
			if err := a.recheck(name, c); err != nil {
				c.cancel(err)
			}
		}
	}
}

func (a *Authenticator) recheck(name string, c *call) error {
	u, config := a.cache.lookup(c.tokenID)
	if u == nil {
		return deny(ReasonTokenRevoked, "ask an admin for access", "user %s was removed", name)
	}
	grants, err := currentGrants(u, *u.token(c.tokenID), config)
	if err == nil && !slices.EqualFunc(grants, c.grants, equalGrant) {
		return deny(ReasonGrantsChanged, "run the command again; `fairlead auth whoami` shows the new roles", "the roles of user %s have changed", name)
	}
	return err
}
