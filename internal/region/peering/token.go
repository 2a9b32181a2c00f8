package peering

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	tokenPrefix     = "flpeer1."
	defaultTokenTTL = time.Hour
	maxTokenTTL     = 7 * 24 * time.Hour
)

// token allows the region To to peer with the region From. It contains a secret.
type token struct {
	ID            string   `json:"id"`
	Secret        string   `json:"secret"`
	From          string   `json:"from"`
	To            string   `json:"to"`
	TrustDomain   string   `json:"trustDomain"`
	CAFingerprint string   `json:"ca"`
	Addresses     []string `json:"addresses"`
	// Override means that an operator chose Addresses, so those that From reports must not replace them.
	Override bool `json:"override,omitempty"`
}

func (t token) encode() string {
	content, _ := json.Marshal(t) // cannot fail
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(content)
}

// parseToken returns an error that never quotes text.
func parseToken(text string) (t token, _ error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	content, err := base64.RawURLEncoding.DecodeString(encoded)
	if !ok || err != nil || json.Unmarshal(content, &t) != nil || t.ID == "" || t.Secret == "" || t.TrustDomain == "" ||
		len(t.Addresses) == 0 || cmp.Or(checkRegion(t.From), checkRegion(t.To), checkAddresses(t.Addresses, maxAddresses)) != nil {
		return token{}, errcode.New(errcode.Invalid, "create one in the other region with: fairlead region peer token REGION",
			"the token is not a peering token, or is truncated")
	}
	return t, nil
}

// tokenRecord can verify a token but not reconstruct it. It is deleted when the token is used.
type tokenRecord struct {
	Region     string    `json:"region"`
	SecretHash string    `json:"secretHash"`
	ExpiresAt  time.Time `json:"expiresAt"`
}

func hashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

func secretMatches(secret, hash string) bool {
	return subtle.ConstantTimeCompare([]byte(hashSecret(secret)), []byte(hash)) == 1
}

// CreatePeerToken returns a single-use token with which a region can peer with this one. A zero TTL
// selects one hour. The addresses, if set, are where that region reaches this control plane.
func (m *Manager) CreatePeerToken(ctx context.Context, req *pb.CreatePeerTokenRequest) (*pb.CreatePeerTokenResponse, error) {
	region, ttl, addresses := req.GetName(), req.GetTtl().AsDuration(), req.GetAddresses()
	t, err := m.leading()
	if err != nil {
		return nil, err
	}
	if ttl < 0 || ttl > maxTokenTTL {
		return nil, errcode.New(errcode.Invalid, "use a duration of up to 168h", "invalid token lifetime %s", ttl)
	}
	own, err := t.cfg.Credential.Current()
	if err = cmp.Or(err, checkRegion(region), checkAddresses(addresses, maxAddresses)); err != nil {
		return nil, err
	}
	tok := token{
		ID: rand.Text(), Secret: rand.Text(), From: t.cfg.Region, To: region, Addresses: addresses, Override: len(addresses) > 0,
		TrustDomain: trustDomainOf(own.Leaf), CAFingerprint: credential.Fingerprint(own.Bundle[0]),
	}
	expiresAt := time.Now().Add(cmp.Or(ttl, defaultTokenTTL))
	err = t.change(ctx, func(c *config, tx *records.Tx) error {
		if !tok.Override {
			tok.Addresses = t.ownIdentity(own).GetAddresses()
		}
		records.Put(tx, KindToken, tok.ID, 0, tokenRecord{Region: region, SecretHash: hashSecret(tok.Secret), ExpiresAt: expiresAt})
		t.deleteTokens(tx, "")
		return t.checkNewRegion(c, region)
	})
	if err != nil {
		return nil, err
	}
	return &pb.CreatePeerTokenResponse{Token: tok.encode(), ExpiresAt: wire.TimestampProto(expiresAt)}, nil
}

// deleteTokens stages the deletion of the expired tokens, and of all tokens for region.
func (t *term) deleteTokens(tx *records.Tx, region string) {
	for r := range table.All(t.leader.Snapshot(), KindToken, "") {
		if r.Value.Region == region || time.Now().After(r.Value.ExpiresAt) {
			tx.Delete(KindToken, r.Name, r.Version)
		}
	}
}
