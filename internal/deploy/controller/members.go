package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// membership maintains the stored lists of gateways and hosts.
type membership struct {
	lead     *leader.Term
	mirror   *mirror
	writer   *writer
	clocks   *clocks
	cluster  *cluster
	recovery *recovery
	hosts    Hosts
	gateways Gateways
	alerts   *alertSet
	metrics  *metrics
	log      *slog.Logger

	// Used only by watchMembers.
	absent  map[string]time.Duration // how long each gateway has been unreachable
	unknown map[string]bool          // connected gateways that were not members at the last check
	lost    map[string]bool          // hosts that were lost at the last check
}

// AdmitGateway enters a gateway into the membership, with what it says that it
// serves and keeps. Nothing may be sent to it before this has returned the
// epoch. It fails as fault.Unavailable where this control does not lead.
func (c *Control) AdmitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return view.Epoch{}, err
	}
	return t.members.admitGateway(ctx, g)
}

func (m *membership) admitGateway(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
	if err := m.recovery.heed(ctx, "gateway "+g.Name, g.Epoch); err != nil {
		return view.Epoch{}, err
	}
	m.recovery.heedTable(g)
	// An earlier leader can only have published a later commit if the store has lost it.
	if v := g.Serves; v.Incarnation == m.lead.Epoch().Incarnation && v.Epoch < m.lead.FirstEpoch && v.Counter >= m.lead.FirstCommit {
		if err := m.recovery.withholdRestoredRoutes(ctx, m.mirror.all()...); err != nil {
			return view.Epoch{}, err
		}
	}
	for {
		old := m.mirror.member(g.Name)
		next := service.Gateway{
			Name: g.Name, Session: g.Session, Poll: g.Poll, Public: g.Public,
			Serves: g.Serves, Keeps: g.Keeps, Entered: old.Value.Entered,
		}
		if next.Entered.IsZero() {
			next.Entered = time.Now()
		}
		if old.Version != 0 && next == old.Value {
			return m.lead.Epoch(), nil
		}
		_, err := m.writer.apply(ctx, put(key(service.KindGateway, g.Name), old.Version, next))
		if err == nil {
			return m.lead.Epoch(), nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return view.Epoch{}, fmt.Errorf("cannot enter gateway %s: %w", g.Name, err)
		}
	}
}

// AdmitHost enters a host into the membership; kept is the highest epoch that
// it has kept.
func (c *Control) AdmitHost(ctx context.Context, h workload.Host, kept view.Epoch) (view.Epoch, error) {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return view.Epoch{}, err
	}
	if err := t.recovery.heed(ctx, "host "+h.Name, kept); err != nil {
		return view.Epoch{}, err
	}
	if err := t.members.checkAddress(t.mirror.host(h.Name).Value, h); err != nil {
		return view.Epoch{}, err
	}
	h.IPConfirmed = false
	for {
		old := t.mirror.host(h.Name)
		h.Draining = old.Value.Draining
		if h.Entered = old.Value.Entered; h.Entered.IsZero() {
			h.Entered = time.Now()
		}
		if old.Version != 0 && h == old.Value {
			return t.lead.Epoch(), nil
		}
		_, err := t.writer.apply(ctx, put(key(service.KindHost, h.Name), old.Version, h))
		if err == nil {
			return t.lead.Epoch(), nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return view.Epoch{}, fmt.Errorf("cannot enter host %s: %w", h.Name, err)
		}
	}
}

// AdmitProber says whether a prober may be led; kept is the highest epoch that
// it was led by. An error means that it may not, and says why.
func (c *Control) AdmitProber(ctx context.Context, name string, kept view.Epoch) error {
	t, err := c.awaitTerm(ctx)
	if err != nil {
		return err
	}
	return t.recovery.heed(ctx, "prober "+name, kept)
}

// noteLost has what waits to be undone tried at once when a host that was lost
// is heard again, or retired: that may be what it waits for.
func (m *membership) noteLost() {
	w, now := m.cluster.world(), map[string]bool{} // :: host name → lost, and not given up
	for name := range w.Gone {
		if now[name] = w.Gone[name] && !w.IsRetired(name); now[name] && !m.lost[name] && !w.Hosts[name].Left && !w.Revoked[name] {
			m.log.Warn("a host is lost: what it ran is placed elsewhere where that can be; if it will not come back: fairlead hosts retire "+name, "host", name, "silent", hostGone)
		}
	}
	for name := range m.lost {
		if m.lost[name] && !now[name] {
			m.clocks.hurry()
		}
	}
	m.lost = now
}

// GatewayGoodbye ends the membership of a gateway that serves no more.
func (c *Control) GatewayGoodbye(ctx context.Context, name string) error {
	if t := c.current(); t != nil {
		return t.members.dismiss(ctx, name, "said goodbye")
	}
	return c.elector.NotLeading()
}

// RetireGateway ends the membership of a gateway on a person's word that it
// routes no more. It fails as fault.NotFound for one that is not known, and as
// fault.Conflict for one that is heard: it would route on, by a table that
// nobody heeds. The given writes are committed atomically with the retirement.
func (c *Control) RetireGateway(ctx context.Context, name string, with ...store.Write) error {
	t := c.current()
	if t == nil {
		return c.elector.NotLeading()
	}
	if t.mirror.member(name).Version == 0 {
		return errcode.New(errcode.NotFound, "list the known ones by: fairlead gateways", "there is no gateway %q", name)
	}
	if slices.ContainsFunc(c.cfg.Gateways.States(), func(s routing.GatewayState) bool { return s.Name == name && heard(s) }) {
		return errcode.New(errcode.Conflict, "end its process first (fairlead gateway)", "gateway %s is connected and routes requests", name)
	}
	return t.members.dismiss(ctx, name, "was retired", with...)
}

func heard(s routing.GatewayState) bool { return s.Connected && s.Silent < workload.BehindAfter }

// enterAgain makes a gateway a member anew that was given up while it was not
// heard, and that goes on by the connection that it had: it routes. One that
// says goodbye is shown for a moment still, so it has to be there at two looks.
func (m *membership) enterAgain(ctx context.Context) {
	seen := map[string]bool{}
	for _, s := range m.gateways.States() {
		if ctx.Err() != nil || !heard(s) || m.mirror.member(s.Name).Version != 0 {
			continue
		}
		if !m.unknown[s.Name] {
			seen[s.Name] = true
			continue
		}
		if _, err := m.admitGateway(ctx, s); err != nil && ctx.Err() == nil {
			m.log.Warn("cannot make a gateway a member again", "gateway", s.Name, "error", err)
		} else {
			m.log.Info("a gateway that had been given up is a member again", "gateway", s.Name)
		}
	}
	m.unknown = seen
}

func (m *membership) dismiss(ctx context.Context, name, why string, with ...store.Write) error {
	for {
		old := m.mirror.member(name)
		if old.Version == 0 {
			return nil
		}
		_, err := m.writer.apply(ctx, drop(key(service.KindGateway, name), old.Version), with)
		if err == nil {
			m.log.Info("a gateway left", "gateway", name, "why", why)
			m.alerts.resolveGateway(name)
			return nil
		}
		if !errors.Is(err, saga.ErrStale) {
			return fmt.Errorf("cannot end the membership of gateway %s: %w", name, err)
		}
	}
}

// watchMembers applies the rule of absence, and records what gateways
// acknowledge, late.
func (m *membership) watchMembers(ctx context.Context) {
	last, recorded := time.Now(), time.Now()
	for ctx.Err() == nil {
		retry.Sleep(ctx, memberEvery)
		now := time.Now()
		m.ageAbsent(ctx, now.Sub(last))
		m.recovery.heedGateways(ctx)
		m.enterAgain(ctx)
		m.noteLost()
		m.updateAlerts()
		m.recovery.releaseRestoredRoutes(ctx)
		m.recovery.settleStore(ctx)
		last = now
		if now.Sub(recorded) >= recordEvery {
			m.recordHeld(ctx)
			recorded = now
		}
	}
}

// ageAbsent counts absence of a gateway only while more than half of the
// others are heard: silence of all is charged to this end of the line.
func (m *membership) ageAbsent(ctx context.Context, passed time.Duration) {
	known := m.cluster.knownGateways()
	heard := 0
	for _, g := range known {
		if !g.Behind() {
			heard++
		}
	}
	for _, g := range known {
		switch {
		case !g.Behind():
			delete(m.absent, g.Name)
			continue
		case 2*heard > len(known)-1:
			m.absent[g.Name] += passed
		}
		if m.absent[g.Name] < absenceRule {
			continue
		}
		if err := m.dismiss(ctx, g.Name, "has been absent for an hour while others were heard"); err != nil {
			if ctx.Err() == nil {
				m.log.Warn("cannot end a membership", "error", err)
			}
			continue
		}
		delete(m.absent, g.Name)
	}
}

// recordHeld writes down what gateways have acknowledged since.
func (m *membership) recordHeld(ctx context.Context) {
	for _, g := range m.cluster.knownGateways() {
		old := m.mirror.member(g.Name)
		if g.State == nil || old.Version == 0 || g.State.Serves.Zero() {
			continue
		}
		next := old.Value
		next.Serves, next.Keeps = g.State.Serves, g.State.Keeps
		if next == old.Value {
			continue
		}
		if _, err := m.writer.apply(ctx, put(key(service.KindGateway, g.Name), old.Version, next)); err != nil && ctx.Err() == nil {
			m.log.Warn("cannot record what a gateway holds", "gateway", g.Name, "error", err)
		}
	}
}

// checkAddress prevents a host from redirecting its slots' traffic to another machine.
func (m *membership) checkAddress(recorded, h workload.Host) error {
	if recorded.Name == "" || recorded.IP == h.IP || h.IPConfirmed || m.mirror.slotsOn(h.Name) == 0 {
		return nil
	}
	return errcode.New(errcode.Forbidden, "",
		"host %s has slots at %s and does not connect from %s; start it with --advertise %[2]s and run "+
			"`fairlead hosts drain %[1]s` before changing its address", h.Name, recorded.IP, h.IP)
}

func (m *membership) updateAlerts() {
	w := m.cluster.world()
	hosts, unreachable := hostAlerts(m.mirror, w, time.Since(m.cluster.began))
	m.alerts.replace(slices.Concat(hosts, gatewayAlerts(m.mirror, w), recordAlerts(m.mirror))...)
	m.metrics.unreachableHosts.Set(float64(unreachable))
}
