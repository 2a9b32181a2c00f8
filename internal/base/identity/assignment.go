package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// SignAssignment signs payload, which assigns an instance to a host, and returns a token with both
// payload and signature. Signing is deterministic: the same payload always gives the same token.
func (ca *CA) SignAssignment(payload []byte) (string, error) {
	encoded := base64.RawURLEncoding.EncodeToString(payload)
	key := ca.Roots().key
	signature, err := key.Private.Sign(nil, assignmentDigest(encoded), crypto.SHA256) // RFC 6979
	if err != nil {
		return "", fmt.Errorf("cannot sign assignment: %w", err)
	}
	signed := encoded + "." + base64.RawURLEncoding.EncodeToString(signature)
	return signed + "." + assignmentMAC(key, signed), nil
}

// assignmentMAC authenticates a signed payload to those who have the CA's key. A new leader checks the
// token of every instance in the region, and a MAC is a hundred times cheaper than a signature.
func assignmentMAC(key credential.Key, signed string) string {
	mac := hmac.New(sha256.New, key.PEM)
	mac.Write([]byte("fairlead assignment\x00" + signed))
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil)[:16])
}

// VerifyAssignment checks that this CA signed a token that assigns an instance to a host, and returns
// the token's payload.
func (ca *CA) VerifyAssignment(token string) ([]byte, error) {
	roots := ca.Roots()
	if i := strings.LastIndexByte(token, '.'); i > 0 && hmac.Equal([]byte(token[i+1:]), []byte(assignmentMAC(roots.key, token[:i]))) {
		payload, _, _ := strings.Cut(token, ".")
		return base64.RawURLEncoding.DecodeString(payload)
	}
	return verifySignedToken(token, roots.Trusted...)
}

// VerifyPastAssignment is like [CA.VerifyAssignment], but also accepts the signatures of retired
// roots. It is only for reading the logs of instances that exited before a rotation.
func (ca *CA) VerifyPastAssignment(token string) ([]byte, error) {
	roots := ca.Roots()
	return verifySignedToken(token, slices.Concat(roots.Trusted, roots.chain)...)
}

// AssignmentIsCurrent reports whether token needs no new signature for the CA version of c.
func AssignmentIsCurrent(c *credential.Credential, token string) bool {
	_, err := verifySignedToken(token, c.Bundle[0])
	return err == nil
}

// VerifyAssignment checks that a trusted CA signed token, and returns the token's payload, which
// assigns an instance to a host.
func (k *Keystore) VerifyAssignment(token string) ([]byte, error) {
	m, err := k.Current()
	if err != nil {
		return nil, err
	}
	return verifySignedToken(token, m.Bundle...)
}

// verifySignedToken checks that one of the root CAs signed token, and returns the token's payload.
func verifySignedToken(token string, roots ...*x509.Certificate) ([]byte, error) {
	payload, rest, _ := strings.Cut(token, ".")
	encoded, _, _ := strings.Cut(rest, ".") // ignore the MAC
	if signature, err := base64.RawURLEncoding.DecodeString(encoded); err == nil {
		for _, cert := range roots {
			key, ok := cert.PublicKey.(*ecdsa.PublicKey)
			if ok && ecdsa.VerifyASN1(key, assignmentDigest(payload), signature) {
				return base64.RawURLEncoding.DecodeString(payload)
			}
		}
	}
	return nil, errors.New("the assignment token is missing or has an invalid signature")
}

// assignmentDigest returns the hash to sign for a token that assigns an instance to a host. The
// payload is prefixed so that the signature cannot be mistaken for a certificate's.
func assignmentDigest(payload string) []byte {
	sum := sha256.Sum256([]byte("fairlead assignment\x00" + payload))
	return sum[:]
}
