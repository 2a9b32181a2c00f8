package daemon

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// refusalMemory is longer than the time between a host's or gateway's attempts to connect.
const refusalMemory = 2 * time.Minute

// clockRefusals remembers the hosts and gateways that were refused because their certificates are not yet
// valid. The control plane issued those, so its own clock has gone back. The zero value is ready to use.
type clockRefusals struct {
	mu     sync.Mutex
	recent map[string]clockRefusal // by ROLE/NAME
}

type clockRefusal struct {
	at    time.Time
	ahead time.Duration
}

// Observe records a denied call.
func (c *clockRefusals) Observe(p identity.Peer) {
	if p.IssuedAhead == 0 || p.ID.Role != identity.Host && p.ID.Role != identity.Gateway {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.recent == nil {
		c.recent = map[string]clockRefusal{}
	}
	c.recent[string(p.ID.Role)+"/"+p.ID.Name] = clockRefusal{time.Now(), p.IssuedAhead}
}

// explain replaces the alerts about unreachable hosts and gateways that were refused, whose advice is to
// restart or retire them, with one about the clock.
func (c *clockRefusals) explain(alerts condition.Alerts) condition.Alerts {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.recent, func(_ string, r clockRefusal) bool { return time.Since(r.at) > refusalMemory })
	var refused int
	var ahead time.Duration
	alerts = slices.DeleteFunc(alerts, func(a condition.Alert) bool {
		var r clockRefusal
		if a.Is(condition.HostUnreachable) {
			r = c.recent["host/"+a.Details["host"]]
		} else if a.Is(condition.GatewayUnreachable) {
			r = c.recent["gateway/"+a.Details["gateway"]]
		}
		if r.ahead > 0 {
			refused, ahead = refused+1, max(ahead, r.ahead)
		}
		return r.ahead > 0
	})
	if refused == 0 {
		return alerts
	}
	alerts = slices.DeleteFunc(alerts, func(a condition.Alert) bool { return a.Is(condition.ControlClockSkew) })
	return append(alerts, condition.ControlClockSkew.Raise("The control plane's clock has gone back by at least {offset}, "+
		"so it refuses hosts and gateways whose certificates are not yet valid ({count} now). They appear unreachable, but do not retire them. "+
		"Correct the clock of the leader's machine; if it is correct now, they renew their certificates within about a minute.",
		credential.FormatAge(ahead), refused))
}
