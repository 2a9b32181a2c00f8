package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatch_ReportsOnlyLongWaits(t *testing.T) {
	for held, want := range map[time.Duration]int{50 * time.Second: 0, 70 * time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			mu, reports := make(chan struct{}, 1), 0
			ctx, cancel := context.WithCancel(t.Context())
			go watch(ctx, func() { mu <- struct{}{}; <-mu }, func() { reports++ })
			for range 3 {
				mu <- struct{}{}
				time.Sleep(held)
				<-mu
				time.Sleep(time.Second)
			}
			cancel()
			synctest.Wait()
			if reports != want {
				t.Errorf("blocked for %s at a time: %d reports, want %d", held, reports, want)
			}
		})
	}
}
