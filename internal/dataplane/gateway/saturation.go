package gateway

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// Saturation returns the services that are at a limit in any request group.
func (g *Gateway) Saturation() map[string]routing.Saturation {
	out, uptime := map[string]routing.Saturation{}, time.Since(g.start)
	for _, gq := range g.router.allQueues() {
		s := out[gq.key.Service]
		gq.mu.Lock()
		s.Requests = s.Requests || gq.q.RequestsSaturated(uptime)
		s.Upgrades = s.Upgrades || gq.q.UpgradesSaturated(g.cfg.MaxUpgrades)
		gq.mu.Unlock()
		if s.Requests || s.Upgrades {
			out[gq.key.Service] = s
		}
	}
	return out
}
