package api

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/view"
)

// This file validates and stores the sources that services list, with their weights.

const sourcesHint = "see docs/reference/sources.md"

// sourcesOf converts the endpoints or sources in spec. A source that has only a name has no type yet.
func sourcesOf(spec *pb.ServiceSettings) (s policy.Sources) {
	endpoints := func(list []*pb.StaticEndpoint) []policy.Endpoint {
		return wire.MapSlice(list, func(e *pb.StaticEndpoint) policy.Endpoint {
			return policy.Endpoint{Address: e.GetAddress(), Zone: e.GetZone()}
		})
	}
	if len(spec.GetEndpoints()) > 0 {
		s.List = []policy.Source{{Type: policy.StaticSource, Endpoints: endpoints(spec.GetEndpoints())}}
	}
	for _, m := range spec.GetSources() {
		x := policy.Source{Name: m.GetName(), Weight: int(m.GetWeight()), Tag: m.GetTag(), Ports: m.GetPorts()}
		switch k := m.GetKubernetes(); {
		case m.GetStatic() != nil:
			x.Type, x.Endpoints = policy.StaticSource, endpoints(m.GetStatic().GetEndpoints())
		case k != nil:
			x.Type, x.Orchestrator = policy.KubernetesSource, k.GetSource()
			x.Namespace, x.Service, x.Port, x.Labels = k.GetNamespace(), k.GetService(), k.GetPort(), k.GetLabels()
		case m.GetAws() != nil:
			x.Type, x.Orchestrator, x.Revision = policy.AWSSource, m.GetAws().GetSource(), m.GetAws().GetRevision()
		case m.GetRegistered() != nil:
			x.Type, x.Revision, x.Agents = policy.RegisteredSource, m.GetRegistered().GetRevision(), m.GetRegistered().GetAgents()
		case m.GetDeployed() != nil:
			x.Type = policy.DeployedSource
		default:
			x.Orchestrator, x.Namespace, _ = strings.Cut(x.Name, "/")
			x.Name = strings.ReplaceAll(x.Name, "/", "-")
		}
		s.List, s.Weighted = append(s.List, x), s.Weighted || m.Weight != nil
	}
	return s
}

// setSources is the inverse of sourcesOf.
func setSources(spec *pb.ServiceSettings, s policy.Sources) {
	for _, x := range s.List {
		endpoints := wire.MapSlice(x.Endpoints, func(e policy.Endpoint) *pb.StaticEndpoint {
			return &pb.StaticEndpoint{Address: e.Address, Zone: e.Zone}
		})
		if s.OnlyEndpoints() {
			spec.Endpoints = endpoints
			return
		}
		m := &pb.ServiceSource{Name: x.Name, Tag: x.Tag, Ports: x.Ports}
		if s.Weighted {
			m.Weight = new(wire.ClampInt32(x.Weight))
		}
		switch x.Type {
		case policy.StaticSource:
			m.Type = &pb.ServiceSource_Static{Static: &pb.StaticInstances{Endpoints: endpoints}}
		case policy.KubernetesSource:
			m.Type = &pb.ServiceSource_Kubernetes{Kubernetes: &pb.KubernetesInstances{
				Source: x.Orchestrator, Namespace: x.Namespace, Service: x.Service, Port: x.Port, Labels: x.Labels,
			}}
		case policy.AWSSource:
			m.Type = &pb.ServiceSource_Aws{Aws: &pb.AWSInstances{Source: x.Orchestrator, Revision: x.Revision}}
		case policy.RegisteredSource:
			m.Type = &pb.ServiceSource_Registered{Registered: &pb.RegisteredInstances{Revision: x.Revision, Agents: x.Agents}}
		case policy.DeployedSource:
			m.Type = &pb.ServiceSource_Deployed{Deployed: &pb.DeployedInstances{}}
		}
		spec.Sources = append(spec.Sources, m)
	}
}

// storedSources holds the records of a service's sources.
type storedSources struct {
	service                     string
	sources                     policy.Sources
	move                        rollout.Move
	sourcesVersion, moveVersion uint64
	// health has the present health of the sources. It is set by sourceHealth.
	health map[string]policy.SourceHealth
	// serving has the sources that have traffic and serve it. It is set by sourceHealth.
	serving []string
	// doubtful has the sources with traffic and with unhealthy instances, which may serve although their health check
	// is wrong: not every client reports its outcomes. It is set by sourceHealth.
	doubtful []string
	// unprobed is set, by sourceHealth, if no prober works.
	unprobed bool
}

// readSources returns a service's sources and latest move. A corrupt move counts as none.
func (d *deps) readSources(ctx context.Context, name string) (s storedSources, err error) {
	var moveErr error
	s.service = name
	s.sources, s.sourcesVersion, _, err = records.Get(ctx, d.Store, policy.KindSources, name)
	s.move, s.moveVersion, _, moveErr = records.Get(ctx, d.Store, rollout.KindMove, name)
	return s, cmp.Or(err, records.IgnoreCorrupt(moveErr))
}

// storeSources stores the endpoints or sources of spec, which is nil in a deletion. owner is the name's.
func (h *serviceSettings) storeSources(ctx context.Context, c *settingsChange, spec *pb.ServiceSettings, owner string) error {
	old, err := h.readSources(ctx, c.Name)
	if err = records.IgnoreCorrupt(err); err != nil { // a corrupt list is replaced
		return err
	}
	next, strategy := sourcesOf(spec), workloadpb.StrategyFromProto(spec.GetSourceRollout())
	for i, x := range next.List {
		if next.List[i], err = h.Sources.ResolveSource(ctx, x, old.sources); err != nil {
			return err
		}
	}
	if err := next.Validate(c.Name, portsOf(spec)); err != nil {
		return errcode.New(errcode.Invalid, sourcesHint, "invalid sources: %w", err)
	}
	if next, err = h.Static.Prepare(ctx, old.sources, next, c.Force); err != nil {
		return err
	}
	if err := checkMoveStrategy(strategy, next); err != nil {
		return err
	}
	if !next.Declared() {
		return h.removeSources(ctx, c, old, owner, spec == nil)
	}
	heirs := h.succession(old, next, owner)
	health, move, desired := h.sourceHealth(&old, heirs), old.move, next.DesiredPercents()
	move.Declared = strategy
	if heirs.replacesFallback(old) {
		move = move.Forgotten()
	}
	if maps.Equal(withoutZeros(desired), withoutZeros(old.sources.DesiredPercents())) && rollout.Retains(desired, move.From) {
		next = next.WithPercents(old.sources.Percents())
	} else {
		next, move = startMove(old, next, heirs, move, strategy)
	}
	if old.sourcesVersion != 0 && reflect.DeepEqual(normalized(policy.KindSources, next), old.sources) && move.Declared.Equal(old.move.Declared) {
		return nil
	}
	var tx records.Tx
	if err := ownership.SetSources(ctx, h.Store, &tx, c.Name, next); err != nil {
		return err
	}
	if _, err := h.Sources.ChangeSources(ctx, c.Name, old.sources, next, c.Force); err != nil {
		return err
	}
	// This comes second, because a refused selector says more than that its source has no healthy instance.
	if err := cmp.Or(checkTraffic(old, next, health), h.checkMoveClients(ctx, old, next, portsOf(spec))); err != nil && !c.Force {
		return err
	}
	records.Put(&tx, rollout.KindMove, c.Name, old.moveVersion, move)
	return tx.Commit(ctx, h.Store)
}

func withoutZeros(percents map[string]int) map[string]int {
	out := maps.Clone(percents)
	maps.DeleteFunc(out, func(_ string, percent int) bool { return percent == 0 })
	return out
}

func checkMoveStrategy(s service.Strategy, sources policy.Sources) error {
	switch {
	case s.SlowStart || s.MaxSurge != "":
		return errcode.New(errcode.Invalid, "use canary steps instead", "a move between sources has no slow start or surge limit")
	case len(s.Gates) > 0:
		return errcode.New(errcode.Invalid, "remove the gates, or pause at a step with pauseAt", "a move between sources has no gates")
	case !s.IsZero() && !sources.Weighted:
		return errcode.New(errcode.Invalid, "give the sources weights, or remove sourceRollout", "sourceRollout applies only to weighted sources")
	}
	return s.Validate()
}

// settledSourceHealth returns the health of a service's stored sources by name, even if they have only just changed.
func (d *deps) settledSourceHealth(service string) map[string]policy.SourceHealth {
	d.Discovery.AwaitSources(service)
	return d.Discovery.SourceHealth(service)
}

// sourceHealth returns the present health of those of the next sources that the service already has, under
// whichever name.
func (d *deps) sourceHealth(old *storedSources, heirs succession) map[string]policy.SourceHealth {
	old.health = d.settledSourceHealth(old.service)
	for name, h := range old.health {
		if old.sources.Weighted && !old.sources.HasTraffic(name) {
			continue
		}
		if h.Serves() {
			old.serving = append(old.serving, name)
		}
		if h.Unhealthy > 0 {
			old.doubtful = append(old.doubtful, name)
		}
	}
	probers, _, observing := d.Discovery.Probers()
	old.unprobed = observing && !slices.ContainsFunc(probers, func(p scheduler.ProberState) bool {
		return p.Connected && !p.CutOff && p.SuspectSince.IsZero()
	})
	out := map[string]policy.SourceHealth{}
	for _, link := range heirs {
		if best, seen := out[link.next]; !seen || old.health[link.former].Healthy > best.Healthy {
			out[link.next] = old.health[link.former]
		}
	}
	return out
}

// startMove returns the next sources with their first shares, and the move that leads to the desired ones. If
// no shares of the next sources describe what serves now, the weights apply at once and nothing can be rolled back.
func startMove(old storedSources, next policy.Sources, heirs succession, m rollout.Move, s service.Strategy) (policy.Sources, rollout.Move) {
	current, known := heirs.servedShares(old, next)
	if !known {
		return next.WithPercents(next.DesiredPercents()), m.Forgotten()
	}
	if m = m.Next(current, next.DesiredPercents(), s, time.Now()); m.Active() {
		return next.WithPercents(m.Shares()), m
	}
	return next.WithPercents(next.DesiredPercents()), m
}

// checkTraffic refuses a change that would send requests to no healthy instance, or to a source whose move
// has not succeeded. health is a result of sourceHealth.
func checkTraffic(old storedSources, next policy.Sources, health map[string]policy.SourceHealth) error {
	const anyway = "; to do it anyway, add --force"
	wanted := old.sources.DesiredPercents()
	for _, x := range old.sources.List {
		if _, listed := next.Get(x.Name); !listed && x.Percent > wanted[x.Name] {
			return errcode.New(errcode.Conflict, "first let the move finish, or give the source its weight back"+anyway,
				"cannot remove source %s: it has %d%% of the traffic, because the move to %s is unfinished or was rolled back",
				x.Name, x.Percent, old.move.Revision).WithReason("MoveUnfinished")
		}
	}
	serves := func(x policy.Source) bool { return (x.Percent > 0 || !next.Weighted) && health[x.Name].Serves() }
	desired := next.DesiredPercents()
	dropsDoubtful := slices.ContainsFunc(old.doubtful, func(name string) bool {
		x, listed := next.Get(name)
		return !listed && name != "" || listed && next.Weighted && x.Percent == 0
	})
	for _, x := range next.List {
		before, listed := old.sources.Get(x.Name)
		h, known := health[x.Name]
		grows := known && listed && desired[x.Name] > max(before.Percent, wanted[x.Name])
		stranded := (x.Percent > 0 || !next.Weighted) && !slices.ContainsFunc(next.List, serves)
		othersServe := slices.ContainsFunc(old.serving, func(name string) bool { return name != x.Name })
		unknown := grows && before.Percent == 0 && h.Unknown > 0 && h.Unknown == h.Healthy+h.Answering
		// A new address serves after a few seconds unless a probe has failed. Other types of instance report their readiness.
		unchecked := !known && old.unprobed && x.Type == policy.StaticSource && (desired[x.Name] > 0 || !next.Weighted)
		switch {
		case grows && !h.Serves() && (len(old.serving)+len(old.doubtful) > 0), stranded && (len(old.serving) > 0 || dropsDoubtful):
			if x.Name == "" {
				return errcode.New(errcode.Invalid, "list the addresses as a source with the weight 0, beside the present one"+anyway,
					"cannot replace the instances of %s with endpoints that have not been checked", old.service).WithReason("NoHealthyInstances")
			}
			return errcode.New(errcode.Invalid, "add it with the weight 0, and wait until `fairlead status "+old.service+"` shows it healthy"+anyway,
				"cannot send traffic to source %s: it has no healthy instance", x.Name).WithReason("NoHealthyInstances")
		case othersServe && (unknown || unchecked):
			return errcode.New(errcode.Invalid, "check the probers with `fairlead cluster doctor`"+anyway,
				"cannot send traffic to source %s: its health is unknown, because no prober has checked it recently", x.Name).WithReason("HealthUnknown")
		}
	}
	return nil
}

// checkMoveClients refuses a move to deployed instances that some clients could not call.
func (d *deps) checkMoveClients(ctx context.Context, old storedSources, next policy.Sources, ports []view.Port) error {
	return cmp.Or(d.checkFixedPorts(ctx, old, next, ports), d.checkMTLSMove(ctx, old, next))
}

// checkFixedPorts refuses to give all traffic to deployed instances while clients may need what only the other
// sources have. Neither a canary nor a rollback would notice that those clients fail.
func (d *deps) checkFixedPorts(ctx context.Context, old storedSources, next policy.Sources, ports []view.Port) error {
	const anyway = "; to do it anyway, add --force"
	wantsAll := func(s policy.Sources) bool {
		x, listed := s.Deployed()
		return listed && (len(s.List) == 1 || s.DesiredPercents()[x.Name] == 100)
	}
	before, _ := old.sources.Deployed()
	deployed, _ := next.Deployed()
	if !old.sources.Declared() || !wantsAll(next) || before.Percent == 100 || wantsAll(old.sources) {
		return nil
	}
	if len(ports) > 1 {
		return errcode.New(errcode.Conflict, "first remove the further ports, or leave a share with another source"+anyway,
			"cannot give all traffic to source %s: deployed instances do not serve port %s", deployed.Name, ports[1].Name).WithReason("FixedPortInUse")
	}
	// Clients are counted before they are listed, so that one that reconnects in between is not missed.
	absent, _ := d.Views.Propagation(old.service)
	clients := d.Views.Subscriptions(ctx, old.service, 0)
	for _, s := range clients.Subscribers {
		if s.Library == acks.DNSLibrary {
			return errcode.New(errcode.Conflict, "first make sure that they use SRV records or a gateway"+anyway,
				"cannot give all traffic to source %s: clients of %s find the service in DNS, and A records cannot carry the ports of deployed instances",
				deployed.Name, s.Name).WithReason("FixedPortInUse")
		}
	}
	if absent.Disconnected+clients.Omitted+len(clients.UnreachableRelays) > 0 {
		return errcode.New(errcode.Conflict, "retry in a minute, or make sure that none uses A records"+anyway,
			"cannot give all traffic to source %s: A records cannot carry its ports, and clients that are reconnecting or cannot be listed may use them",
			deployed.Name).WithReason("ClientsUnknown")
	}
	return nil
}

// removeSources stores that a service lists no sources. Its name then passes to the kind of source that
// has its instances, if that needs no list. Otherwise the service ends, and only its settings remain.
func (h *serviceSettings) removeSources(ctx context.Context, c *settingsChange, old storedSources, owner string, deleting bool) error {
	if old.sourcesVersion == 0 && !deleting {
		return nil
	}
	health := h.settledSourceHealth(c.Name)
	discovered, err := h.Sources.ChangeSources(ctx, c.Name, old.sources, policy.Sources{}, c.Force || deleting)
	if err != nil || old.sourcesVersion == 0 {
		return err
	}
	heir, types := "", []policy.SourceType(nil)
	switch _, registered := old.sources.Find(func(x policy.Source) bool {
		return x.Type == policy.RegisteredSource && health[x.Name].Instances > 0
	}); {
	case owner == ownership.Host:
		heir, types = owner, []policy.SourceType{policy.DeployedSource}
	case discovered:
		heir, types = ownership.Orchestrator, []policy.SourceType{policy.KubernetesSource, policy.AWSSource}
	case registered:
		heir, types = ownership.Lease, []policy.SourceType{policy.RegisteredSource}
	}
	dropped, drops := old.sources.Find(func(x policy.Source) bool {
		return (x.Percent > 0 || !old.sources.Weighted) && health[x.Name].Serves() && !slices.Contains(types, x.Type)
	})
	// Like a deployment, a service that is only a list of addresses is meant to end with its manifest.
	_, mixed := old.sources.Find(func(x policy.Source) bool { return x.Type != policy.StaticSource })
	if drops && !c.Force && !old.sources.OnlyEndpoints() && (!deleting || mixed) {
		return errcode.New(errcode.Conflict, "first move its traffic, with `fairlead traffic "+c.Name+" SOURCE=100`; to do it anyway, add --force",
			"cannot remove source %s: it has healthy instances, and receives traffic", dropped.Name).WithReason("SourceInUse")
	}
	var tx records.Tx
	if err := ownership.RemoveSources(ctx, h.Store, &tx, c.Name, heir); err != nil {
		return err
	}
	if err := tx.Commit(ctx, h.Store); err != nil || heir != "" || deleting {
		return err
	}
	return h.declare(ctx, c.Name)
}

func portsOf(spec *pb.ServiceSettings) []view.Port {
	return wire.MapSlice(spec.GetPorts(), func(p *pb.ServicePort) view.Port {
		return view.Port{Name: p.GetName(), Number: int(p.GetPort()), Protocol: view.Protocol(p.GetProtocol())}
	})
}

// sameSelections reports whether either the orchestrated or the static sources of two specs select the same
// instances, whatever their names, weights and tags.
func sameSelections(a, b *pb.ServiceSettings, orchestrated bool) bool {
	selections := func(spec *pb.ServiceSettings) (out []string) {
		for _, x := range sourcesOf(spec).List {
			if orchestrated && x.Orchestrator != "" || !orchestrated && x.Type == policy.StaticSource {
				x.Name, x.Type, x.Weight, x.Tag = "", "", 0, ""
				text, _ := json.Marshal(x) // cannot fail for this type
				out = append(out, string(text))
			}
		}
		return slices.Sorted(slices.Values(out))
	}
	return slices.Equal(selections(a), selections(b))
}

// listsDeployed reports whether r is the settings of a service that lists its deployment as a source.
func listsDeployed(r *pb.Resource) bool { return sourcesOf(r.GetService()).Has(policy.DeployedSource) }

// storeAliases returns the canonical form of a service's aliases, and reserves those that are new.
func (h *serviceSettings) storeAliases(ctx context.Context, name string, aliases, old []string) (out []string, _ error) {
	for _, alias := range aliases {
		n, err := naming.NormalizeHostName(name, alias)
		if err == nil && (strings.HasPrefix(n, naming.WildcardPrefix) || naming.IsInternalHost(n) || naming.IsLocalHost(n) || strings.HasSuffix(n, ".consul")) {
			err = naming.Invalidf("use a name such as "+name+".NAMESPACE.svc.cluster.local", "%q is a wildcard, or in a domain that Fairlead serves", alias)
		}
		if out = append(out, n); err != nil {
			return nil, fmt.Errorf("invalid alias: %w", err)
		}
	}
	if out = slices.Compact(slices.Sorted(slices.Values(out))); len(out) == 0 || slices.Equal(out, old) {
		return out, nil
	}
	uses, err := hostUses(ctx, h.Store)
	for _, alias := range out {
		if err == nil && !slices.Contains(old, alias) {
			watchHostName(ctx, alias)
			err = h.authorizer.permissions(ctx).checkIntercepted(ctx, hostUse{host: alias, name: name, alias: true}, uses)
		}
	}
	for _, u := range uses {
		switch {
		case !slices.Contains(out, u.host) || slices.Contains(old, u.host):
		case u.route == nil && u.name != name:
			return nil, errcode.New(errcode.Invalid, "first remove it there", "%s is already a name of service %s", u.host, u.name)
		case u.route != nil && !slices.Contains(u.route.References(), name): // its author needed no permission for the service
			return nil, errcode.New(errcode.Invalid, "first remove it there", "%s is already a host name of %s", u.host, setRef(u.route.Name))
		}
	}
	return out, err
}
