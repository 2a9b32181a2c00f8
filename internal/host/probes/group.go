package probes

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// groupInterval is the time between attempts to start a container, and between the reports of an instance that
// is not ready, which carry the output of an init container.
const groupInterval = time.Second

// group starts the containers of an instance in order, and combines their checks.
type group struct {
	Config
	driver  driver.Group
	members []member
	main    int // index in members
	updates chan update
	running sync.WaitGroup
}

type member struct {
	name     string
	template workload.Template
}

// update is the new status of a member.
type update struct {
	index     int
	status    Status
	requested bool
}

// runGroup is [Run] for an instance with sidecars.
func runGroup(ctx context.Context, cfg Config) {
	g := &group{Config: cfg, driver: cfg.Instance.(driver.Group), updates: make(chan update)}
	var statuses []Status
	for name, t := range cfg.Template.Containers() {
		if name == "" {
			g.main = len(g.members)
		}
		g.members, statuses = append(g.members, member{name, t}), append(statuses, Status{Ready: cfg.WasReady})
	}
	defer g.running.Wait()
	g.running.Go(func() { g.startAll(ctx) })
	// A restart of the host must neither eject the instance nor vouch for it.
	for known, again := !cfg.WasReady, (<-chan time.Time)(nil); ; {
		unconfirmed := true // only a scheduled check of the main container confirms that it accepts connections
		select {
		case <-ctx.Done():
			return
		case <-again:
		case u := <-g.updates:
			statuses[u.index] = u.status
			known, unconfirmed = known || u.index == g.main, u.requested || u.index != g.main
		}
		if !known {
			continue
		}
		status := g.combine(statuses)
		cfg.Report(status, unconfirmed)
		if again = nil; !status.Ready {
			again = time.After(groupInterval)
		}
	}
}

// combine returns the first status that calls for a restart, or else the first that is not ready.
func (g *group) combine(statuses []Status) Status {
	i := slices.IndexFunc(statuses, func(s Status) bool { return s.Restart != "" })
	if i < 0 {
		i = slices.IndexFunc(statuses, func(s Status) bool { return !s.Ready })
	}
	if i < 0 {
		i = g.main
	}
	return statuses[i]
}

func (g *group) send(ctx context.Context, u update) {
	select {
	case g.updates <- u:
	case <-ctx.Done():
	}
}

// startAll starts each container once the previous one has succeeded, or has passed its startup probe.
func (g *group) startAll(ctx context.Context) {
	for i, m := range g.members {
		isInit := g.Template.Sidecar(m.name).Init
		if !g.WasReady && !g.start(ctx, i, isInit) {
			return
		}
		if isInit {
			g.send(ctx, update{index: i, status: Status{Ready: true}})
			continue
		}
		passed := make(chan struct{})
		cfg := g.memberConfig(ctx, i)
		cfg.started = sync.OnceFunc(func() { close(passed) })
		g.running.Go(func() { Run(ctx, cfg) })
		select {
		case <-passed:
		case <-ctx.Done():
			return
		}
	}
}

// start returns false if ctx is done first. If the container fails, the instance ends, and then so does ctx.
func (g *group) start(ctx context.Context, i int, isInit bool) bool {
	name, detail := g.members[i].name, "starting the main container"
	if isInit {
		detail = "waiting for init container " + name
	} else if name != "" {
		detail = "starting sidecar " + name
	}
	g.send(ctx, update{index: i, status: Status{Detail: detail}})
	return retry.Until(ctx, groupInterval, func() bool { return g.driver.StartContainer(ctx, name) == nil })
}

// memberConfig describes the checks of one container.
func (g *group) memberConfig(ctx context.Context, i int) Config {
	cfg, name := g.Config, g.members[i].name
	cfg.Template = g.members[i].template
	if i+1 < len(g.members) && g.driver.WasStarted(g.members[i+1].name) { // so it has passed
		cfg.Template.Probes.Startup = fleet.Probe{}
	}
	cfg.Report = func(s Status, requested bool) {
		if name != "" && s.Detail != "" {
			s.Detail = "sidecar " + name + ": " + s.Detail
		}
		g.send(ctx, update{i, s, requested})
	}
	if name == "" {
		return cfg
	}
	if cfg.Template.Kind == workload.JobWorkload { // a task's sidecar may finish early
		cfg.Template.Probes.Liveness = fleet.Probe{}
	}
	cfg.Template.Kind, cfg.container = workload.PoolWorkload, name // as for a worker, only the probes count
	cfg.Addr = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(cfg.Template.Container.Port))
	cfg.Dial, cfg.Recheck, cfg.HostNames = g.driver.Dial, nil, func() []string { return []string{"localhost"} }
	return cfg
}
