package agent

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// An agent and its node proxy are two processes, each with its own cache. To a user they are one, so during an
// outage each must reach the services that only the other has used.

// outageAfter is the silence after which a connected server no longer counts as a source of views.
const outageAfter = 3 * time.Second

// borrowViews takes missing views from [Config.SiblingViews] whenever no server can send them, until ctx is done.
func (a *Agent) borrowViews(ctx context.Context) {
	for tick := time.Tick(time.Second); ; {
		select {
		case <-ctx.Done():
			return
		case <-a.viewWanted:
		case <-tick:
		}
		if _, age, connected := a.views.ServiceStatus(view.DirectoryName); connected && age < outageAfter {
			continue
		}
		for _, service := range a.subscriptions() {
			if !a.views.Has(service) {
				a.views.Borrow(service, a.cfg.SiblingViews)
			}
		}
	}
}

func (a *Agent) subscriptions() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.subscribed))
}
