package daemon

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestRecorder_StoresOnlySignificantChanges(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ subscribers, web, writes int }{
		"small change":    {101_000, 1, 0},
		"growth":          {110_000, 1, 1},
		"decline":         {90_000, 1, 1},
		"service changed": {100_000, 2, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			writes := 0
			subscriberRecorder{
				Subscribers:          func() int { return c.subscribers },
				SubscribersByService: func() map[string]int { return map[string]int{"web": c.web} },
				Direct:               func() int { return 0 },
				Commit:               func(context.Context, []store.Write) error { writes++; return nil },
			}.Run(ctx, subscriberCounts{Subscribers: 100_000, ByService: map[string]int{"web": 1}})
			if writes != c.writes {
				t.Errorf("%s: %d writes, want %d", name, writes, c.writes)
			}
		})
	}
}
