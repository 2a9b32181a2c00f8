//go:build cloud

package postgres

import (
	"errors"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestPgBouncer_FullPoolIsNamed(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	url := postgrestest.Start(t).StartPgBouncer(t, "pool_mode=session", "default_pool_size=2")
	s, err := Open(t.Context(), Options{URL: url, timeouts: timeouts{read: time.Second}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	key := store.Key{Kind: "test", Name: "absent"}
	if _, err = s.Get(t.Context(), key); errors.Is(err, store.ErrNotFound) { // the read got the last connection
		for _, conn := range s.pool.AcquireAllIdle(t.Context()) {
			defer conn.Release()
		}
		_, err = s.Get(t.Context(), key)
	}
	if !errors.Is(err, errPoolFull) || !errors.Is(err, store.ErrUnavailable) {
		t.Errorf("Get = %v, want an outage that names the pool", err)
	}
}
