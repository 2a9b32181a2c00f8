package identity

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// runRenewer runs a Renewer for d and returns the elapsed time at each renewal attempt.
func runRenewer(t *testing.T, d time.Duration, call func(a *CA, n int, csr []byte) ([]byte, []byte, error)) (calls []time.Duration, k *Keystore) {
	t.Helper()
	a := newCA(t, time.Now)
	k = newRole(t, a, Host, "h", time.Now)
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	start := time.Now()
	r := credential.Renewer{Jitter: func(d time.Duration) time.Duration { return d }}
	err := r.Run(ctx, k, func(ctx context.Context, csr []byte) ([]byte, []byte, error) {
		if _, ok := ctx.Deadline(); !ok {
			t.Error("the renewal call has no deadline")
		}
		calls = append(calls, time.Since(start))
		return call(a, len(calls), csr)
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	return calls, k
}

func signHost(a *CA, csr []byte) ([]byte, []byte, error) {
	cert, err := a.Sign(csr, ID{DefaultTrustDomain, Host, "h"})
	return cert, a.Bundle(), err
}

func TestRenewer_RenewsAtOneThird(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls, k := runRenewer(t, 31*24*time.Hour, func(a *CA, _ int, csr []byte) ([]byte, []byte, error) { return signHost(a, csr) })
		if len(calls) != 3 {
			t.Errorf("%d renewals in 31 days: %v", len(calls), calls)
		}
		if left := time.Until(k.current.Leaf.NotAfter); left < 20*24*time.Hour-time.Hour {
			t.Errorf("remaining lifetime = %v, want at least 20 days", left)
		}
	})
}

func TestRenewer_BacksOffAndRetriesAfterExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down, start := true, time.Now()
		calls, k := runRenewer(t, 32*24*time.Hour, func(a *CA, _ int, csr []byte) ([]byte, []byte, error) {
			if down = time.Since(start) < 31*24*time.Hour; down {
				return nil, nil, errors.New("control plane unavailable")
			}
			return signHost(a, csr)
		})
		want := []time.Duration{5 * time.Second, 10 * time.Second, 20 * time.Second, 40 * time.Second}
		for i, w := range want {
			if got := calls[i+1] - calls[i]; got != w {
				t.Errorf("delay %d = %v, want %v", i, got, w)
			}
		}
		if got := calls[101] - calls[100]; got != 10*time.Minute {
			t.Errorf("maximum delay = %v, want 10m", got)
		}
		last := calls[len(calls)-1]
		if got := last - calls[len(calls)-2]; got != time.Minute {
			t.Errorf("delay after expiry = %v, want 1m", got)
		}
		if down || last < 31*24*time.Hour || time.Now().After(k.current.Leaf.NotAfter) {
			t.Errorf("not renewed after the outage: last call at %v, until %v", last, k.current.Leaf.NotAfter)
		}
	})
}

func TestRenewer_DoesNotSpinIfAlwaysDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newCA(t, time.Now)
		a.opt.Now = func() time.Time { return time.Now().Add(-12 * 24 * time.Hour) }
		k := newRole(t, a, Host, "h", time.Now)
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		calls := 0
		err := credential.Renewer{}.Run(ctx, k, func(_ context.Context, csr []byte) ([]byte, []byte, error) {
			calls++
			return signHost(a, csr)
		})
		if !errors.Is(err, context.DeadlineExceeded) || calls < 100 || calls > 400 {
			t.Errorf("%d calls in a day, %v", calls, err)
		}
	})
}

func TestRenewer_RequiresIdentity(t *testing.T) {
	if err := (credential.Renewer{}).Run(t.Context(), newKeystore(t, time.Now), nil); !errors.Is(err, ErrNotJoined) {
		t.Error(err)
	}
}
