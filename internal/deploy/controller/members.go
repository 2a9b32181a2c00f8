package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// membership maintains the stored lists of gateways and hosts.
type membership struct {
	*shared
	alerts *alertSet

	// Used only by runPeriodicChecks.
	unreachableFor map[string]time.Duration // how long each gateway has been unreachable
	unregistered   map[string]bool          // connected gateways that had no record at the last check

	lostHosts map[string]bool // at the last check of watchMembers
}

// AdmitGateway registers a connecting gateway and returns the leader's epoch. No routes may be sent
// to the gateway before it returns. It fails with errcode.Unavailable if this replica is not the
// leader.
func (c *Controller) AdmitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return view.Epoch{}, err
	}
	return t.members.admitGateway(ctx, g)
}

// readmissionWriteTimeout limits how long a registered gateway waits for the store when it reconnects.
const readmissionWriteTimeout = 2 * time.Second

// admitGateway stores the gateway's registration and returns the leader's epoch.
func (m *membership) admitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	if err := m.recovery.detectRestoreByEpoch(ctx, "gateway "+g.Name, g.Epoch); err != nil {
		return view.Epoch{}, err
	}
	m.recovery.detectRestoreByTable(g)
	// An earlier leader can only have published a later commit if the store has lost it.
	if v := g.Serving; v.Incarnation == m.leadership.Epoch().Incarnation && v.Epoch < m.leadership.FirstEpoch && v.Counter >= m.leadership.FirstCommit {
		m.cluster.restoreDetected.Store(true)
		if err := m.recovery.withholdRestoredRoutes(ctx, m.cache.serviceSnapshots()...); err != nil {
			return view.Epoch{}, err
		}
	}
	err := retryStale(func() error {
		old := m.cache.gatewayRecord(g.Name)
		next := service.Gateway{
			Name: g.Name, Session: g.Session, HostAddress: g.HostAddress, Public: g.PublicAddress,
			Internal: g.InternalAddress, LoopbackNames: g.LoopbackNames, PeerListener: g.PeerAddress, PeerIP: g.PeerIP,
			Serving: g.Serving, Persisted: g.Persisted, Joined: cmp.Or(old.Value.Joined, time.Now()),
		}
		if old.Version != 0 && next == old.Value {
			return nil
		}
		write, known := put(service.KindGateway, g.Name, old.Version, next), old.Value
		if known.Session, known.Serving, known.Persisted = next.Session, next.Serving, next.Persisted; known != next {
			return m.writer.commit(ctx, write)
		}
		// A gateway that has only restarted gets its routes without the store. persistAcks catches up later.
		attempt, cancel := context.WithTimeout(ctx, readmissionWriteTimeout)
		defer cancel()
		if err := m.writer.commit(attempt, write); attempt.Err() == nil {
			return err
		}
		return ctx.Err()
	})
	if err != nil {
		return view.Epoch{}, fmt.Errorf("cannot register gateway %s: %w", g.Name, err)
	}
	return m.leadership.Epoch(), nil
}

// AdmitHost registers a connecting host and returns the leader's epoch. peerEpoch is the highest
// epoch that the host has seen; it can reveal that the store was restored from a backup.
func (c *Controller) AdmitHost(ctx context.Context, h fleet.Host, peerEpoch view.Epoch) (view.Epoch, error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return view.Epoch{}, err
	}
	if err := t.recovery.detectRestoreByEpoch(ctx, "host "+h.Name, peerEpoch); err != nil {
		return view.Epoch{}, err
	}
	recorded := t.cache.hostRecord(h.Name).Value
	if err := cmp.Or(t.members.checkAddressChange(recorded, h), t.members.checkLoopbackHosts(recorded, h)); err != nil {
		return view.Epoch{}, err
	}
	h.IPConfirmed, h.Local = false, false
	err = retryStale(func() error {
		old := t.cache.hostRecord(h.Name)
		h.Draining = old.Value.Draining
		h.UndrainedAt = old.Value.UndrainedAt
		h.Reconciled, h.DeclaredVolumes = old.Value.Reconciled, old.Value.DeclaredVolumes
		h.Surveyed, h.LostWorkloads = old.Value.Surveyed, old.Value.LostWorkloads
		h.Joined = cmp.Or(old.Value.Joined, time.Now())
		if old.Version != 0 && h == old.Value {
			return nil
		}
		return t.writer.commit(ctx, put(service.KindHost, h.Name, old.Version, h))
	})
	if err != nil {
		return view.Epoch{}, fmt.Errorf("cannot register host %s: %w", h.Name, err)
	}
	return t.leadership.Epoch(), nil
}

// AdmitProber returns an error if this replica cannot accept a connecting prober. peerEpoch is the
// highest epoch that the prober has seen; it can reveal that the store was restored from a backup.
func (c *Controller) AdmitProber(ctx context.Context, name string, peerEpoch view.Epoch) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	return t.recovery.detectRestoreByEpoch(ctx, "prober "+name, peerEpoch)
}

// trackLostHosts logs hosts that have just been declared lost. When a lost host reconnects or is
// retired, it triggers a retry of all failed undo steps, which may have needed that host.
func (m *membership) trackLostHosts(w *service.ClusterState) {
	now := map[string]bool{} // true for hosts that are lost and not retired
	for name := range w.Expired {
		if now[name] = w.Expired[name] && !w.IsRetired(name); now[name] && !m.lostHosts[name] && !w.Hosts[name].Left && !w.Revoked[name] {
			m.log.Warn("host lost; replacing its instances where possible. If it will not return, run: "+
				"fairlead cluster hosts retire "+name, "host", name, "unreachable_for", hostLeaseTTL)
		}
	}
	for name := range m.lostHosts {
		if m.lostHosts[name] && !now[name] {
			m.timers.retryUndosNow()
		}
	}
	m.lostHosts = now
}

// DeregisterGateway removes a gateway that has shut down cleanly.
func (c *Controller) DeregisterGateway(ctx context.Context, name string) error {
	if t := c.term.Load(); t != nil {
		return t.members.removeGateway(ctx, name, "shut down")
	}
	return c.elector.NotLeaderError()
}

// RetireGateway removes a gateway that an operator has confirmed to be stopped, and commits
// extraWrites in the same transaction. It fails with errcode.NotFound for an unknown gateway, and
// with errcode.Conflict for one that is still reachable.
func (c *Controller) RetireGateway(ctx context.Context, name string, extraWrites ...store.Write) error {
	t := c.term.Load()
	if t == nil {
		return c.elector.NotLeaderError()
	}
	if t.cache.gatewayRecord(name).Version == 0 {
		return errcode.New(errcode.NotFound, "to list gateways, run: fairlead get gateways", "gateway %q not found", name)
	}
	if slices.ContainsFunc(c.cfg.Gateways.States(), func(s routing.GatewayState) bool { return s.Name == name && gatewayReachable(s) }) {
		return errcode.New(errcode.Conflict, "stop its `fairlead gateway` process first",
			"cannot retire gateway %s: it is connected and routing requests", name)
	}
	return t.members.removeGateway(ctx, name, "retired", extraWrites...)
}

func gatewayReachable(s routing.GatewayState) bool {
	return s.Connected && s.SinceLastSeen < fleet.UnreachableAfter
}

// readmitGateways re-registers removed gateways that have recovered on their old connection.
func (m *membership) readmitGateways(ctx context.Context) {
	seen := map[string]bool{}
	for _, s := range m.gateways.States() {
		if ctx.Err() != nil || !gatewayReachable(s) || m.cache.gatewayRecord(s.Name).Version != 0 {
			continue
		}
		if !m.unregistered[s.Name] { // wait one check: a gateway that deregisters stays visible briefly
			seen[s.Name] = true
			continue
		}
		if _, err := m.admitGateway(ctx, s); err == nil {
			m.log.Info("re-registered a removed gateway that is reachable again", "gateway", s.Name)
		} else if ctx.Err() == nil {
			m.log.Warn("cannot re-register gateway", "gateway", s.Name, "error", err)
		}
	}
	m.unregistered = seen
}

func (m *membership) removeGateway(ctx context.Context, name, reason string, extraWrites ...store.Write) error {
	return retryStale(func() error {
		old := m.cache.gatewayRecord(name)
		if !old.Exists() {
			return nil
		}
		if err := m.writer.commit(ctx, deleteDoc(service.KindGateway, name, old.Version), extraWrites); err != nil {
			return fmt.Errorf("cannot remove gateway %s: %w", name, err)
		}
		m.log.Info("gateway removed", "gateway", name, "reason", reason)
		m.alerts.resolveGateway(name)
		return nil
	})
}

// runPeriodicChecks monitors hosts, gateways and any recovery from a backup until ctx is done.
func (m *membership) runPeriodicChecks(ctx context.Context) {
	last, recorded := time.Now(), time.Now()
	for ctx.Err() == nil {
		retry.Sleep(ctx, memberCheckInterval)
		now := time.Now()
		m.expireGateways(ctx, min(now.Sub(last), 5*memberCheckInterval)) // the time spent waiting for the store does not count
		m.readmitGateways(ctx)
		m.recovery.surveyHosts(ctx)
		m.recovery.recordVolumes(ctx)
		m.recovery.releaseRestoredRoutes(ctx)
		m.recovery.resolveRestoreAlert(ctx)
		last = now
		if now.Sub(recorded) >= ackPersistInterval {
			m.persistAcks(ctx)
			m.forgetDeletedRules(ctx)
			recorded = now
		}
	}
}

// expireGateways removes gateways that have been unreachable for absenceTimeout. Time counts only
// while most other gateways are reachable, since otherwise the leader may be the one that is
// partitioned.
func (m *membership) expireGateways(ctx context.Context, sinceLastCheck time.Duration) {
	known := m.cluster.knownGateways()
	reachable := len(known) - count(known, service.KnownGateway.Stale)
	for _, g := range known {
		switch {
		case !g.Stale():
			delete(m.unreachableFor, g.Name)
			continue
		case 2*reachable > len(known)-1:
			m.unreachableFor[g.Name] += sinceLastCheck
		}
		if m.unreachableFor[g.Name] < absenceTimeout {
			continue
		}
		if err := m.removeGateway(ctx, g.Name, "unreachable for an hour while other gateways were reachable"); err != nil {
			m.warn(ctx, err, "cannot remove unreachable gateway")
			continue
		}
		delete(m.unreachableFor, g.Name)
	}
}

// persistAcks stores the route table versions that gateways have acknowledged.
func (m *membership) persistAcks(ctx context.Context) {
	for _, g := range m.cluster.knownGateways() {
		old := m.cache.gatewayRecord(g.Name)
		if g.State == nil || old.Version == 0 || g.State.Serving.IsZero() {
			continue
		}
		next := old.Value
		next.Serving, next.Persisted = g.State.Serving, g.State.Persisted
		if next != old.Value {
			err := m.writer.commit(ctx, put(service.KindGateway, g.Name, old.Version, next))
			m.warn(ctx, err, "cannot store the gateway's acknowledged route table version", "gateway", g.Name)
		}
	}
}

// watchMembers notices lost hosts and updates the alerts. Unlike runPeriodicChecks, it never waits for the store.
func (m *membership) watchMembers(ctx context.Context) {
	for retry.Sleep(ctx, memberCheckInterval) {
		m.recovery.checkGatewayEpochs(ctx)
		w := m.cluster.clusterState()
		m.trackLostHosts(w)
		m.updateClusterAlerts(w)
	}
}

// checkAddressChange rejects an unverified change of IP address by a host that has instances. Such a
// change could redirect the instances' traffic to another machine.
func (m *membership) checkAddressChange(recorded, connecting fleet.Host) error {
	if recorded.Kubernetes != connecting.Kubernetes && recorded.Name != "" && m.cache.usage.storedSlotsOn(connecting.Name) > 0 {
		return errcode.New(errcode.Forbidden, "", "host %s has instances, so it cannot change between an ordinary host and a Kubernetes runtime; "+
			"start it as before, or with another --name", connecting.Name)
	}
	if recorded.Name == "" || recorded.IP == connecting.IP || connecting.IPConfirmed || m.cache.usage.storedSlotsOn(connecting.Name) == 0 {
		return nil
	}
	return errcode.New(errcode.Forbidden, "",
		"host %s has instances at %s and cannot change to the unverified address %s; start it with --advertise %[2]s and run "+
			"`fairlead cluster hosts drain %[1]s` before changing its address", connecting.Name, recorded.IP, connecting.IP)
}

// checkLoopbackHosts rejects a new host, or a new address, if the cluster would then span several machines and have a
// host with a loopback address. Callers on the other machines would look for its instances on their own.
func (m *membership) checkLoopbackHosts(recorded, connecting fleet.Host) error {
	if recorded.Name != "" && recorded.IP == connecting.IP {
		return nil
	}
	loopback := func(h fleet.Host) bool { return net.ParseIP(h.IP).IsLoopback() }
	for _, other := range m.cluster.clusterState().Hosts {
		for _, pair := range [][2]fleet.Host{{connecting, other.Host}, {other.Host, connecting}} {
			if local, remote := pair[0], pair[1]; other.Connected && other.Name != connecting.Name && loopback(local) && !loopback(remote) && !remote.Local {
				return errcode.New(errcode.Forbidden, "", "host %s advertises %s, where host %s cannot reach its instances; "+
					"start its `fairlead up` or `fairlead host` with --advertise and the machine's private address", local.Name, local.IP, remote.Name)
			}
		}
	}
	return nil
}

// updateClusterAlerts recomputes the alerts about hosts, gateways and corrupt store records.
func (m *membership) updateClusterAlerts(w *service.ClusterState) {
	termAge := time.Since(m.cluster.termStart)
	if m.cluster.hostsReconnecting() {
		termAge = 0
	}
	hosts, unreachable := hostAlerts(m.cache, w, termAge)
	m.alerts.replace(slices.Concat(hosts, duplicateAlerts(w), clockAlerts(w.Hosts, w.IsRetired), gatewayAlerts(m.cache, w), corruptRecordAlerts(m.cache))...)
	m.metrics.unreachableHosts.Set(float64(unreachable))
}

// RetireHost records an operator's confirmation that a host will not return. Its instances are
// replaced, and operations stop waiting for it. extraWrites are committed in the same transaction.
//
// It fails with errcode.NotFound for an unknown host, errcode.Conflict for a connected one, and
// errcode.Unavailable while its instances may still be serving. A revoked host gets no traffic, so it
// can be retired immediately.
func (c *Controller) RetireHost(ctx context.Context, name string, extraWrites ...store.Write) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	// Read the store, because the cache may not have a revocation that was just acknowledged.
	_, err = c.cfg.Store.Get(ctx, records.Key(identity.KindRevocation, revokedHostPrefix+name))
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return fmt.Errorf("cannot retire host %s: %w", name, err)
	}
	revoked := err == nil
	return retryStale(func() error {
		old := t.cache.hostRecord(name)
		if old.Version == 0 || old.Value.Retired {
			return errcode.New(errcode.NotFound, "to list hosts, run: fairlead get hosts", "host %q not found", name)
		}
		if err := t.members.checkRetirable(name); err != nil && !revoked {
			return err
		}
		next := old.Value
		next.Retired, next.Draining = true, false
		if w := t.cluster.clusterState(); w.Hosts[name].Reported || !t.cluster.mayHaveLostVolumesOf(name, w) {
			next.DeclaredVolumes = ""
		}
		if err := t.writer.commit(ctx, put(service.KindHost, name, old.Version, next), extraWrites); err != nil {
			return fmt.Errorf("cannot retire host %s: %w", name, err)
		}
		c.cfg.Logger.Info("host retired", "host", name)
		return nil
	})
}

// DrainHost starts or cancels a drain. A draining host gets no new instances, and its existing ones
// move to other hosts. DrainHost is idempotent and fails with errcode.NotFound for an unknown host.
func (c *Controller) DrainHost(ctx context.Context, name string, drain bool) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	return retryStale(func() error {
		old := t.cache.hostRecord(name)
		if old.Version == 0 || old.Value.Retired {
			return errcode.New(errcode.NotFound, "to list hosts, run: fairlead get hosts", "host %q not found", name)
		}
		next := old.Value
		if next.Draining = drain; !drain {
			next.UndrainedAt = time.Now()
			t.cluster.failures.Forget(next.UndrainedAt, func(host string) bool { return host == name })
		} else if old.Value.Draining {
			return nil
		}
		if err := t.writer.commit(ctx, put(service.KindHost, name, old.Version, next)); err != nil {
			return fmt.Errorf("cannot change the drain state of host %s: %w", name, err)
		}
		c.cfg.Logger.Info("host drain state changed", "host", name, "drain", drain)
		return nil
	})
}

// checkRetirable returns an error if the host is connected or its instances may still be serving.
func (m *membership) checkRetirable(name string) error {
	absent := time.Since(m.cluster.termStart)
	for _, h := range m.hosts.ChangesSince(0).Hosts {
		if h.Name != name {
			continue
		}
		if h.Connected && h.Kubernetes {
			return errcode.New(errcode.Conflict, "deploy its workloads with another --runtime, or delete them, and then uninstall it",
				"cannot retire runtime %s: it is connected", name)
		}
		if h.Connected {
			return errcode.New(errcode.Conflict, "stop its `fairlead host` process first; its instances then move to other hosts",
				"cannot retire host %s: it is connected and runs %s", name, plural(len(h.Instances)-count(h.Instances, hasExited), "instance"))
		}
		if h.Left {
			return nil
		}
		absent = min(h.SinceLastSeen, absent)
	}
	if left := hostLeaseTTL - absent; left > 0 {
		return errcode.New(errcode.Unavailable, fmt.Sprintf("try again in %s", left.Round(time.Second)),
			"cannot retire host %s yet: it has been unreachable for less than %s, so its instances may still be serving", name, hostLeaseTTL)
	}
	if g := m.timers.refreshHostContacts(m.cluster.knownGateways())[name]; g != "" {
		return errcode.New(errcode.Unavailable, "stop its `fairlead host` process first",
			"cannot retire host %s: it is still serving requests through gateway %s", name, g)
	}
	return nil
}

func hasExited(i *fleet.Instance) bool { return i.State == fleet.InstanceExited }
