package controller

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
)

const (
	gateInterval = 5 * time.Second
	gateTimeout  = 10 * time.Second
)

// gateReader evaluates the queries of gates in the background, for as long as a rollout asks for their readings.
type gateReader struct {
	query func(ctx context.Context, query string) ([]float64, error)

	mu    sync.Mutex
	gates map[gateKey]*gateReadings
}

type gateKey struct{ service, round, query string }

type gateReadings struct {
	latest       []judge.Reading
	asked, began time.Time
	busy         bool
}

// Readings implements [rollout.Observer].
func (g *gateReader) Readings(service, round, query string) []judge.Reading {
	g.mu.Lock()
	defer g.mu.Unlock()
	key := gateKey{service, round, query}
	if g.gates[key] == nil {
		g.gates[key] = &gateReadings{}
	}
	g.gates[key].asked = time.Now()
	return g.gates[key].latest
}

func (g *gateReader) run(ctx context.Context) {
	var queries sync.WaitGroup
	defer queries.Wait()
	for tick := time.Tick(time.Second); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		for key, r := range g.takeDue() {
			queries.Go(func() { g.read(ctx, key.query, r) })
		}
	}
}

// takeDue marks the gates that are to be read now as busy, and forgets those that are no longer asked for.
func (g *gateReader) takeDue() map[gateKey]*gateReadings {
	g.mu.Lock()
	defer g.mu.Unlock()
	due := map[gateKey]*gateReadings{}
	for key, r := range g.gates {
		switch {
		case time.Since(r.asked) > 5*resyncInterval:
			delete(g.gates, key)
		case !r.busy && time.Since(r.began) >= gateInterval:
			r.busy, r.began, due[key] = true, time.Now(), r
		}
	}
	return due
}

func (g *gateReader) read(ctx context.Context, query string, r *gateReadings) {
	ctx, cancel := context.WithTimeout(ctx, gateTimeout)
	defer cancel()
	values, err := g.query(ctx, query)
	reading := judge.Reading{Values: values}
	if err != nil {
		reading = judge.Reading{Error: err.Error()}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	all := append(slices.Clone(r.latest), reading)
	r.latest, r.busy = all[max(len(all)-judge.ViolationsToFail, 0):], false
}
