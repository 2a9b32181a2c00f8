package gateway

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// Saturation returns the services that are at a limit in any request group.
func (g *Gateway) Saturation() map[string]routing.Saturation {
	g.router.mu.Lock()
	defer g.router.mu.Unlock()
	out, uptime := map[string]routing.Saturation{}, time.Since(g.start)
	for k, gq := range g.router.queues {
		s := out[k.Service]
		gq.mu.Lock()
		s.Requests = s.Requests || gq.q.RequestsSaturated(uptime)
		s.Upgrades = s.Upgrades || gq.q.UpgradesSaturated(g.cfg.MaxUpgrades)
		gq.mu.Unlock()
		if s.Requests || s.Upgrades {
			out[k.Service] = s
		}
	}
	return out
}
