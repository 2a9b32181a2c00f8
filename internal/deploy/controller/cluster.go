package controller

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

// cluster combines the stored membership with the live state of hosts, gateways and discovery.
type cluster struct {
	lead     *leader.Term
	mirror   *mirror
	clocks   *clocks
	hosts    Hosts
	gateways Gateways
	callers  Callers
	verdicts Verdicts
	warm     time.Duration

	began time.Time // start of the term
}

// world is what is seen beside the store now.
func (c *cluster) world() *service.World {
	sequence := c.mirror.reached()
	w := &service.World{
		Hosts:       map[string]workload.HostState{},
		Instances:   map[string][]workload.Instance{},
		Of:          map[string][]workload.Instance{},
		Gone:        map[string]bool{},
		Load:        map[string]int{},
		Gateways:    c.knownGateways(),
		Incarnation: c.lead.Epoch().Incarnation,
		Sequence:    sequence,
		Due: func(r saga.Record) bool {
			return c.clocks.due(r, c.mirror.snapshot(saga.OwnerOf(r.ID)).Desired.Value.Generation)
		},
		Parked:       parked,
		Unreferenced: c.clocks.unreferencedFor,
		Stray:        c.clocks.strayFor,
		Retired:      c.mirror.retired,
		Revoked:      c.mirror.copyRevokedHosts(),
		MayPick:      c.callers.MayPick,
		Draining:     c.mirror.draining(),
		Ends:         func(key string, all int) int { return c.clocks.untold(key, all, time.Since(c.began) < reportWait) },
		Cooled:       func(revision string) bool { return c.clocks.warmFor(revision) >= c.warm },
	}
	w.Out = func(service, instance string) bool {
		v := c.verdicts.Of(service, instance)
		return v.Before && !v.Ready
	}
	w.Doubts = func(service, instance string) bool {
		v := c.verdicts.Of(service, instance)
		return !v.Ready || v.Unseen
	}
	poor := sync.OnceValue(w.PoorHosts)
	w.Poor = func(host string) string { return poor()[host] }
	w.Polls = c.clocks.polling(w.Gateways)
	if leading := time.Since(c.began); leading >= hostGone {
		for _, name := range c.mirror.hostNames() {
			w.Gone[name] = w.Polls[name] == "" // unless it was heard
		}
	}
	for _, h := range c.hosts.States() {
		w.Hosts[h.Name] = h
		w.Gone[h.Name] = min(h.Silent, time.Since(c.began)) >= hostGone && w.Polls[h.Name] == ""
		w.Load[h.Name] = len(h.Instances)
		for _, i := range h.Instances {
			w.Instances[i.Slot] = append(w.Instances[i.Slot], i)
			w.Of[i.Service] = append(w.Of[i.Service], i)
		}
	}
	w.ExpireRevokedHosts()
	return w
}

// knownGateways returns the stored gateways with their current state.
func (c *cluster) knownGateways() []service.KnownGateway {
	docs := c.mirror.members()
	members := make([]service.Gateway, len(docs))
	for i, d := range docs {
		members[i] = d.Value
	}
	return service.Known(members, c.gateways.States(), time.Since(c.began))
}

// unreportedHosts returns the hosts, known to the store or to a gateway, whose instances are unknown.
func (c *cluster) unreportedHosts(w *service.World) []string {
	names := slices.AppendSeq(c.mirror.hostNames(), maps.Keys(w.Polls))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return w.Hosts[name].Reported || w.Hosts[name].Left || w.IsRetired(name)
	})
}
