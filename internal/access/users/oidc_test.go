package users

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"math/big"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

type claims = map[string]any

// oidcFixture has a provider that signs any claims, and whose group "dev" is mapped to viewer.
type oidcFixture struct {
	*replicas
	server   *httptest.Server
	key      *ecdsa.PrivateKey
	config   *pb.OIDCProvider
	requests atomic.Int64
}

func newKey() *ecdsa.PrivateKey {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	return key
}

func newOIDCFixture(t *testing.T) *oidcFixture {
	f := &oidcFixture{replicas: newReplicas(t, 0), key: newKey()}
	f.server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.requests.Add(1)
		json.NewEncoder(w).Encode(claims{
			"issuer": "https://" + r.Host, "jwks_uri": "https://" + r.Host + "/keys", "id_token_signing_alg_values_supported": []string{"ES256", "HS256", "none"},
			"keys": []any{claims{"kty": "future"}, jose.JSONWebKey{Key: f.key.Public()}},
		})
	}))
	t.Cleanup(f.server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: f.server.Certificate().Raw})
	f.config = &pb.OIDCProvider{Issuer: f.server.URL, ClientId: "fairlead", CaPem: string(ca)}
	f.must(apply(t.Context(), f.a, apikind.Singleton, f.config))
	f.must(apply(t.Context(), f.a, "dev", &pb.OIDCGroupSpec{Grants: GrantsProto(viewer)}))
	f.must(f.b.Authenticator.cache.catchUp(t.Context()))
	return f
}

func (f *oidcFixture) sign(key jose.SigningKey, overrides claims) string {
	all := claims{
		"iss": f.server.URL, "aud": "fairlead", "sub": "1", "nonce": rand.Text(), "iat": time.Now().Unix(), "exp": time.Now().Add(time.Hour).Unix(),
		"email": "Ann@example.com", "email_verified": true, "groups": []string{"dev", "ops"},
	}
	maps.Copy(all, overrides)
	payload, _ := json.Marshal(all)
	signer, err := jose.NewSigner(key, nil)
	f.must(err)
	signed, err := signer.Sign(payload)
	f.must(err)
	raw, _ := signed.CompactSerialize()
	return raw
}

func (f *oidcFixture) idToken(overrides claims) string {
	return f.sign(jose.SigningKey{Algorithm: jose.ES256, Key: f.key}, overrides)
}

func (f *oidcFixture) login() Issued {
	f.t.Helper()
	session, err := f.a.Login(f.t.Context(), f.idToken(nil))
	f.must(err)
	return session
}

func TestLogin_DeniesBadIDTokens(t *testing.T) {
	f := newOIDCFixture(t)
	ago := func(d time.Duration) int64 { return time.Now().Add(-d).Unix() }
	unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + strings.Split(f.idToken(nil), ".")[1] + "."
	f.storeB.reads.Store(0)
	f.requests.Store(0)
	start := time.Now()
	for name, tc := range map[string]struct{ token, reason string }{
		"garbage":        {"x", ReasonTokenInvalid},
		"other key":      {f.sign(jose.SigningKey{Algorithm: jose.ES256, Key: newKey()}, nil), ReasonTokenInvalid},
		"shared secret":  {f.sign(jose.SigningKey{Algorithm: jose.HS256, Key: make([]byte, 32)}, nil), ReasonTokenInvalid},
		"unsigned":       {unsigned, ReasonTokenInvalid},
		"other issuer":   {f.idToken(claims{"iss": "https://example.com"}), ReasonTokenInvalid},
		"other audience": {f.idToken(claims{"aud": "kubernetes"}), ReasonWrongAudience},
		"other party":    {f.idToken(claims{"aud": []string{"fairlead", "wiki"}, "azp": "wiki"}), ReasonWrongAudience},
		"expired":        {f.idToken(claims{"exp": ago(time.Minute)}), ReasonTokenExpired},
		"old":            {f.idToken(claims{"iat": ago(time.Hour)}), ReasonTokenExpired},
		"future":         {f.idToken(claims{"iat": ago(-time.Hour)}), ReasonTokenExpired},
		"unverified":     {f.idToken(claims{"email_verified": false}), ReasonEmailUnverified},
		"no verified":    {f.idToken(claims{"email_verified": nil}), ReasonEmailUnverified},
		"no name":        {f.idToken(claims{"email": nil}), ReasonClaimInvalid},
		"lookalike":      {f.idToken(claims{"email": "\u0430nn@example.com"}), ReasonClaimInvalid},
		"unmapped":       {f.idToken(claims{"groups": "sales"}), ReasonNoGrants},
	} {
		for range 5 {
			_, err := f.b.Login(t.Context(), tc.token)
			wantDenied(t, name, err, tc.reason)
		}
	}
	allowed := 2 * (1 + int64(time.Since(start)/(10*time.Second)))
	if requests, reads := f.requests.Load(), f.storeB.reads.Load(); requests > allowed || reads > 0 {
		t.Errorf("denied logins caused %d requests to the provider and %d store reads, want at most %d and 0", requests, reads, allowed)
	}
}

func TestLogin_AcceptsIDTokenOnce(t *testing.T) {
	f := newOIDCFixture(t)
	token := f.idToken(nil)
	var accepted atomic.Int64
	var logins sync.WaitGroup
	for _, s := range []*Service{f.a, f.b, f.a, f.b} {
		logins.Go(func() {
			if _, err := s.Login(t.Context(), token); err == nil {
				accepted.Add(1)
			} else {
				wantDenied(t, "concurrent login", err, ReasonTokenReplayed)
			}
		})
	}
	if logins.Wait(); accepted.Load() != 1 {
		t.Errorf("%d logins succeeded, want 1", accepted.Load())
	}

	// If (r, s) is a valid ECDSA signature, so is (r, -s).
	dot := strings.LastIndex(token, ".")
	signature, _ := base64.RawURLEncoding.DecodeString(token[dot+1:])
	new(big.Int).Sub(elliptic.P256().Params().N, new(big.Int).SetBytes(signature[32:])).FillBytes(signature[32:])
	f.must(remove[*pb.UserSpec](t.Context(), f.a, "oidc:ann@example.com"))
	_, err := f.a.Login(t.Context(), token[:dot+1]+base64.RawURLEncoding.EncodeToString(signature))
	wantDenied(t, "altered signature after the user's removal", err, ReasonTokenReplayed)
}

func TestLogin_SessionsFollowTheConfiguration(t *testing.T) {
	f := newOIDCFixture(t)
	ctx, session := t.Context(), f.login()
	ended := func(call context.Context, reason string) {
		t.Helper()
		<-call.Done()
		wantDenied(t, "call", context.Cause(call), reason)
	}
	call := f.open(f.b, session)
	if name := identity.PeerFromContext(call).ID.Name; name != "oidc:ann@example.com" {
		t.Errorf("name = %s", name)
	}
	f.must(apply(ctx, f.a, "ops", &pb.OIDCGroupSpec{Grants: GrantsProto(admin)}))
	ended(call, ReasonGrantsChanged)
	if call = f.open(f.b, session); len(identity.PeerFromContext(call).Grants()) != 2 {
		t.Errorf("grants = %v, want those of both groups", identity.PeerFromContext(call).Grants())
	}

	f.config.SessionTtl = durationpb.New(time.Hour)
	f.must(apply(ctx, f.a, apikind.Singleton, f.config))
	f.open(f.a, session)
	f.config.UsernameClaim = "sub"
	f.must(apply(ctx, f.a, apikind.Singleton, f.config))
	ended(call, ReasonTokenRevoked)

	session = f.login()
	f.server.Close()
	f.open(f.a, session)
	if _, err := f.b.Login(ctx, f.idToken(nil)); !errors.Is(err, errcode.Unavailable) {
		t.Errorf("login while the provider is down: error %v, want Unavailable", err)
	}
	for _, group := range []string{"dev", "ops"} {
		f.must(remove[*pb.OIDCGroupSpec](ctx, f.a, group))
	}
	wantDenied(t, "unmapped", f.authenticate(f.a, session.Secret.Reveal()), ReasonNoGrants)
	f.must(remove[*pb.OIDCProvider](ctx, f.a, apikind.Singleton))
	wantDenied(t, "provider removed", f.authenticate(f.a, session.Secret.Reveal()), ReasonTokenRevoked)
}

func TestLogin_WithoutGroupsEndsEarlierSessions(t *testing.T) {
	f := newOIDCFixture(t)
	session := f.login()
	_, err := f.a.Login(t.Context(), f.idToken(map[string]any{"groups": []string{}}))
	wantDenied(t, "login", err, ReasonNoGrants)
	wantDenied(t, "earlier session", f.authenticate(f.a, session.Secret.Reveal()), ReasonNoGrants)
}

func TestLogin_BoundsSessions(t *testing.T) {
	f := newOIDCFixture(t)
	first, second := f.login(), f.login()
	for range maxSessions - 1 {
		f.login()
	}
	wantDenied(t, "oldest session", f.authenticate(f.a, first.Secret.Reveal()), ReasonTokenRevoked)
	f.open(f.a, second)
	for range maxRecentLogins - maxSessions - 1 {
		f.login()
	}
	if _, err := f.a.Login(t.Context(), f.idToken(nil)); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("error %v, want Exhausted", err)
	}

	f.create("ci", viewer, time.Nanosecond)
	for _, want := range []int{2, 1} {
		f.must(f.a.Maintain(t.Context()))
		if all, err := resourcesOf[*pb.UserSpec](f.a).List(t.Context()); len(all) != want {
			t.Fatalf("%d users remain, want %d; error %v", len(all), want, err)
		}
		_ = f.a.updateUser(t.Context(), first.User, func(u *User) error {
			for i := range u.Tokens {
				u.Tokens[i].ExpiresAt = time.Now().Add(-sessionRetention)
			}
			return nil
		})
	}
}

func TestSetOIDC_RejectsBadProviders(t *testing.T) {
	f := newOIDCFixture(t)
	for name, change := range map[string]func(*pb.OIDCProvider){
		"unencrypted":  func(c *pb.OIDCProvider) { c.Issuer = "http://id.invalid" },
		"untrusted":    func(c *pb.OIDCProvider) { c.CaPem = "" },
		"other issuer": func(c *pb.OIDCProvider) { c.Issuer += "/tenant" },
		"no client":    func(c *pb.OIDCProvider) { c.ClientId = "" },
		"long session": func(c *pb.OIDCProvider) { c.SessionTtl = durationpb.New(25 * time.Hour) },
	} {
		config := proto.CloneOf(f.config)
		change(config)
		if err := apply(t.Context(), f.a, apikind.Singleton, config); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: error %v, want Invalid", name, err)
		}
	}
	f.login()
}

func TestGroup_CanBeCreatedAgainAfterItsProviderWasDeleted(t *testing.T) {
	f := newOIDCFixture(t)
	f.must(remove[*pb.OIDCProvider](t.Context(), f.a, apikind.Singleton))
	f.must(apply(t.Context(), f.a, apikind.Singleton, f.config))
	spec := &pb.OIDCGroupSpec{Grants: GrantsProto(viewer)}
	_, err := resourcesOf[*pb.OIDCGroupSpec](f.a).Apply(t.Context(), "dev", spec, resource.Options{Version: new(uint64)})
	f.must(err)
	f.login()
}

func TestLogin_NameBelongsToOneAccount(t *testing.T) {
	f := newOIDCFixture(t)
	f.login()
	_, err := f.a.Login(t.Context(), f.idToken(map[string]any{"sub": "another"}))
	wantDenied(t, "another account with the same address", err, ReasonClaimInvalid)
	f.login()
}
