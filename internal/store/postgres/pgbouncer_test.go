//go:build cloud

package postgres_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestPgBouncer(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	server := postgrestest.Start(t)
	t.Run("SessionModeConforms", func(t *testing.T) {
		url, schemas := server.StartPgBouncer(t, "pool_mode=session", "default_pool_size=80"), 0 // up to nine stores
		storetest.Run(t, func(t *testing.T) storetest.Harness {
			schemas++
			o := postgres.Options{URL: url, Schema: fmt.Sprintf("session_%d", schemas)}
			return storetest.Harness{
				Shared:     true,
				OpenSecond: func(t testing.TB) (store.Store, error) { return postgres.Open(t.Context(), o) },
				Open: func(t testing.TB, so storetest.Options) store.Store {
					s, err := postgres.Open(t.Context(), postgres.Options{URL: o.URL, Schema: o.Schema, Now: so.Now})
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { _ = s.Close() })
					return s
				},
			}
		})
	})
	for name, settings := range map[string][]string{
		"Transaction":            {"pool_mode=transaction"},
		"TransactionOneServer":   {"pool_mode=transaction", "default_pool_size=1"},
		"TransactionRoundRobin":  {"pool_mode=transaction", "server_round_robin=1", "min_pool_size=5"},
		"TransactionAlwaysReset": {"pool_mode=transaction", "server_reset_query_always=1"},
		"Statement":              {"pool_mode=statement"},
	} {
		t.Run(name+"IsRefused", func(t *testing.T) {
			url := server.StartPgBouncer(t, settings...)
			for _, replicas := range []int{1, 8} {
				var starts sync.WaitGroup
				for range replicas {
					starts.Go(func() {
						if _, err := postgres.Open(t.Context(), postgres.Options{URL: url}); !errors.Is(err, postgres.ErrTransactionPooling) {
							t.Errorf("Open = %v, want ErrTransactionPooling", err)
						}
					})
				}
				starts.Wait()
			}
			conn, err := pgconn.Connect(t.Context(), url)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(t.Context())
			const changes = `SELECT name FROM pg_settings WHERE source = 'session' AND name = 'enable_seqscan'
				UNION SELECT name FROM pg_prepared_statements UNION SELECT nspname FROM pg_namespace WHERE nspname = 'fairlead'`
			if results, err := conn.Exec(t.Context(), changes).ReadAll(); err != nil || len(results[0].Rows) > 0 {
				t.Errorf("the refused starts changed the database or a shared session: %v, %v", results, err)
			}
		})
	}
}
