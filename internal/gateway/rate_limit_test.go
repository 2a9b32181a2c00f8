package gateway

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

func newProtection(p *rules.Protection) *protection {
	return protections{}.next(map[string]*rules.Set{"a": {Rules: []rules.Rule{{Protection: p}}}}).of[p]
}

func TestRateLimit_FloodNeitherResetsNorLocksOut(t *testing.T) {
	t.Parallel()
	p, now := newProtection(&rules.Protection{RateLimit: &rules.RateLimit{Requests: 1, Per: time.Minute, Burst: 2}}), time.Now()
	p.maxClients = 100
	limited := netip.MustParseAddr("192.0.2.1")
	p.buckets.take(p, limited, now)
	p.buckets.take(p, limited, now)
	for a, i := netip.MustParseAddr("10.0.0.0"), 0; i < 10_000; a, i = a.Next(), i+1 {
		if p.buckets.take(p, a, now) != 0 {
			t.Fatalf("the new client %s is refused", a)
		}
	}
	if wait := p.buckets.take(p, limited, now.Add(20*time.Second)); wait.Round(time.Second) != 40*time.Second || len(p.buckets.byClient) > 100 {
		t.Errorf("wait = %s with %d buckets, want 40s and at most 100", wait, len(p.buckets.byClient))
	}
}

func TestPasswords_VerifiedOnesDoNotWaitForHashing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hash, _ := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
		c, p := newPasswordChecker(), newProtection(&rules.Protection{Users: map[string]string{"ann": string(hash)}})
		check := func(user, text string) (bool, error) { return c.check(t.Context(), p, netip.Addr{}, user, text) }
		check("ann", "secret")
		for range cap(c.slots) {
			c.slots <- struct{}{}
		}
		if ok, err := check("ann", "secret"); !ok {
			t.Errorf("a verified password is refused: %v", err)
		}
		for user, text := range map[string]string{"ann": "wrong", "unknown": "secret"} {
			if ok, err := check(user, text); ok || err == nil {
				t.Errorf("user %s is judged without hashing", user)
			}
		}
	})
}
