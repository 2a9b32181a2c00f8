package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// DefaultTokenTTL is the default lifetime of a join token.
const DefaultTokenTTL = time.Hour

const (
	tokenVersion      = "fl1"
	tokenIDBytes      = 10
	secretBytes       = 20
	fingerprintHexLen = 32 // 128 bits of the fingerprint
)

var tokenEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Errors from redeeming a join token.
var (
	ErrTokenInvalid = errors.New("join token is not valid")
	ErrTokenExpired = errors.New("join token has expired")
	ErrTokenUsed    = errors.New("join token has already been used")
)

// Token is a parsed join token. It contains a secret.
type Token struct {
	ID            string
	secret        string
	CAFingerprint string // prefix of the CA's fingerprint, in hex
}

// TokenRecord is the stored form of a join token. It can verify the token but not reconstruct it.
type TokenRecord struct {
	ID         string    `json:"id"`
	Role       Role      `json:"role"`
	Name       string    `json:"name,omitempty"` // if empty, the joining process chooses its name
	SecretHash string    `json:"secretHash"`     // SHA-256, hex
	CreatedAt  time.Time `json:"createdAt"`
	ExpiresAt  time.Time `json:"expiresAt"`
	// UsedBy is the identity that redeemed the token, and UsedKey is the SHA-256 hash of its public
	// key. Both are empty until the token is used.
	UsedBy  string `json:"usedBy,omitempty"`
	UsedKey string `json:"usedKey,omitempty"`
}

// NewToken returns a single-use join token for role, and the record to store for it. If name is set,
// the token is valid only for that name. A zero ttl means DefaultTokenTTL.
func NewToken(role Role, name, caFingerprint string, now time.Time, ttl time.Duration) (string, TokenRecord, error) {
	if !role.Known() || role == Operator {
		return "", TokenRecord{}, fmt.Errorf("cannot create join token: role %q cannot join with a token", string(role))
	}
	if name != "" {
		if err := CheckName(name); err != nil {
			return "", TokenRecord{}, fmt.Errorf("cannot create join token: %w", err)
		}
	}
	if len(caFingerprint) < fingerprintHexLen {
		return "", TokenRecord{}, fmt.Errorf("cannot create join token: CA fingerprint %q is too short", caFingerprint)
	}
	if ttl <= 0 {
		ttl = DefaultTokenTTL
	}
	t := randomToken(caFingerprint)
	rec := TokenRecord{ID: t.ID, Role: role, Name: name, SecretHash: t.secretHash(), CreatedAt: now, ExpiresAt: now.Add(ttl)}
	return t.encodeWithSecret(), rec, nil
}

func randomToken(caFingerprint string) Token {
	id, secret := make([]byte, tokenIDBytes), make([]byte, secretBytes)
	rand.Read(id)
	rand.Read(secret)
	return Token{tokenEncoding.EncodeToString(id), tokenEncoding.EncodeToString(secret), ShortFingerprint(caFingerprint)}
}

// ParseToken parses "fl1.<id>.<secret>.<CA fingerprint>". Its errors never include the token.
func ParseToken(s string) (Token, error) {
	parts := strings.Split(strings.TrimSpace(s), ".")
	if len(parts) != 4 || parts[0] != tokenVersion {
		return Token{}, fmt.Errorf("%w: expected the format %s.<id>.<secret>.<CA fingerprint>", ErrTokenInvalid, tokenVersion)
	}
	t := Token{ID: parts[1], secret: parts[2], CAFingerprint: parts[3]}
	if !isBase32(t.ID, tokenIDBytes) || !isBase32(t.secret, secretBytes) || !isHex(t.CAFingerprint, fingerprintHexLen) {
		return Token{}, fmt.Errorf("%w: it is truncated or corrupt", ErrTokenInvalid)
	}
	return t, nil
}

// String returns the token with its secret redacted, so that it is safe to log.
func (t Token) String() string { return tokenVersion + "." + t.ID + ".***." + t.CAFingerprint }

// GoString redacts the secret, like String.
func (t Token) GoString() string { return t.String() }

func (t Token) encodeWithSecret() string {
	return strings.Join([]string{tokenVersion, t.ID, t.secret, t.CAFingerprint}, ".")
}

func (t Token) secretHash() string { return fmt.Sprintf("%x", sha256.Sum256([]byte(t.secret))) }

// Verify returns an error if the token does not match rec or has expired. [Redeem] checks for reuse.
func (t Token) Verify(rec TokenRecord, now time.Time) error {
	same := subtle.ConstantTimeCompare([]byte(t.secretHash()), []byte(rec.SecretHash))
	if t.ID != rec.ID || same != 1 {
		return ErrTokenInvalid
	}
	if now.After(rec.ExpiresAt) {
		return fmt.Errorf("%w (%s ago): run `fairlead token create` for a new one", ErrTokenExpired, credential.FormatAge(now.Sub(rec.ExpiresAt)))
	}
	return nil
}

func isBase32(s string, decodedLen int) bool {
	b, err := tokenEncoding.DecodeString(s)
	return err == nil && len(b) == decodedLen && tokenEncoding.EncodeToString(b) == s
}

func isHex(s string, chars int) bool {
	b, err := hex.DecodeString(s)
	return err == nil && len(s) == chars && hex.EncodeToString(b) == s
}

const userTokenVersion = "flu1"

// UserToken is a user's bearer token, "flu1.<id>.<secret>.<CA fingerprint>". The fingerprint lets a
// client verify the control plane before it sends the token.
type UserToken struct{ token Token }

// NewUserToken returns a random token for the cluster whose CA has the fingerprint.
func NewUserToken(caFingerprint string) UserToken { return UserToken{randomToken(caFingerprint)} }

// ShortFingerprint returns the part of a CA's fingerprint that tokens carry.
func ShortFingerprint(fingerprint string) string {
	return fingerprint[:min(len(fingerprint), fingerprintHexLen)]
}

// ParseUserToken parses the result of [UserToken.Reveal]. Its errors never include the token.
func ParseUserToken(s string) (UserToken, error) {
	version, rest, _ := strings.Cut(strings.TrimSpace(s), ".")
	switch version {
	case userTokenVersion:
	case tokenVersion:
		return UserToken{}, errors.New("this is a join token, not a user's token")
	default:
		return UserToken{}, errors.New("a user's token begins with " + userTokenVersion)
	}
	t, err := ParseToken(tokenVersion + "." + rest)
	if err != nil {
		return UserToken{}, errors.New("the token is truncated or corrupt")
	}
	return UserToken{t}, nil
}

// ID identifies the token. It is not secret.
func (t UserToken) ID() string { return t.token.ID }

// CAFingerprint returns the short fingerprint of the CA at the time the token was created.
func (t UserToken) CAFingerprint() string { return t.token.CAFingerprint }

// Hash returns the form in which the secret is stored.
func (t UserToken) Hash() string { return t.token.secretHash() }

// Matches reports, in constant time, whether hash is the token's.
func (t UserToken) Matches(hash string) bool {
	return subtle.ConstantTimeCompare([]byte(t.Hash()), []byte(hash)) == 1
}

// Reveal returns the token including its secret.
func (t UserToken) Reveal() string {
	return userTokenVersion + strings.TrimPrefix(t.token.encodeWithSecret(), tokenVersion)
}

// String returns the token's ID, so that it is safe to log.
func (t UserToken) String() string { return t.ID() }

// GoString omits the secret, like String.
func (t UserToken) GoString() string { return t.ID() }
