// Package tabletest runs in-memory tables for tests.
package tabletest

import (
	"context"
	"log/slog"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Open returns loaded tables that follow s until the test ends.
func Open(tb testing.TB, s store.Store) *table.DB {
	tb.Helper()
	db := table.New(s, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(tb.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		defer cancel()
		_ = db.Run(ctx) // fails only if the test closes s
	}()
	tb.Cleanup(func() { <-stopped })
	if _, err := db.Wait(ctx, 0); err != nil {
		tb.Fatal(err)
	}
	return db
}
