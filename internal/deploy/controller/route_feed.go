package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/view"
)

// routeFeed sends the route table to gateways, and the list of gateways to hosts.
type routeFeed struct {
	lead        *leader.Term
	mirror      *mirror
	writer      *writer
	cluster     *cluster
	gateways    Gateways
	setGateways func(view.Epoch, []service.Gateway)
	running     *sync.WaitGroup
	metrics     *metrics
	log         *slog.Logger

	drifts map[string]drift // by gateway; used only by repairDrift

	mu      sync.Mutex
	offered uint64     // sequence of the last table offered
	folded  view.Epoch // epoch of that table
	doubt   time.Time  // when the store was listed; zero once its routes are checked
}

// drift is what a pass has noted of a gateway that served other routes than
// were offered under the number of its table: a file that was edited, a memory
// that failed. What of the table differs is not known, so it concerns all.
type drift struct {
	seen int       // of service.GatewayState.Drifts
	told time.Time // when histories were told last
}

// driftTold bounds how often one gateway writes into the histories of all.
const driftTold = time.Minute

// repairDrift compares what gateways serve with what was offered to them, and
// has the whole table sent again to those where it differs.
func (f *routeFeed) repairDrift(ctx context.Context) {
	again := false
	for _, g := range f.gateways.States() {
		again = again || g.Drifted
		d := f.drifts[g.Name]
		if g.Drifts > d.seen {
			f.metrics.repairs.WithLabelValues("gateway").Add(float64(g.Drifts - d.seen))
			f.log.Error("a gateway served other routes than were published; it is sent the whole table", "gateway", g.Name, "table", g.Serves)
			if time.Since(d.told) >= driftTold {
				d.told = time.Now()
				f.running.Go(func() { f.tellDrift(ctx, g.Name) })
			}
		}
		d.seen = g.Drifts
		f.drifts[g.Name] = d
	}
	if again {
		f.offerAgain()
	}
}

// tellDrift writes it into the history of each service that is routed.
func (f *routeFeed) tellDrift(ctx context.Context, gateway string) {
	a := alert.New(ReasonGatewayRouteDrift, "gateway {gateway} served other routes than were published under the number of its table: the whole table was sent to it anew", gateway)
	for _, s := range f.mirror.all() {
		if !s.Routes.Exists() || !s.Desired.Exists() {
			continue
		}
		_, err := f.writer.apply(ctx, f.writer.note(s.Service, "repair", a), checkDoc(service.KindDesired, s.Service, s.Desired))
		if err != nil && !errors.Is(err, saga.ErrStale) && ctx.Err() == nil {
			f.log.Warn("cannot write into a history", "service", s.Service, "error", err)
		}
	}
}

// offer folds the published routes into a table and offers it to the gateways.
// What was listed may have been edited, or be damaged, where nobody saw it: where
// it differs from the catalog nothing is offered until the passes have decided,
// for doubtFor at most, and gateways go on by the tables that they hold.
func (f *routeFeed) offer() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.doubt.IsZero() && time.Since(f.doubt) < doubtFor && f.inDoubt() {
		return
	}
	f.doubt = time.Time{}
	routes, at := f.mirror.fold()
	e := f.lead.Epoch()
	if at == f.offered && e == f.folded {
		return
	}
	f.offered, f.folded = at, e
	v := view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: at}
	f.gateways.Offer(routetable.NewTable(v, e, routes))
}

// distrust makes offer check the routes against the catalog first. It is called after a listing.
func (f *routeFeed) distrust() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.doubt = time.Now()
}

// inDoubt says that the routes of some service are.
func (f *routeFeed) inDoubt() bool {
	w := f.cluster.world()
	return slices.ContainsFunc(f.mirror.all(), func(s *service.Snapshot) bool { return s.RoutesInDoubt(w) })
}

// settled offers what was in doubt, where the passes have decided.
func (f *routeFeed) settled() {
	f.mu.Lock()
	doubt := !f.doubt.IsZero()
	f.mu.Unlock()
	if doubt {
		f.offer()
	}
}

// offerAgain offers what is in force once more.
func (f *routeFeed) offerAgain() {
	f.mu.Lock()
	f.offered, f.folded = 0, view.Epoch{}
	f.mu.Unlock()
	f.offer()
}

// tellHosts names every known gateway to the hosts.
func (f *routeFeed) tellHosts() {
	f.mu.Lock() // the list that is read last is told last
	defer f.mu.Unlock()
	var list []service.Gateway
	for _, g := range f.mirror.members() {
		list = append(list, g.Value)
	}
	f.setGateways(f.lead.Epoch(), list)
}
