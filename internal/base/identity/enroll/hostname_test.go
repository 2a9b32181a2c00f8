package enroll

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// nameStore is a credential.Store whose certificates consist of a host name.
type nameStore struct {
	key  credential.Key
	name string
}

func (s *nameStore) Current() (*credential.Credential, error) {
	return &credential.Credential{Key: s.key, Leaf: &x509.Certificate{DNSNames: []string{s.name}}}, nil
}

func (s *nameStore) Install(cert, _ []byte) error { s.name = string(cert); return nil }

func TestEnsureHostName_RenewsOnceConnected(t *testing.T) {
	for issued, want := range map[string]struct{ min, max int32 }{
		"new.example": {1, 1},
		"old.example": {5, 30}, // the server ignores the name, so renewals back off
	} {
		synctest.Test(t, func(t *testing.T) {
			key, err := credential.NewKey()
			if err != nil {
				t.Fatal(err)
			}
			var connected atomic.Bool
			var calls atomic.Int32
			sign := func(context.Context, []byte) ([]byte, []byte, error) { calls.Add(1); return []byte(issued), nil, nil }
			go ensureHostName(t.Context(), &nameStore{key, "old.example"}, "new.example", connected.Load, sign, slog.New(slog.DiscardHandler))
			wait := func(d time.Duration, least, most int32) {
				t.Helper()
				time.Sleep(d)
				synctest.Wait()
				if n := calls.Load(); n < least || n > most {
					t.Errorf("server issues %s: %d renewals, want %d to %d", issued, n, least, most)
				}
			}
			wait(time.Hour, 0, 0)
			connected.Store(true)
			wait(retryInterval, 1, want.max)
			wait(time.Hour, want.min, want.max)
		})
	}
}

func TestWithFallback_RenewsDespiteRefusedName(t *testing.T) {
	refuse := func(context.Context, []byte) ([]byte, []byte, error) { return nil, nil, errors.New("refused") }
	echo := func(_ context.Context, csr []byte) ([]byte, []byte, error) { return csr, nil, nil }
	for _, sign := range []credential.SignFunc{withFallback(refuse, echo), withFallback(echo, refuse)} {
		if cert, _, err := sign(t.Context(), []byte("x")); err != nil || string(cert) != "x" {
			t.Errorf("got %q, %v", cert, err)
		}
	}
}
