package identity

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"strings"
)

const userTokenVersion = "flu1"

// UserToken is a user's bearer token, "flu1.<id>.<secret>.<CA fingerprint>". The fingerprint lets a
// client verify the control plane before it sends the token.
type UserToken struct{ token Token }

// NewUserToken returns a random token for the cluster whose CA has the fingerprint.
func NewUserToken(caFingerprint string) UserToken {
	random := make([]byte, tokenIDBytes+secretBytes)
	rand.Read(random)
	return UserToken{Token{
		ID: encodeBase32(random[:tokenIDBytes]), secret: encodeBase32(random[tokenIDBytes:]),
		CAFingerprint: ShortFingerprint(caFingerprint),
	}}
}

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
