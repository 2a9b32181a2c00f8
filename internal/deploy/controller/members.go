package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// membership maintains the stored lists of gateways and hosts.
type membership struct {
	leadership *leader.Term
	mirror     *mirror
	writer     *writer
	clocks     *clocks
	cluster    *cluster
	recovery   *recovery
	hosts      Hosts
	gateways   Gateways
	alerts     *alertSet
	metrics    *metrics
	log        *slog.Logger

	// Used only by watchMembers.
	absent  map[string]time.Duration // how long each gateway has been unreachable
	unknown map[string]bool          // connected gateways that were not members at the last check
	lost    map[string]bool          // hosts that were lost at the last check
}

// AdmitGateway stores a connecting gateway and its route table versions, and returns the epoch that
// identifies this leader's term. No routes may be sent to the gateway before it returns. It fails
// with errcode.Unavailable if this replica is not the leader.
func (c *Controller) AdmitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return view.Epoch{}, err
	}
	return t.members.admitGateway(ctx, g)
}

// admitGateway stores the gateway's registration and returns the leader's epoch.
func (m *membership) admitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	if err := m.recovery.observeEpoch(ctx, "gateway "+g.Name, g.Epoch); err != nil {
		return view.Epoch{}, err
	}
	m.recovery.observeTable(g)
	// An earlier leader can only have published a later commit if the store has lost it.
	if v := g.Serving; v.Incarnation == m.leadership.Epoch().Incarnation && v.Epoch < m.leadership.FirstEpoch && v.Counter >= m.leadership.FirstCommit {
		if err := m.recovery.withholdRestoredRoutes(ctx, m.mirror.all()...); err != nil {
			return view.Epoch{}, err
		}
	}
	for {
		old := m.mirror.gatewayRecord(g.Name)
		next := service.Gateway{
			Name: g.Name, Session: g.Session, HostAddress: g.HostAddress, Public: g.PublicAddress,
			Serving: g.Serving, Persisted: g.Persisted, Joined: cmp.Or(old.Value.Joined, time.Now()),
		}
		if old.Version != 0 && next == old.Value {
			return m.leadership.Epoch(), nil
		}
		_, err := m.writer.apply(ctx, put(key(service.KindGateway, g.Name), old.Version, next))
		if err == nil {
			return m.leadership.Epoch(), nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return view.Epoch{}, fmt.Errorf("cannot register gateway %s: %w", g.Name, err)
		}
	}
}

// AdmitHost registers a connecting host and returns the epoch that identifies this leader's term.
// peerEpoch, the highest epoch that the host has saved, is used to detect a restored store.
func (c *Controller) AdmitHost(ctx context.Context, h fleet.Host, peerEpoch view.Epoch) (view.Epoch, error) {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return view.Epoch{}, err
	}
	if err := t.recovery.observeEpoch(ctx, "host "+h.Name, peerEpoch); err != nil {
		return view.Epoch{}, err
	}
	if err := t.members.checkAddress(t.mirror.hostRecord(h.Name).Value, h); err != nil {
		return view.Epoch{}, err
	}
	h.IPConfirmed = false
	for {
		old := t.mirror.hostRecord(h.Name)
		h.Draining = old.Value.Draining
		h.Joined = cmp.Or(old.Value.Joined, time.Now())
		if old.Version != 0 && h == old.Value {
			return t.leadership.Epoch(), nil
		}
		_, err := t.writer.apply(ctx, put(key(service.KindHost, h.Name), old.Version, h))
		if err == nil {
			return t.leadership.Epoch(), nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return view.Epoch{}, fmt.Errorf("cannot register host %s: %w", h.Name, err)
		}
	}
}

// AdmitProber returns an error if this replica cannot accept a connecting health prober. peerEpoch,
// the latest leadership term that the prober has seen, is used to detect a restored store.
func (c *Controller) AdmitProber(ctx context.Context, name string, peerEpoch view.Epoch) error {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return err
	}
	return t.recovery.observeEpoch(ctx, "prober "+name, peerEpoch)
}

// trackLostHosts logs hosts that are newly considered lost. When one reconnects or is retired, sagas
// that failed to undo their changes are retried at once, as they may have needed that host.
func (m *membership) trackLostHosts() {
	w, now := m.cluster.world(), map[string]bool{} // true for hosts that are lost and not retired
	for name := range w.Expired {
		if now[name] = w.Expired[name] && !w.IsRetired(name); now[name] && !m.lost[name] && !w.Hosts[name].Left && !w.Revoked[name] {
			m.log.Warn("host lost; replacing its instances where possible. If it will not return, run: fairlead hosts retire "+name, "host", name, "unreachable_for", hostLeaseTTL)
		}
	}
	for name := range m.lost {
		if m.lost[name] && !now[name] {
			m.clocks.retryUndosNow()
		}
	}
	m.lost = now
}

// DeregisterGateway removes a gateway that has shut down cleanly.
func (c *Controller) DeregisterGateway(ctx context.Context, name string) error {
	if t := c.current(); t != nil {
		return t.members.removeGateway(ctx, name, "shut down")
	}
	return c.elector.NotLeading()
}

// RetireGateway removes a gateway that an operator has confirmed to be stopped. It fails with
// errcode.NotFound for an unknown gateway, and with errcode.Conflict for a reachable one, whose
// routes would otherwise go untracked. The given writes are committed atomically with the retirement.
func (c *Controller) RetireGateway(ctx context.Context, name string, extraWrites ...store.Write) error {
	t := c.current()
	if t == nil {
		return c.elector.NotLeading()
	}
	if t.mirror.gatewayRecord(name).Version == 0 {
		return errcode.New(errcode.NotFound, "to list gateways, run: fairlead gateways", "gateway %q not found", name)
	}
	if slices.ContainsFunc(c.cfg.Gateways.States(), func(s routing.GatewayState) bool { return s.Name == name && gatewayReachable(s) }) {
		return errcode.New(errcode.Conflict, "stop its `fairlead gateway` process first", "cannot retire gateway %s: it is connected and routing requests", name)
	}
	return t.members.removeGateway(ctx, name, "retired", extraWrites...)
}

func gatewayReachable(s routing.GatewayState) bool {
	return s.Connected && s.SinceLastSeen < fleet.UnreachableAfter
}

// readmitGateways registers gateways that were removed while unreachable and then resumed on their
// old connection. A gateway must be present in two consecutive checks, because one that deregisters
// remains visible briefly.
func (m *membership) readmitGateways(ctx context.Context) {
	seen := map[string]bool{}
	for _, s := range m.gateways.States() {
		if ctx.Err() != nil || !gatewayReachable(s) || m.mirror.gatewayRecord(s.Name).Version != 0 {
			continue
		}
		if !m.unknown[s.Name] {
			seen[s.Name] = true
			continue
		}
		if _, err := m.admitGateway(ctx, s); err == nil {
			m.log.Info("re-registered a removed gateway that is reachable again", "gateway", s.Name)
		} else if ctx.Err() == nil {
			m.log.Warn("cannot re-register gateway", "gateway", s.Name, "error", err)
		}
	}
	m.unknown = seen
}

func (m *membership) removeGateway(ctx context.Context, name, reason string, extraWrites ...store.Write) error {
	for {
		old := m.mirror.gatewayRecord(name)
		if old.Version == 0 {
			return nil
		}
		_, err := m.writer.apply(ctx, drop(key(service.KindGateway, name), old.Version), extraWrites)
		if err == nil {
			m.log.Info("gateway removed", "gateway", name, "reason", reason)
			m.alerts.resolveGateway(name)
			return nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return fmt.Errorf("cannot remove gateway %s: %w", name, err)
		}
	}
}

// watchMembers runs the periodic membership, alert and restore checks until ctx is done.
func (m *membership) watchMembers(ctx context.Context) {
	last, recorded := time.Now(), time.Now()
	for ctx.Err() == nil {
		retry.Sleep(ctx, memberCheckInterval)
		now := time.Now()
		m.expireGateways(ctx, now.Sub(last))
		m.recovery.observeGatewayEpochs(ctx)
		m.readmitGateways(ctx)
		m.trackLostHosts()
		m.updateAlerts()
		m.recovery.releaseRestoredRoutes(ctx)
		m.recovery.resolveRestoreAlert(ctx)
		last = now
		if now.Sub(recorded) >= ackPersistInterval {
			m.persistAcks(ctx)
			recorded = now
		}
	}
}

// expireGateways removes gateways that have been unreachable for absenceTimeout. Time counts only
// while most other gateways are reachable, since otherwise the leader may be the one that is
// partitioned.
func (m *membership) expireGateways(ctx context.Context, sinceLastCheck time.Duration) {
	known := m.cluster.knownGateways()
	reachable := 0
	for _, g := range known {
		if !g.Stale() {
			reachable++
		}
	}
	for _, g := range known {
		switch {
		case !g.Stale():
			delete(m.absent, g.Name)
			continue
		case 2*reachable > len(known)-1:
			m.absent[g.Name] += sinceLastCheck
		}
		if m.absent[g.Name] < absenceTimeout {
			continue
		}
		if err := m.removeGateway(ctx, g.Name, "unreachable for an hour while other gateways were reachable"); err != nil {
			if ctx.Err() == nil {
				m.log.Warn("cannot remove unreachable gateway", "error", err)
			}
			continue
		}
		delete(m.absent, g.Name)
	}
}

// persistAcks stores the route table versions that gateways have acknowledged.
func (m *membership) persistAcks(ctx context.Context) {
	for _, g := range m.cluster.knownGateways() {
		old := m.mirror.gatewayRecord(g.Name)
		if g.State == nil || old.Version == 0 || g.State.Serving.IsZero() {
			continue
		}
		next := old.Value
		next.Serving, next.Persisted = g.State.Serving, g.State.Persisted
		if next == old.Value {
			continue
		}
		if _, err := m.writer.apply(ctx, put(key(service.KindGateway, g.Name), old.Version, next)); err != nil && ctx.Err() == nil {
			m.log.Warn("cannot store the gateway's acknowledged route table version", "gateway", g.Name, "error", err)
		}
	}
}

// checkAddress rejects a connecting host h that has instances, if its IP differs from the recorded
// one and is unverified. Such a change could redirect the instances' traffic to another machine.
func (m *membership) checkAddress(recorded, h fleet.Host) error {
	if recorded.Name == "" || recorded.IP == h.IP || h.IPConfirmed || m.mirror.slotsOn(h.Name) == 0 {
		return nil
	}
	return errcode.New(errcode.Forbidden, "",
		"host %s has instances at %s and does not connect from %s; start it with --advertise %[2]s and run "+
			"`fairlead hosts drain %[1]s` before changing its address", h.Name, recorded.IP, h.IP)
}

func (m *membership) updateAlerts() {
	w := m.cluster.world()
	hosts, unreachable := hostAlerts(m.mirror, w, time.Since(m.cluster.termStart))
	m.alerts.replace(slices.Concat(hosts, gatewayAlerts(m.mirror, w), corruptRecordAlerts(m.mirror))...)
	m.metrics.unreachableHosts.Set(float64(unreachable))
}
