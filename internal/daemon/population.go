package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// runDiscovery is the leader task that runs the discovery engine and stores subscriber counts.
func (c *controlRole) runDiscovery(ctx context.Context, l *leader.Term) {
	known := c.recall(ctx)
	c.views.Admission.Remember(known.Subscribers, known.Services)
	var remembering sync.WaitGroup
	defer remembering.Wait()
	remembering.Go(func() { c.remember(ctx, l, known) })
	c.discovery.Run(ctx, l, c.deploy.State())
}

// population is the record by which the number of subscribers outlives a
// restart: they all come back at once then.
type population struct {
	Subscribers int `json:"subscribers"`
	// Services is the number of subscribers that the next leader must wait for, by service.
	Services map[string]int `json:"services,omitempty"`
}

var populationKey = store.Key{Kind: service.KindPopulation, Name: "subscribers"}

// recall reads the population record. It returns the zero value if there is none.
func (c *controlRole) recall(ctx context.Context) population {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	d, err := c.store.Get(ctx, populationKey)
	if errors.Is(err, store.ErrNotFound) {
		return population{}
	}
	var p population
	if err == nil {
		err = json.Unmarshal(d.Body, &p)
	}
	if err != nil && ctx.Err() == nil {
		c.p.log.Warn("it is not known how many subscribers there are: as few as there can be are let in at once", "error", err)
	}
	return p
}

// rememberEvery bounds how often the number is written.
const rememberEvery = 2 * time.Second

// remember stores the population when a service's count changes, or the admission limit changes
// by 5%.
func (c *controlRole) remember(ctx context.Context, l *leader.Term, written population) {
	floor := admission.Floor(c.plane.ReconnectFloor)
	for retry.Sleep(ctx, rememberEvery) {
		now := population{Subscribers: c.views.Admission.Population(), Services: c.views.Acks.SessionCounts()}
		limit := floor.Limit(written.Subscribers)
		if maps.Equal(now.Services, written.Services) && 20*abs(floor.Limit(now.Subscribers)-limit) < limit {
			continue
		}
		if err := c.writePopulation(ctx, l, now); err != nil {
			c.p.log.Warn("cannot record how many subscribers there are", "error", err)
			continue
		}
		written = now
	}
}

func (c *controlRole) writePopulation(ctx context.Context, l *leader.Term, p population) error {
	body, err := json.Marshal(p)
	if err != nil {
		return fmt.Errorf("cannot encode the population: %w", err)
	}
	return l.Commit(ctx, []store.Write{{Key: populationKey, Any: true, Body: body}})
}

func abs(n int) int { return max(n, -n) }
