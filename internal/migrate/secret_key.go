package migrate

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"slices"
)

// ErrSecretKey means that a migration needs the cluster's secret key, and was given none or another.
var ErrSecretKey = errors.New("the secret key is missing, or is not the one that encrypted them")

// secretKey is the content of a key file. It encrypts values as formats 2 and 3 do: the key's ID, a nonce, and
// the output of AES-256-GCM.
type secretKey []byte

const keyBytes, keyIDBytes, nonceBytes = 32, 8, 12

func (k secretKey) derive() (id []byte, aead cipher.AEAD, err error) {
	derived, err := hkdf.Key(sha256.New, bytes.TrimSpace(k), nil, "fairlead keyring", keyBytes+keyIDBytes)
	if err != nil {
		return nil, nil, err
	}
	block, err := aes.NewCipher(derived[:keyBytes])
	if err != nil {
		return nil, nil, err
	}
	aead, err = cipher.NewGCM(block)
	return derived[keyBytes:], aead, err
}

func (k secretKey) hasID(want []byte) bool {
	id, _, err := k.derive()
	return err == nil && bytes.Equal(id, want)
}

// open decrypts the value that belongs to ref.
func (k secretKey) open(sealed []byte, ref string) ([]byte, error) {
	if len(sealed) < keyIDBytes+nonceBytes {
		return nil, errors.New("the encrypted value is truncated")
	}
	id, aead, err := k.derive()
	rest, sameKey := bytes.CutPrefix(sealed, id)
	if err != nil || !sameKey {
		return nil, ErrSecretKey
	}
	return aead.Open(nil, rest[:nonceBytes], rest[nonceBytes:], []byte(ref))
}

// seal encrypts a value for ref. The nonce is derived from the key and both of them, which keeps the step pure, and
// repeats only for the same message.
func (k secretKey) seal(plaintext []byte, ref string) ([]byte, error) {
	id, aead, err := k.derive()
	if err != nil {
		return nil, err
	}
	nonce, err := hkdf.Key(sha256.New, bytes.TrimSpace(k), nil, "fairlead migration nonce\x00"+ref+"\x00"+string(plaintext), nonceBytes)
	if err != nil {
		return nil, err
	}
	return aead.Seal(slices.Concat(id, nonce), nonce, plaintext, []byte(ref)), nil
}
