package identity

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"
)

// tokenMap is an in-memory token store with compare-and-swap.
type tokenMap struct {
	mu      sync.Mutex
	records map[string]TokenRecord // keyed by token ID
	version map[string]uint64      // keyed by token ID
	nextErr error                  // returned by the next UseToken, which still takes effect
}

func newTokenMap(recs ...TokenRecord) *tokenMap {
	m := &tokenMap{records: map[string]TokenRecord{}, version: map[string]uint64{}}
	for _, r := range recs {
		m.records[r.ID], m.version[r.ID] = r, 1
	}
	return m
}

func (m *tokenMap) Token(_ context.Context, id string) (TokenRecord, uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rec, ok := m.records[id]
	if !ok {
		return TokenRecord{}, 0, fmt.Errorf("%w: it is not known", ErrTokenInvalid)
	}
	return rec, m.version[id], nil
}

func (m *tokenMap) UseToken(_ context.Context, rec TokenRecord, version uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.version[rec.ID] != version {
		return ErrTokenRace
	}
	m.records[rec.ID] = rec
	m.version[rec.ID]++
	lost := m.nextErr
	m.nextErr = nil
	return lost
}

const someFingerprint = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff"

func mustNewToken(t *testing.T, role Role, name string) (string, TokenRecord) {
	t.Helper()
	token, rec, err := NewToken(role, name, someFingerprint, time.Now(), 0)
	if err != nil {
		t.Fatal(err)
	}
	return token, rec
}

func newRequest(t *testing.T, token string, role Role, name string) JoinRequest {
	t.Helper()
	return JoinRequest{Token: token, Role: role, Name: name, CSR: must[[]byte](t)(newKeystore(t, time.Now).NewCSR())}
}

func redeem(t *testing.T, m *tokenMap, req JoinRequest) (ID, error) {
	return Redeem(t.Context(), m, req, DefaultTrustDomain, time.Now())
}

func TestRedeem_BindsTokenToOneKey(t *testing.T) {
	token, rec := mustNewToken(t, Host, "")
	m := newTokenMap(rec)
	first := newRequest(t, token, Host, "h1")
	want := ID{DefaultTrustDomain, Host, "h1"}
	for range 2 { // the same key may retry after a lost response
		if got, err := redeem(t, m, first); err != nil || got != want {
			t.Errorf("%v, %v", got, err)
		}
	}
	if _, err := redeem(t, m, newRequest(t, token, Host, "h1")); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("another key, same name: %v", err)
	}
	first.Name = "h2"
	if _, err := redeem(t, m, first); !errors.Is(err, ErrTokenUsed) {
		t.Errorf("same key, another name: %v", err)
	}
}

func TestRedeem_OneConcurrentClientSucceeds(t *testing.T) {
	token, rec := mustNewToken(t, Host, "")
	m := newTokenMap(rec)
	const clients = 16
	results := make(chan error, clients)
	start := make(chan struct{})
	for i := range clients {
		req := newRequest(t, token, Host, fmt.Sprintf("h%d", i))
		go func() {
			<-start
			_, err := redeem(t, m, req)
			results <- err
		}()
	}
	close(start)
	joined := 0
	for range clients {
		err := <-results
		if err == nil {
			joined++
		} else if !errors.Is(err, ErrTokenUsed) {
			t.Error(err)
		}
	}
	if joined != 1 {
		t.Errorf("%d clients joined, want 1", joined)
	}
}

func TestRedeem_RetriesAfterLostResponse(t *testing.T) {
	token, rec := mustNewToken(t, Gateway, "g")
	m := newTokenMap(rec)
	m.nextErr = errors.New("connection died")
	req := newRequest(t, token, Gateway, "")
	if _, err := redeem(t, m, req); err == nil {
		t.Error("Redeem succeeded despite the store error")
	}
	if got, err := redeem(t, m, req); err != nil || got.Name != "g" {
		t.Errorf("%v, %v", got, err)
	}
}

func TestRedeem_ChecksRoleNameAndExpiry(t *testing.T) {
	token, rec := mustNewToken(t, Gateway, "g")
	other, _ := mustNewToken(t, Gateway, "g")
	parts := strings.Split(other, ".")
	mixed := strings.Join([]string{"fl1", rec.ID, parts[2], parts[3]}, ".")
	for name, c := range map[string]struct {
		req  JoinRequest
		at   time.Duration
		want error
		text string
	}{
		"another role":           {newRequest(t, token, Host, "g"), 0, ErrTokenInvalid, "for role host: it was created for role gateway"},
		"another name":           {newRequest(t, token, Gateway, "h"), 0, ErrTokenInvalid, `"g"`},
		"another token's secret": {newRequest(t, mixed, Gateway, "g"), 0, ErrTokenInvalid, ""},
		"unknown":                {newRequest(t, other, Gateway, "g"), 0, ErrTokenInvalid, "not known"},
		"expired":                {newRequest(t, token, Gateway, "g"), 4 * time.Hour, ErrTokenExpired, "3 hours ago"},
		"invalid CSR":            {JoinRequest{Token: token, Role: Gateway, CSR: []byte("x")}, 0, nil, "certificate request"},
	} {
		m := newTokenMap(rec)
		_, err := Redeem(t.Context(), m, c.req, DefaultTrustDomain, time.Now().Add(c.at))
		if err == nil || c.want != nil && !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) {
			t.Errorf("%s: %v", name, err)
		}
		if m.records[rec.ID].UsedKey != "" {
			t.Errorf("%s: a rejected request consumed the token", name)
		}
	}
}

func TestToken_RejectsTampering(t *testing.T) {
	token, rec := mustNewToken(t, Host, "")
	for i := range token {
		for _, c := range []byte("a0.Z") {
			changed := token[:i] + string(c) + token[i+1:]
			tok, err := ParseToken(changed)
			if changed == token || err != nil {
				continue
			}
			// Only the client checks the fingerprint, so Verify ignores changes to it.
			if tok.Verify(rec, time.Now()) == nil && tok.CAFingerprint == someFingerprint[:32] {
				t.Errorf("token modified at byte %d is still valid: %s", i, changed)
			}
		}
	}
	for _, s := range []string{"", "fl1", token + "x", token[:len(token)-1], "x" + token, strings.ToUpper(token), "fl2" + token[3:]} {
		if _, err := ParseToken(s); !errors.Is(err, ErrTokenInvalid) {
			t.Errorf("%q: %v", s, err)
		}
	}
}

func TestToken_FormattingOmitsSecret(t *testing.T) {
	token, rec := mustNewToken(t, Host, "")
	secret := strings.Split(token, ".")[2]
	tok := must[Token](t)(ParseToken(token))
	for _, shown := range []string{fmt.Sprintf("%+v", rec), fmt.Sprint(tok), fmt.Sprintf("%+v", tok), fmt.Sprintf("%#v", tok), fmt.Sprintf("%v", struct{ T Token }{tok})} {
		if strings.Contains(shown, secret) {
			t.Errorf("the secret is in %q", shown)
		}
	}
}

func TestNewToken_RejectsInvalidArguments(t *testing.T) {
	for _, c := range []struct {
		role              Role
		name, fingerprint string
	}{{"king", "", someFingerprint}, {Operator, "", someFingerprint}, {Host, "../x", someFingerprint}, {Host, "", "00"}} {
		if _, _, err := NewToken(c.role, c.name, c.fingerprint, time.Now(), 0); err == nil {
			t.Errorf("NewToken accepted %+v", c)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	token, _, err := NewToken(Host, "", someFingerprint, time.Now(), 0)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(token)
	f.Add("fl1...")
	f.Fuzz(func(t *testing.T, s string) {
		tok, err := ParseToken(s)
		if err != nil {
			if !errors.Is(err, ErrTokenInvalid) {
				t.Errorf("%v", err)
			}
			return
		}
		if got := tok.encodeWithSecret(); got != strings.TrimSpace(s) {
			t.Errorf("%q was read as %q", s, got)
		}
	})
}

func FuzzParseID(f *testing.F) {
	for _, s := range []string{"spiffe://fairlead/host/a", "spiffe://fairlead/host/", "spiffe://x/operator/a.b-c", "spiffe://fairlead/host/..", "http://fairlead/host/a"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		id, err := ParseID(s)
		if err != nil {
			return
		}
		if id.String() != s || id.validate() != nil || strings.ContainsAny(id.Name, "/\\") || strings.HasPrefix(id.Name, ".") {
			t.Errorf("%q was read as %+v", s, id)
		}
	})
}

// racingTokens runs first once, between reading and writing a token.
type racingTokens struct {
	*tokenMap
	first func()
}

func (r *racingTokens) UseToken(ctx context.Context, rec TokenRecord, version uint64) error {
	if first := r.first; first != nil {
		r.first = nil
		first()
	}
	return r.tokenMap.UseToken(ctx, rec, version)
}

func TestRedeem_RaceErrorNamesWinner(t *testing.T) {
	token, rec := mustNewToken(t, Host, "")
	m := newTokenMap(rec)
	winner, loser := newRequest(t, token, Host, "winner"), newRequest(t, token, Host, "loser")
	r := &racingTokens{tokenMap: m, first: func() {
		if _, err := redeem(t, m, winner); err != nil {
			t.Error(err)
		}
	}}
	_, err := Redeem(t.Context(), r, loser, DefaultTrustDomain, time.Now())
	if !errors.Is(err, ErrTokenUsed) || !strings.Contains(err.Error(), "host/winner") {
		t.Errorf("Redeem = %v, want ErrTokenUsed naming the winner", err)
	}
}
