package identity

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// TokenStore persists join token records.
type TokenStore interface {
	// Token returns the record and its version, or an error wrapping ErrTokenInvalid if it does not
	// exist.
	Token(ctx context.Context, id string) (TokenRecord, uint64, error)
	// UseToken stores rec, which marks a token as used. It returns ErrTokenRace if the stored record is
	// no longer at version. After any other error, the write may have taken effect.
	UseToken(ctx context.Context, rec TokenRecord, version uint64) error
}

// ErrTokenRace reports a version conflict in [TokenStore.UseToken].
var ErrTokenRace = errors.New("join token record was modified concurrently")

// JoinRequest asks for a certificate in exchange for a join token.
type JoinRequest struct {
	Token string
	Role  Role   // defaults to the token's role
	Name  string // optional if the token is bound to a name
	CSR   []byte // PEM
}

// Redeem marks a join token as used and returns the identity to issue. The token is then tied to the
// public key in req.CSR: only a request with that key can redeem it again before it expires, for
// example after a lost response.
func Redeem(ctx context.Context, tokens TokenStore, req JoinRequest, trustDomain string, now time.Time) (ID, error) {
	tok, err := ParseToken(req.Token)
	if err != nil {
		return ID{}, err
	}
	csr, err := credential.ParseRequest(req.CSR)
	if err != nil {
		return ID{}, err
	}
	sum := sha256.Sum256(csr.RawSubjectPublicKeyInfo)
	r := redemption{tok: tok, req: req, key: hex.EncodeToString(sum[:]), trustDomain: trustDomain, now: now}
	// One retry is enough: after a conflict, the token is already marked as used.
	for range 2 {
		var id ID
		if id, err = r.attempt(ctx, tokens); !errors.Is(err, ErrTokenRace) {
			return id, err
		}
	}
	return ID{}, err
}

// redemption is a parsed request to exchange a join token for an identity.
type redemption struct {
	tok         Token
	req         JoinRequest
	key         string // SHA-256 of the requester's public key, in hex
	trustDomain string
	now         time.Time
}

// attempt verifies the join token, marks it as used and returns the identity to issue.
func (r redemption) attempt(ctx context.Context, tokens TokenStore) (ID, error) {
	rec, version, err := tokens.Token(ctx, r.tok.ID)
	if err != nil {
		return ID{}, err
	}
	if err := r.tok.Verify(rec, r.now); err != nil {
		return ID{}, err
	}
	id, err := r.identityToIssue(rec)
	if err != nil {
		return ID{}, err
	}
	if rec.UsedKey != "" {
		if rec.UsedKey == r.key && rec.UsedBy == id.String() {
			return id, nil
		}
		return ID{}, fmt.Errorf("%w by %s: run `fairlead token create` for a new one", ErrTokenUsed, rec.UsedBy)
	}
	rec.UsedKey, rec.UsedBy = r.key, id.String()
	if err := tokens.UseToken(ctx, rec, version); err != nil {
		return ID{}, fmt.Errorf("cannot use join token: %w", err)
	}
	return id, nil
}

func (r redemption) identityToIssue(rec TokenRecord) (ID, error) {
	if r.req.Role != "" && r.req.Role != rec.Role {
		return ID{}, fmt.Errorf("%w for role %s: it was created for role %s", ErrTokenInvalid, r.req.Role, rec.Role)
	}
	name := cmp.Or(r.req.Name, rec.Name)
	if rec.Name != "" && name != rec.Name {
		return ID{}, fmt.Errorf("%w for the name %q: it was created for %q", ErrTokenInvalid, name, rec.Name)
	}
	id := ID{TrustDomain: r.trustDomain, Role: rec.Role, Name: name}
	if err := id.validate(); err != nil {
		return ID{}, err
	}
	return id, nil
}
