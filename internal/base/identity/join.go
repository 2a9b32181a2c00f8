package identity

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// JoinConfig holds the parameters of [Join].
type JoinConfig struct {
	Address string // host:port of a control-plane replica
	Token   string
	Name    string // optional if the token is bound to a name
}

// Join exchanges a token for a certificate and installs it in the keystore. It can be retried with
// the same keystore until the token expires. Errors carry an errcode.Code.
func Join(ctx context.Context, k *Keystore, j JoinConfig) (err error) {
	tok, err := ParseToken(j.Token)
	if err != nil {
		return errcode.Wrap(errcode.Invalid, "copy the whole token", err)
	}
	csr, err := k.NewCSR()
	if err != nil {
		return err
	}
	creds := credentials.NewTLS(bootstrapTLS(tok, k.now))
	conn, err := grpc.NewClient("dns:///"+j.Address, grpc.WithTransportCredentials(creds))
	if err != nil {
		return errcode.New(errcode.Invalid, "", "cannot join the cluster at %s: %w", j.Address, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	res, err := fairleadv1.NewIdentityServiceClient(conn).Join(ctx, &fairleadv1.JoinRequest{Token: j.Token, Name: j.Name, Role: string(k.role), CsrPem: csr})
	if err != nil {
		return fmt.Errorf("cannot join the cluster at %s: %w", j.Address, errcode.FromGRPC(err))
	}
	return k.Install(res.GetCertificatePem(), res.GetBundlePem())
}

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
	csr, err := credential.ParseCSR(req.CSR)
	if err != nil {
		return ID{}, err
	}
	sum := sha256.Sum256(csr.RawSubjectPublicKeyInfo)
	r := redemption{tok: tok, req: req, keyHash: hex.EncodeToString(sum[:]), trustDomain: trustDomain, now: now}
	// One retry is enough: after a conflict, the token is already marked as used.
	for range 2 {
		var id ID
		if id, err = r.tryRedeem(ctx, tokens); !errors.Is(err, ErrTokenRace) {
			return id, err
		}
	}
	return ID{}, err
}

// redemption is a parsed request to exchange a join token for an identity.
type redemption struct {
	tok         Token
	req         JoinRequest
	keyHash     string // SHA-256 of the requester's public key, in hex
	trustDomain string
	now         time.Time
}

// tryRedeem verifies the join token, marks it as used and returns the identity to issue.
func (r redemption) tryRedeem(ctx context.Context, tokens TokenStore) (ID, error) {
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
		if rec.UsedKey == r.keyHash && rec.UsedBy == id.String() {
			return id, nil
		}
		return ID{}, fmt.Errorf("%w by %s: run `fairlead token create` for a new one", ErrTokenUsed, rec.UsedBy)
	}
	rec.UsedKey, rec.UsedBy = r.keyHash, id.String()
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
