package viewclient

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// refusalCheckInterval is how often remembered refusals are checked against the state of the connection.
const refusalCheckInterval = 250 * time.Millisecond

// distrust holds the refusals and stand-ins of one service, and their effect on its view.
type distrust struct {
	refusals Refusals
	ids      []string // of the endpoints that have refused
	standIns standIns
	view     routedView // without the lost endpoints
}

// lost returns the sorted IDs of the endpoints that must get no requests.
func (d *distrust) lost() []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(d.ids, d.standIns.departed))))
}

// ReportRefused notes that an instance refused a connection. If its address is ephemeral, views omit it
// while its source cannot confirm it; see [Refusals]. It does not block.
func (c *Client) ReportRefused(service, instance string) {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	x := c.table.entries[service]
	if x == nil || x.current == nil {
		return
	}
	if x.distrust.refusals.Record(x.current.Serving(), instance, c.cfg.Clock().Sub(c.startedAt)) {
		notify.Signal(c.refused)
	}
}

// trusted returns v, the cached view of the service with state x, without its distrusted endpoints. A denied
// client trusts none.
func (t *serviceTable) trusted(x *serviceState, v *view.Service) *view.Service {
	t.mu.Lock()
	defer t.mu.Unlock()
	if x != nil && v != nil && x.denied() {
		if x.withheld == nil {
			x.withheld = &view.Service{Name: v.Name, Version: v.Version, Epoch: v.Epoch, Empty: true}
			x.withheld.Callers, x.withheld.Protocol, x.withheld.Ports = v.Callers, v.Protocol, v.Ports
			x.withheld.CallerPaths = v.CallerPaths
		}
		return x.withheld
	}
	if x == nil || v == nil || len(x.distrust.ids)+len(x.distrust.standIns.services) == 0 {
		return v
	}
	d := &x.distrust
	if d.view.from != v {
		degraded := *v
		degraded.StandIns = d.standIns.services
		d.view = routedView{v, WithoutDistrusted(&degraded, d.lost())}
	}
	return d.view.to
}

// followRefusals delivers a view again whenever its distrusted endpoints change, until ctx is done.
func (c *Client) followRefusals(ctx context.Context) {
	var recheck <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.refused:
		case <-recheck:
		}
		changed, pending := c.updateDistrust()
		for _, service := range changed {
			c.deliver(service, viewdiff.Withdraws)
		}
		if recheck = nil; pending {
			recheck = time.After(refusalCheckInterval)
		}
	}
}

func (c *Client) updateDistrust() (changed []string, pending bool) {
	stale := c.conn.stale()
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	for service, x := range c.table.entries {
		d := &x.distrust
		if !d.refusals.Pending() {
			continue
		}
		if x.current == nil {
			*d = distrust{}
			continue
		}
		if ids := d.refusals.Update(x.current.Serving(), stale, c.cfg.Clock().Sub(c.startedAt)); !slices.Equal(ids, d.ids) {
			d.ids, d.view, changed = ids, routedView{}, append(changed, service)
		}
		pending = pending || d.refusals.Pending()
	}
	return changed, pending
}
