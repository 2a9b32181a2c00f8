package credential

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
)

const (
	pemKey   = "PRIVATE KEY"
	pemECKey = "EC PRIVATE KEY"
	pemCert  = "CERTIFICATE"
	pemCSR   = "CERTIFICATE REQUEST"
)

// Key is a private key and its PEM encoding.
type Key struct {
	Private *ecdsa.PrivateKey
	PEM     []byte
}

// NewKey generates an ECDSA P-256 key.
func NewKey() (Key, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Key{}, fmt.Errorf("cannot generate a key: %w", err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Key{}, fmt.Errorf("cannot encode a key: %w", err)
	}
	return Key{key, pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: der})}, nil
}

// ParseKey decodes exactly one ECDSA private key, in PKCS #8 or SEC 1 form.
func ParseKey(content []byte) (Key, error) {
	if key, err := parseSinglePEMBlock(content, pemECKey, x509.ParseECPrivateKey); err == nil {
		return Key{key, content}, nil
	}
	parsed, err := parseSinglePEMBlock(content, pemKey, x509.ParsePKCS8PrivateKey)
	if err != nil {
		return Key{}, err
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok {
		return Key{}, fmt.Errorf("expected an ECDSA key, got %T", parsed)
	}
	return Key{key, content}, nil
}

// Matches reports whether cert was issued for this key.
func (k Key) Matches(cert *x509.Certificate) bool { return k.Private.PublicKey.Equal(cert.PublicKey) }

// NewCSR returns a PEM certificate request. It has no subject: the signer chooses the identity.
func (k Key) NewCSR() ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, k.Private)
	if err != nil {
		return nil, fmt.Errorf("cannot create a certificate request: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemCSR, Bytes: der}), nil
}

// ParseCSR decodes a certificate request and checks that it is signed by its P-256 key.
func ParseCSR(content []byte) (*x509.CertificateRequest, error) {
	csr, err := parseSinglePEMBlock(content, pemCSR, x509.ParseCertificateRequest)
	if err != nil {
		return nil, fmt.Errorf("cannot parse certificate request: %w", err)
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("certificate request does not prove possession of its key: %w", err)
	}
	if key, ok := csr.PublicKey.(*ecdsa.PublicKey); !ok || key.Curve != elliptic.P256() {
		return nil, fmt.Errorf("certificate request has a key of type %v; only ECDSA P-256 is supported", csr.PublicKeyAlgorithm)
	}
	return csr, nil
}

func parseSinglePEMBlock[T any](content []byte, blockType string, parse func([]byte) (T, error)) (zero T, _ error) {
	block, rest := pem.Decode(content)
	if block == nil || block.Type != blockType || len(bytes.TrimSpace(rest)) != 0 {
		return zero, fmt.Errorf("expected exactly one PEM block of type %s", blockType)
	}
	return parse(block.Bytes)
}

// ParseCerts decodes one or more certificates and rejects any other content.
func ParseCerts(content []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	for len(certs) == 0 || len(content) > 0 {
		block, rest := pem.Decode(bytes.TrimSpace(content))
		if block == nil || block.Type != pemCert {
			return nil, errors.New("expected a PEM certificate")
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		certs, content = append(certs, cert), rest
	}
	return certs, nil
}

// EncodeCerts encodes certificates as PEM.
func EncodeCerts(certs ...*x509.Certificate) (out []byte) {
	for _, c := range certs {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: pemCert, Bytes: c.Raw})...)
	}
	return out
}

// Fingerprint returns the SHA-256 hash of a certificate's public key, in hex.
func Fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}
