package daemon

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/server/rebuilddrill"
)

// wireRebuildDrills creates the component that runs rebuild drills.
func (c *controlRole) wireRebuildDrills() {
	c.rebuilds = rebuilddrill.New(rebuilddrill.Config{
		Store: c.store, Log: c.p.log.With("component", "discovery"),
		Drill: func(ctx context.Context) (rebuild.Report, error) {
			l, err := c.discovery.Rebuilder()
			if err != nil {
				return rebuild.Report{}, err
			}
			return l.Drill(ctx)
		},
	})
}

func (c *controlRole) recompute(ctx context.Context, req rebuild.Request) (rebuild.Recomputation, error) {
	l, err := c.discovery.Rebuilder()
	if err != nil {
		return rebuild.Recomputation{}, err
	}
	return l.Recompute(ctx, req)
}
