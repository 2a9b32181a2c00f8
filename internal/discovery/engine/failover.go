package engine

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Reasons of the alerts and conditions about a service that fails over to other regions.
const (
	ReasonRegionShare       alert.Reason = "RegionShare"
	ReasonNoFailoverGateway alert.Reason = "NoFailoverGateway" // direct clients do not fail over
)

// failoverTracker keeps the Failover attribute of a shard's views up to date.
type failoverTracker struct {
	sh       *shard
	services map[string]bool // those whose policy lists other regions
}

// observeGateways reads what the gateways report about other regions.
func (ls *leaderState) observeGateways() {
	cfg := &ls.engine.cfg
	if state, _ := cfg.Federation.Get(); cfg.Gateways != nil && len(state.Peers) > 0 {
		ls.reach.Store(newPeerReach(cfg.Gateways()))
	}
}

// sync adds the services that have only a policy, and updates the others if the multi-region state has changed.
func (ft *failoverTracker) sync(changed bool) {
	for name := range ft.services {
		if ft.sh.ensureService(name); changed {
			ft.sh.applyAttributes(name)
		}
	}
}

// setPolicies records which services fail over.
func (ft *failoverTracker) setPolicies(policies map[string]policy.Policy) {
	before := ft.services
	ft.services = map[string]bool{}
	for name, p := range policies {
		if p.Failover != nil && ft.sh.owns(name) {
			ft.services[name] = true
		}
	}
	for name := range before {
		if !ft.services[name] {
			ft.sh.alerts.resolve(name, condition.SpillingToRegion)
			ft.sh.alerts.resolve(name, condition.FailoverUnavailable)
		}
	}
}

// attribute returns the Failover attribute for a service with policy p, without the local region's
// health. If it lists no gateways, noGateway explains why.
func (ft *failoverTracker) attribute(name string, p policy.Policy) (f view.Failover, noGateway string) {
	sh, local := ft.sh, ft.sh.engine.cfg.Region
	if p.Failover == nil || p.Failover.CheckRegion(local) != nil {
		return f, ""
	}
	state, _ := sh.engine.cfg.Federation.Get()
	f = view.Failover{Regions: state.RegionStatuses(name, local, p.Failover.Regions), MaxSpillPercent: p.Failover.SpillLimit()}
	gateways := *sh.inputs.gateways
	if p.MTLS || sh.protocol(name) == view.TCP {
		gateways.Public, gateways.Internal = nil, nil
	}
	f.Gateways, noGateway = sh.leader.FailoverGateways(name, gateways)
	return f, noGateway
}

// tick updates the alerts, and notices changes in health that no instance causes, such as a lower
// desired count or a wake-up that takes too long.
func (ft *failoverTracker) tick() {
	sh := ft.sh
	for name := range ft.services {
		v := sh.eval.View(name)
		if v == nil {
			continue
		}
		if v.Deleted && !sh.leader.HasService(name) { // it now runs only in other regions
			sh.eval.SetRoute(routing.Route{Service: name})
		}
		f := &v.Failover
		if f.Enabled() && (f.Regions[0].HealthyPercent < 100 || v.ScaledToZero) && sh.eval.HealthyPercent(name) != f.Regions[0].HealthyPercent {
			sh.eval.MarkDirty(name)
		}
		ft.updateAlerts(name, f)
	}
}

func (ft *failoverTracker) updateAlerts(name string, f *view.Failover) {
	var receivers []string
	problems, shares := ft.peerProblems(name, f), ft.shares(name, *f)
	for i := 1; i < len(f.Regions); i++ {
		if shares[i] > 0 {
			receivers = append(receivers, f.Regions[i].Name)
		}
	}
	alerts := &ft.sh.alerts
	if len(problems) > 0 {
		alerts.raise(name, condition.FailoverUnavailable.Raise("Cannot fail over to every listed region: {cause}.", strings.Join(problems, "; ")))
	} else {
		alerts.resolve(name, condition.FailoverUnavailable)
	}
	if len(receivers) > 0 && f.Regions[0].HealthyPercent < federation.SpillThresholdPercent && ft.runsLocally(name) {
		alerts.raise(name, condition.SpillingToRegion.Raise(
			"{share} of requests go to {regions}, because {healthy}% of the expected instances are healthy. Run `fairlead explain {service}`.",
			percentText(1-shares[0]), receivers, f.Regions[0].HealthyPercent, name))
	} else {
		alerts.resolve(name, condition.SpillingToRegion)
	}
}

// runsLocally reports whether the service is deployed, or has had an instance during this term.
func (ft *failoverTracker) runsLocally(name string) bool {
	return ft.sh.leader.HasService(name) || ft.sh.services.get(name).hadInstance || ft.sh.eval.Health(name).Len() > 0
}

// shares returns the fraction of requests that each of f.Regions gets, given the gateways' reports.
func (ft *failoverTracker) shares(name string, f view.Failover) []float64 {
	return federation.Shares(new(ft.sh.reach.Load().limit(name, f)))
}

// peerProblems returns a clause for each peer in f that has a problem.
func (ft *failoverTracker) peerProblems(name string, f *view.Failover) (out []string) {
	for i := 1; i < len(f.Regions); i++ {
		if problem := ft.peerProblem(name, f.Regions[i].Name); problem != "" {
			out = append(out, f.Regions[i].Name+" "+problem)
		}
	}
	return out
}

// peerProblem returns what, apart from its health, keeps a region from serving the service, or "".
func (ft *failoverTracker) peerProblem(name, region string) string {
	state, _ := ft.sh.engine.cfg.Federation.Get()
	local := ft.sh.engine.cfg.Region
	peer, isPeer := state.Peers[region]
	service, exported := peer.Services[name]
	switch {
	case !isPeer:
		return fmt.Sprintf("is not a peer (run `fairlead region peer token %s` there and `fairlead region peer add %s` here)", local, region)
	case !exported:
		return fmt.Sprintf("does not export the service (run `fairlead set export/%s to+=%s` there)", name, local)
	case len(peer.Gateways) == 0:
		return "has no gateway with a listener for other regions"
	case service.HealthyPercent == 0 && service.View != nil &&
		slices.ContainsFunc(service.View.Endpoints, func(e view.Endpoint) bool { return e.Verdict == view.Eligible }):
		return fmt.Sprintf("has healthy instances but accepts no requests (if the service is not exposed there, "+
			"run `fairlead expose %s --visibility cluster-local`)", name)
	}
	cause, _ := ft.sh.reach.Load().problem(name, region)
	return cause
}

// describe returns each region's share of the requests with its cause, and any limit on direct clients.
func (ft *failoverTracker) describe(name string, p policy.Policy) (out alert.List) {
	sh := ft.sh
	f, noGateway := ft.attribute(name, p)
	if !f.Enabled() {
		return nil
	}
	f.Regions[0].HealthyPercent = ft.healthyPercent(name)
	state, _ := sh.engine.cfg.Federation.Get()
	for i, share := range ft.shares(name, f) {
		r := f.Regions[i]
		c := alert.New(ReasonRegionShare, "{share} to {region}", percentText(share), r.Name).AppendIf(i == 0, " (local)")
		switch problem := ft.peerProblem(name, r.Name); {
		case i > 0 && problem != "":
			c = c.Append(", which {cause}", problem)
		case i == 0 && !ft.runsLocally(name):
			c = c.Append(": the service does not run in this region")
		default:
			c = c.Append(": {healthy}% of its expected instances are healthy", r.HealthyPercent).
				AppendIf(i == 0 && f.MaxSpillPercent < 100, "; at most {limit}% of requests spill", f.MaxSpillPercent)
		}
		if peer, isPeer := state.Peers[r.Name]; isPeer && !peer.Connected {
			c = c.Append("; it is disconnected").
				AppendIf(!peer.UpdatedAt.IsZero(), ", and last reported its health {age} ago", peer.Age(time.Now()))
		}
		out = append(out, c.AppendIf(r.AdmitPercent == 0, "; it is evacuated").
			AppendIf(r.AdmitPercent > 0 && r.AdmitPercent < 100, "; it admits {admit}% of its traffic during a shift-back", r.AdmitPercent).
			Append("."))
	}
	if noGateway != "" {
		out.Add(ReasonNoFailoverGateway, "Calls by name, and resolver, xDS and DNS clients, do not fail over. {cause}", noGateway)
	} else if view.RequireMTLS(f.Gateways) {
		out.Add(ReasonNoFailoverGateway, "Clients without a certificate, such as those of SRV records or gRPC's xDS, do not fail over.")
	}
	return out
}

func percentText(fraction float64) string { return fmt.Sprintf("%.0f%%", 100*fraction) }

// DescribeFailover returns how a service's requests are divided between regions under policy p, and
// why. It is empty if p lists no other regions, or this replica is not the leader.
func (e *Engine) DescribeFailover(service string, p policy.Policy) (out []alert.Alert) {
	e.query(service, func(sh *shard) { out = sh.failover.describe(service, p) })
	return out
}

// HealthyPercent returns the percentage of a service's expected instances that are healthy; see
// [view.RegionStatus]. It is 100 until a new leader has evidence. It waits for the goroutine that
// publishes the service's views, so a Publisher must not call it synchronously.
func (e *Engine) HealthyPercent(service string) int {
	percent := 100
	e.query(service, func(sh *shard) { percent = sh.failover.healthyPercent(service) })
	return percent
}

func (ft *failoverTracker) healthyPercent(name string) int {
	sh := ft.sh
	if sh.eval.View(name) == nil && sh.isSettling() && (sh.tickCount == 0 || sh.services[name] != nil) {
		return 100
	}
	return sh.eval.HealthyPercent(name)
}

// awaitsEvidence reports whether a new leader's first view of a service could cause a spill only because
// sources or hosts have not reported yet. Clients keep their cached views meanwhile.
func (ft *failoverTracker) awaitsEvidence(name string) bool {
	sh := ft.sh
	return ft.services[name] && (sh.tickCount == 0 || sh.leader.HasService(name)) && sh.eval.HealthyPercent(name) < federation.SpillThresholdPercent
}
