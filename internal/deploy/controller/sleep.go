package controller

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// sleepSettleTime is how long a client may take to report a request that it sent directly to an
	// instance, just before it switched to gateways.
	sleepSettleTime   = 2500 * time.Millisecond
	sleepPollInterval = 250 * time.Millisecond
	// gatewayGracePeriod is how long services stay asleep without a gateway, so that restarting the only
	// one does not wake them all.
	gatewayGracePeriod = 5 * time.Second
)

// sleeper scales a service to zero and back. Each step is repeated until the hosts' reports agree with
// the catalog, so neither direction needs a saga.
type sleeper struct{ *actions }

// sleep publishes gateways in place of the service's instances, waits until clients use them, and makes
// the slots dormant. It gives up as soon as the service has anything else to do.
func (sl *sleeper) sleep(ctx context.Context) error {
	if s := sl.op.snapshot(); !s.Catalog.Value.Sleep.Asleep() {
		c := s.Catalog
		c.Value.Sleep = s.Scaling().LatestSleepGeneration(sl.op.clusterState()).Sleep()
		c.Value.Warm, c.Value.WarmUntil, c.Value.Former = "", time.Time{}, nil // it would keep running
		idle := s.EffectiveDesired().Autoscaling.EffectiveIdleTimeout()
		event := sl.op.serviceEventWrite("scale", alert.New(service.ReasonAsleep, "scaling to zero after {idle_timeout} without requests", idle))
		if err := sl.op.commit(ctx, putCatalog(c), requireUnchanged(service.KindDesired, sl.op.service, s.Desired), event); err != nil {
			return err
		}
		sl.op.metrics.sleeps.WithLabelValues().Inc()
	}
	for switched := time.Now(); retry.Sleep(ctx, sleepPollInterval); {
		s, cs := sl.op.snapshot(), sl.op.clusterState()
		switch {
		case planner.Plan(s, cs).Kind != planner.WorkSleep:
			return nil
		case !sl.callersUseGateways(s, cs):
			switched = time.Now()
		case time.Since(switched) >= sleepSettleTime:
			return sl.send(ctx, s, cs, s.Catalog.Value.Sleep)
		}
	}
	return ctx.Err()
}

// callersUseGateways reports whether all clients have acknowledged a view without the instances.
func (sl *sleeper) callersUseGateways(s *service.Snapshot, cs *service.ClusterState) bool {
	return sl.op.callers.StaleCallers(s.Service, processIDs(s.Scaling().SleepingInstances(cs))).Empty()
}

// wake starts the service's dormant slots and records that it is awake. It does not wait for the
// instances: clients keep using gateways until those are ready.
func (sl *sleeper) wake(ctx context.Context, cause alert.Alert) error {
	s, cs := sl.op.snapshot(), sl.op.clusterState()
	c := s.Catalog
	c.Value.Sleep = s.Scaling().LatestSleepGeneration(cs).Wake()
	sendErr := sl.send(ctx, s, cs, c.Value.Sleep) // a slot that stays dormant is planned again
	if !s.Catalog.Value.Sleep.Asleep() {
		return sendErr
	}
	if sendErr == nil {
		sendErr = sl.awaitReports(ctx, c.Value.Sleep)
	}
	sl.withdrawStopped()
	err := sl.op.commit(ctx, putCatalog(c), sl.op.serviceEventWrite("scale", alert.New("WokeUp", "woke up because {cause}", cause.Message)))
	if err == nil {
		sl.op.metrics.wakeUps.WithLabelValues(string(cause.Reason)).Inc()
	}
	return errors.Join(sendErr, err)
}

// awaitReports waits until reports show which processes an earlier command to sleep has stopped.
func (sl *sleeper) awaitReports(ctx context.Context, awake fleet.SleepGeneration) error {
	return sl.op.awaitAtMost(ctx, nil, reportTimeout, func() (bool, time.Duration, error) {
		cs := sl.op.clusterState()
		return !slices.ContainsFunc(sl.op.snapshot().Scaling().SleepingInstances(cs), func(i fleet.Instance) bool {
			return i.State == fleet.InstanceLive && i.Sleep < awake && cs.Hosts[i.Host].Reachable()
		}), 0, nil
	})
}

// withdrawStopped tells discovery which processes went to sleep. It may learn that from their hosts only
// after it learns that the service is awake, and would send clients to them in between.
func (sl *sleeper) withdrawStopped() {
	var ids []string
	for _, i := range sl.op.snapshot().Scaling().SleepingInstances(sl.op.clusterState()) {
		if i.State == fleet.InstanceDraining || !i.State.HasProcess() {
			ids = append(ids, i.ID)
		}
	}
	sl.op.callers.Withdraw(sl.op.service, ids)
}

// send moves the slots on reachable hosts to the given generation. It includes slots that already seem
// to be in the right state, so that an earlier command that is still on its way has no effect.
func (sl *sleeper) send(ctx context.Context, s *service.Snapshot, cs *service.ClusterState, to fleet.SleepGeneration) error {
	behind := slices.DeleteFunc(s.Scaling().SleepingInstances(cs), func(i fleet.Instance) bool { return i.Sleep >= to || !cs.Hosts[i.Host].Reachable() })
	return forEachParallel(sl.op.cluster.commands, s.Revisions, func(rev service.Doc[service.Revision]) error {
		slots := slices.DeleteFunc(slices.Clone(rev.Value.Slots), func(slot service.Slot) bool {
			return !slices.ContainsFunc(behind, func(i fleet.Instance) bool { return i.Slot == slot.ID })
		})
		return sl.starter.sendAssignments(ctx, nil, rev.Value, slots, func(a *workload.Assignment) { a.Sleep = to })
	})
}

// activators returns the gateway listeners that stand in for a service's instances. Plaintext ones are
// preferred where they are safe, because every kind of client can use them. Of those, internal ones are
// preferred, because public ones may expect a load balancer in front of them. A public one would also treat
// internal callers as outsiders if a rule protects the service, and either kind would if its own paths are restricted.
func (sc *storeCache) activators(s *service.Snapshot, a exposure.Access, gateways routing.GatewayListeners) []string {
	switch {
	case !a.Routed:
		return nil
	case a.Visibility == routing.Hidden || s.UsesMTLS() || len(a.Paths) > 0:
	case len(gateways.Internal) > 0:
		return gateways.Internal
	case len(gateways.Public) > 0 && a.Visibility == routing.Public && !sc.isGuarded(s.Service, a.HostNames):
		return gateways.Public
	}
	return gateways.Secure
}

// Activators returns those of the gateways' listeners that can wake the service.
func (s State) Activators(service string, gateways routing.GatewayListeners) []string {
	snapshot := s.cache.snapshot(service)
	access := s.cache.accessOf(snapshot)
	if access.HasOtherSources { // clients would call them instead of those sources
		return nil
	}
	return s.cache.activators(snapshot, access, gateways)
}

// ActivatorProblem implements [service.TrafficObserver].
func (o *observer) ActivatorProblem(name string) (alert.Alert, bool) {
	problem := func(cause string) (alert.Alert, bool) { return alert.New(service.ReasonNoActivator, cause), true }
	s, gateways := o.cache.snapshot(name), o.state.Gateways
	access := o.cache.accessOf(s)
	switch listeners := o.cache.activators(s, access, service.GatewayListeners(gateways)); {
	case access.HasOtherSources:
		return problem("it shares its traffic with other sources")
	case o.cfg.HasSink(name):
		return problem("it has a sink, whose requests could not wake it")
	case !access.Routed:
		return problem("gateways do not serve it")
	case o.state.Now.Sub(o.termStart)-time.Duration(o.gatewaySeen.Load()) >= gatewayGracePeriod:
		return problem("no gateway is reachable")
	case len(gateways) > 0 && len(listeners) == 0:
		return problem("no gateway has a listener that clients can reach")
	case view.RequireMTLS(listeners):
		return alert.New(service.ReasonNoActivator, "Clients without a certificate, such as those of SRV records, the Consul API or gRPC's xDS, "+
			"cannot wake it; if it has any, set --min-instances to 1."), false
	}
	return alert.Alert{}, false
}
