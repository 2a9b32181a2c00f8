// Package leadertest runs components on a leader, for tests.
package leadertest

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Start makes a replica the only leader of s, and returns once it has started the components. Their
// term ends when stop is called, or else with the test.
func Start(tb testing.TB, s store.Store, components ...leader.Component) (term *leader.Term, stop func()) {
	tb.Helper()
	db, _ := s.(*table.DB)
	ctx, cancel := context.WithCancel(tb.Context())
	started := make(chan *leader.Term, 1)
	components = append(slices.Clip(components), leader.Func(func(_ context.Context, t *leader.Term) {
		select {
		case started <- t:
		default:
		}
	}))
	var running sync.WaitGroup
	running.Go(func() { leader.New(leader.Config{Store: s, Tables: db, ExclusiveStore: true}).Run(ctx, components...) })
	stop = func() {
		cancel()
		running.Wait()
	}
	tb.Cleanup(stop)
	return <-started, stop
}
