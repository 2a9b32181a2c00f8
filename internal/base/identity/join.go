package identity

import (
	"cmp"
	"context"
	"crypto/sha256"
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
	id, err := tryRedeem(ctx, tokens, req, trustDomain, now)
	if errors.Is(err, ErrTokenRace) { // one retry is enough: the token is now marked as used
		return tryRedeem(ctx, tokens, req, trustDomain, now)
	}
	return id, err
}

func tryRedeem(ctx context.Context, tokens TokenStore, req JoinRequest, trustDomain string, now time.Time) (ID, error) {
	tok, err := ParseToken(req.Token)
	if err != nil {
		return ID{}, err
	}
	csr, err := credential.ParseCSR(req.CSR)
	if err != nil {
		return ID{}, err
	}
	rec, version, err := tokens.Token(ctx, tok.ID)
	if err != nil {
		return ID{}, err
	}
	if err := tok.Verify(rec, now); err != nil {
		return ID{}, err
	}

	id := ID{TrustDomain: trustDomain, Role: rec.Role, Name: cmp.Or(req.Name, rec.Name)}
	if req.Role != "" && req.Role != rec.Role {
		return ID{}, fmt.Errorf("%w for role %s: it was created for role %s", ErrTokenInvalid, req.Role, rec.Role)
	}
	if rec.Name != "" && id.Name != rec.Name {
		return ID{}, fmt.Errorf("%w for the name %q: it was created for %q", ErrTokenInvalid, id.Name, rec.Name)
	}
	if err := id.validate(); err != nil {
		return ID{}, err
	}

	keyHash := fmt.Sprintf("%x", sha256.Sum256(csr.RawSubjectPublicKeyInfo))
	if rec.UsedKey == keyHash && rec.UsedBy == id.String() {
		return id, nil
	}
	if rec.UsedKey != "" {
		return ID{}, fmt.Errorf("%w by %s: run `fairlead token create` for a new one", ErrTokenUsed, rec.UsedBy)
	}
	rec.UsedKey, rec.UsedBy = keyHash, id.String()
	if err := tokens.UseToken(ctx, rec, version); err != nil {
		return ID{}, fmt.Errorf("cannot use join token: %w", err)
	}
	return id, nil
}
