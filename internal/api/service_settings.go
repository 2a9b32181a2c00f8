package api

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/external/sourcelist"
	"github.com/fairlead-platform/fairlead/internal/external/transport"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Limits on how long a change of exposure waits to take effect. The change is stored regardless.
const (
	routeAckTimeout = 5 * time.Second
	portAckTimeout  = 2 * time.Second
	viewAckTimeout  = 2 * time.Second
)

// serviceSettings is the handler of the kind Service. Each of its fields is stored by the feature that
// acts on it.
type serviceSettings struct{ *deps }

// Names returns the services that have settings, or are declared without any.
func (h *serviceSettings) Names(ctx context.Context) (names []string, _ error) {
	candidates := map[string]bool{} // true if declared
	for _, k := range []kind.Any{ownership.Kind, policy.Kind, policy.KindExposure, engine.KindContract, ownership.KindDeclared} {
		docs, _, err := h.Store.List(ctx, store.Query{Kind: k.String()})
		if err != nil {
			return nil, err
		}
		for _, d := range docs {
			candidates[d.Name] = d.Kind == ownership.KindDeclared.Name
		}
	}
	for name, declared := range candidates {
		if spec, err := h.Load(ctx, name); declared || err != nil || proto.Size(spec) > 0 {
			names = append(names, name)
		}
	}
	return names, nil
}

// exists reports whether a name is a service's, or has settings for one. owner is its source, or "".
func (h *serviceSettings) exists(ctx context.Context, name string) (exists bool, owner string, _ error) {
	owner, err := ownership.Owner(ctx, h.Store, name)
	switch {
	case err != nil:
	case owner == "":
		exists, err = ownership.HasSettings(ctx, h.Store, name)
	case owner == ownership.Host:
		var d service.Desired
		d, _, _, err = records.Get(ctx, h.Store, service.KindDesired, name)
		exists = !d.Deleted && !d.IsPool()
	default:
		exists = owner != ownership.Job
	}
	return exists, owner, err
}

// Load returns the settings that differ from the defaults.
func (h *serviceSettings) Load(ctx context.Context, name string) (*pb.ServiceSettings, error) {
	if exists, _, err := h.exists(ctx, name); !exists || err != nil {
		return nil, err
	}
	contract, _, contractErr := h.settings.Contract(ctx, name)
	p, policyErr := h.settings.Policy(ctx, name)
	e, _, exposed, exposureErr := records.Get(ctx, h.Store, policy.KindExposure, name)
	sources, move, sourcesErr := h.lists.Get(ctx, name)
	out := &pb.ServiceSettings{
		Health:           withoutDefaults(contractProto(contract), contractProto(eligibility.DefaultContract())),
		Policy:           withoutDefaults(policyProto(p), policyProto(policy.DefaultPolicy())),
		DisruptionBudget: withoutDefaults(jsonProto(p.DisruptionBudget, &pb.DisruptionBudget{}), nil),
		Aliases:          p.Aliases, ConsulTags: p.ConsulTags, Paths: workloadpb.PathsProto(p.Paths),
		SourceRollout: workloadpb.StrategyProto(move.Declared),
	}
	if exposed {
		out.Exposure = exposureProto(e)
	}
	for _, port := range p.Ports {
		out.Ports = append(out.Ports, &pb.ServicePort{Name: port.Name, Port: wire.ClampInt32(port.Number), Protocol: string(port.Protocol)})
	}
	sourcelist.SetProto(out, sources)
	return out, cmp.Or(contractErr, policyErr, exposureErr, sourcesErr)
}

// withoutDefaults clears the fields of m that defaults has too. It returns nil if none remain.
func withoutDefaults[M proto.Message](m, defaults M) (none M) {
	for f, v := range defaults.ProtoReflect().Range {
		if m.ProtoReflect().Get(f).Equal(v) {
			m.ProtoReflect().Clear(f)
		}
	}
	if proto.Size(m) == 0 {
		return none
	}
	return m
}

func policyProto(p policy.Policy) *pb.ServicePolicy {
	p.DisruptionBudget, p.Ports, p.Aliases, p.ConsulTags, p.Paths = policy.Budget{}, nil, nil, nil, nil
	return jsonProto(p, &pb.ServicePolicy{})
}

func exposureProto(e policy.Exposure) *pb.Exposure {
	m := &pb.Exposure{HostNames: e.HostNames, ClusterLocal: e.ClusterLocal, RequestTimeout: wire.DurationProto(e.RequestTimeout), Idempotent: e.Idempotent}
	if m.TcpPort = wire.ClampInt32(e.TCPPort); e.Concurrency != workload.DefaultConcurrency {
		m.Concurrency = wire.ClampInt32(e.Concurrency)
	}
	return m
}

// ReportStatus implements [resource.Reporter].
func (h *serviceSettings) ReportStatus(ctx context.Context, _ *pb.ServiceSettings, r *pb.Resource) error {
	name := r.GetName()
	contract, contractErr := h.settings.EffectiveContract(ctx, name)
	p, policyErr := h.settings.Policy(ctx, name)
	p, _, err := h.withDeployedFields(ctx, name, p)
	bound, sourcesErr := h.Sources.BoundOrigins(ctx, name)
	status := &pb.ServiceSettingsStatus{
		Health: contractProto(contract), Policy: policyProto(p), Regions: conditionsProto(h.failover.conditions(ctx, name)), BoundSources: bound,
	}
	status.Url, status.Access = h.access.lookup(ctx, name)
	traffic, trafficErr := h.lists.Status(ctx, name)
	status.SourceTraffic, status.NamedBy = traffic, conditionsProto(h.routesNaming(ctx, name))
	apikind.SetStatus(r, status)
	return cmp.Or(contractErr, policyErr, err, sourcesErr, trafficErr)
}

// withDeployedFields returns p with the protocol, labels and mTLS setting of the service, if it is only deployed.
// Otherwise it fills in the settings that p leaves to the sources.
func (h *serviceSettings) withDeployedFields(ctx context.Context, name string, p policy.Policy) (_ policy.Policy, deployed bool, err error) {
	s, ix, err := h.state.AccessRecords(ctx, name)
	if err != nil || !s.Deployed() || ix.Access(s).HasOtherSources {
		declared := h.Discovery.SourceSettings(name)
		p.Protocol = cmp.Or(p.DeclaredProtocol(), declared.Protocol, p.Protocol)
		if declared.FollowReadiness {
			p.Readiness = cmp.Or(p.Readiness, policy.FollowReadiness)
		}
		return p, false, err
	}
	p.Protocol, p.Labels, p.MTLS = s.Protocol(), ix.Labels(s), s.UsesMTLS()
	return p, true, nil
}

type settingsChange = resource.Change[*pb.ServiceSettings]

// Apply implements [resource.Handler].
func (h *serviceSettings) Apply(ctx context.Context, c *settingsChange) error {
	_, owner, err := h.exists(ctx, c.Name)
	if err = cmp.Or(naming.CheckServiceName(c.Name), err); err != nil {
		return err
	}
	if !c.Exists && owner != "" {
		return errcode.New(errcode.Invalid, "choose another name", "%s is a job, a worker pool or a service that is being deleted", c.Name)
	}
	if len(c.New.GetEndpoints()) > 0 && len(c.New.GetSources()) > 0 {
		return errcode.New(errcode.Invalid, "remove one of them", "a service cannot have both endpoints and sources")
	}
	if err := h.keepRestrictions(ctx, c); err != nil {
		return err
	}
	before, err := h.state.Access(ctx, c.Name)
	if err == nil && !c.Exists {
		err = cmp.Or(h.unroute(ctx, c.Name), h.declare(ctx, c.Name))
	}
	if err == nil {
		err = h.store(ctx, c, c.New, owner)
	}
	if err == nil && (!c.Exists || c.Old.GetExposure() == nil && c.New.GetExposure() != nil) {
		err = h.protect(ctx, c)
	}
	if err != nil {
		return err
	}
	after, accessErr := h.state.Access(ctx, c.Name)
	if c.New, err = h.Load(ctx, c.Name); err != nil || accessErr != nil || c.Same() {
		return cmp.Or(err, accessErr)
	}
	if err := h.checkPathsEnforced(ctx, c, after); err != nil {
		return err
	}
	if before.Reason == exposure.ReasonPublic && after.Reason == exposure.ReasonCallerRestricted && !c.Force && !c.Merge {
		return errcode.New(errcode.Invalid, "to keep it public, first run `fairlead expose "+c.Name+"`; to make it private, add --force",
			"gateways would stop serving %s, because they cannot check allowed callers", c.Name)
	}
	if before.Visibility != routing.Hidden && after.Reason == exposure.ReasonNotExposed && len(c.New.GetSources()) > 0 && !before.Exposed && !c.Force {
		return errcode.New(errcode.Invalid, "to keep serving it, add `exposure: {}`, or first run `fairlead expose "+c.Name+"`; otherwise add --force",
			"gateways would stop serving %s, because a service that lists its sources needs an exposure", c.Name).WithReason(string(exposure.ReasonNotExposed))
	}
	if before.Reason == exposure.ReasonNotExposed && len(c.Old.GetSources()) > 0 && after.Reason == exposure.ReasonPublic && !c.Force {
		return errcode.New(errcode.Invalid, "keep its deployed source in the list, or deploy it with --visibility cluster-local; otherwise add --force",
			"without a list of sources, %s would become public", c.Name).WithReason(string(exposure.ReasonPublic))
	}
	if before.Visibility != routing.Public && after.Visibility == routing.Public && c.Merge && !c.Force {
		if err := h.checkReleased(ctx, c.Name); err != nil {
			return err
		}
	}
	h.noteBrokenRoutes(ctx, c)
	if before.Reason != after.Reason || !proto.Equal(c.Old.GetExposure(), c.New.GetExposure()) {
		c.Add(after.Condition())
		h.Store.OnCommit(ctx, func() {
			h.awaitGateways(h.Store.At(ctx, nil), c, owner != ownership.Host && after.Exposed)
			h.awaitTCPPort(ctx, c, after.TCP)
		})
	}
	if !proto.Equal(c.Old.GetPolicy().GetFailover(), c.New.GetPolicy().GetFailover()) && h.failover.describe != nil {
		p, err := h.settings.Policy(ctx, c.Name)
		c.Add(h.failover.describe(c.Name, p)...)
		return err
	}
	return nil
}

func (h *serviceSettings) protect(ctx context.Context, c *settingsChange) error {
	routes, err := h.routesProtecting(ctx, c.Name)
	if err != nil {
		return err
	}
	notes, err := h.restoreProtection(ctx, c.Name, routes)
	c.Add(notes...)
	return err
}

// noteBrokenRoutes looks after the commit, because the same request may change the routes too.
func (h *serviceSettings) noteBrokenRoutes(ctx context.Context, c *settingsChange) {
	h.Store.OnCommit(ctx, func() { c.Add(h.brokenRoutes(h.Store.At(ctx, nil), c.Name)...) })
}

// checkReleased returns an error if an older revision serves in place of the one that was last requested.
// Settings take effect at once, and the older one may rely on being private.
func (h *serviceSettings) checkReleased(ctx context.Context, name string) error {
	s, _, err := h.state.AccessRecords(ctx, name)
	if err != nil {
		return err
	}
	if serving := s.Revision(s.Catalog.Value.Latest); serving.Exists() && serving.Value.Digest != s.DesiredDigest {
		return errcode.New(errcode.Invalid, "deploy the release first and then change the settings, or add --force",
			"this would make %s public while its release is unfinished, and %s still serves", name, serving.Value.Name).WithReason("ReleasePending")
	}
	return nil
}

// declare keeps the settings of a name for the service that will take it.
func (h *serviceSettings) declare(ctx context.Context, name string) error {
	var tx records.Tx
	records.Overwrite(&tx, ownership.KindDeclared, name, struct{}{})
	tx.RequireVersion(ownership.Kind, name, 0)
	e, version, _, err := records.Get(ctx, h.Store, policy.KindExposure, name)
	if e.Source != "" { // its source has just been removed, and the exposure was declared again
		e.Source = ""
		records.Put(&tx, policy.KindExposure, name, version, e)
	}
	return cmp.Or(records.IgnoreCorrupt(err), tx.Commit(ctx, h.Store))
}

// store writes the fields of spec that differ from the stored ones. owner is the service's current source.
func (h *serviceSettings) store(ctx context.Context, c *settingsChange, spec *pb.ServiceSettings, owner string) error {
	_, version, _, err := records.Get(ctx, h.Store, service.KindDesired, c.Name)
	change := settingsWrite{
		Service: c.Name, Author: c.By, Precondition: store.Check{Key: records.Key(service.KindDesired, c.Name), Version: version},
	}
	steps := []func() error{
		func() error { return h.storeSources(ctx, c, spec, owner) },
		func() error { return h.storeContract(ctx, change, spec.GetHealth()) },
		func() error { return h.storePolicy(ctx, change, c, spec) },
		func() error { return h.storeExposure(ctx, c, spec.GetExposure()) },
	}
	if c.Exists && c.Old == nil && spec != nil {
		// The caller could not see the stored settings, so it did not mean to remove those that it omits.
		hasPolicy := spec.Policy != nil || len(spec.Ports)+len(spec.Aliases)+len(spec.ConsulTags)+len(spec.Paths) > 0
		for i, given := range []bool{len(spec.Endpoints)+len(spec.Sources) > 0, spec.Health != nil, hasPolicy, spec.Exposure != nil} {
			if !given {
				steps[i] = nil
			}
		}
	}
	if spec.GetExposure() == nil && owner != ownership.Host { // an exposure may keep the name from another source
		steps = slices.Concat(steps[3:], steps[:3])
	}
	for _, step := range steps {
		if err == nil && step != nil {
			err = step()
		}
	}
	return err
}

func (h *serviceSettings) storeSources(ctx context.Context, c *settingsChange, spec *pb.ServiceSettings, owner string) error {
	ownerless, err := h.lists.Set(ctx, sourcelist.Change{Name: c.Name, Spec: spec, Owner: owner, Force: c.Force})
	if err != nil || !ownerless {
		return err
	}
	return h.declare(ctx, c.Name)
}

func (h *serviceSettings) storeContract(ctx context.Context, r settingsWrite, m *pb.HealthContract) error {
	stored, declared, storedErr := h.settings.Contract(ctx, r.Service)
	if m == nil && !declared && storedErr == nil {
		return nil
	}
	contract, err := contractFromProto(m)
	if err != nil {
		return errcode.New(errcode.Invalid, contractHint, "invalid health contract: %w", err)
	}
	if storedErr == nil && proto.Equal(contractProto(contract), contractProto(stored)) {
		contract = stored // an export spells out defaults that the stored contract omits
	}
	return h.settings.SetContract(ctx, r, contract, m.GetProfile() != nil)
}

func (h *serviceSettings) storePolicy(ctx context.Context, r settingsWrite, c *settingsChange, spec *pb.ServiceSettings) error {
	p, force := policy.DefaultPolicy(), c.Force
	if err := cmp.Or(protoToStruct(spec.GetPolicy(), &p), protoToStruct(spec.GetDisruptionBudget(), &p.DisruptionBudget)); err != nil {
		return errcode.New(errcode.Invalid, policyHint, "invalid policy: %w", err)
	}
	old, _ := h.settings.Policy(ctx, r.Service) // a corrupt one is replaced
	aliases, err := h.storeAliases(ctx, r.Service, spec.GetAliases(), old.Aliases)
	if p.Ports, p.Aliases, p.ConsulTags = sourcelist.PortsOf(spec), aliases, spec.GetConsulTags(); err != nil {
		return err
	}
	if p.Paths, err = h.nextPaths(ctx, c, spec.GetPaths(), old.Paths); err != nil {
		return err
	}
	effective, deployed, err := h.withDeployedFields(ctx, r.Service, p)
	if err = cmp.Or(err, h.failover.check(p.Failover)); err == nil && deployed {
		if spec.GetPolicy().GetProtocol() == "" {
			p.Protocol = effective.Protocol
		}
		p, err = p.WithoutDeployedFields(r.Service, effective)
	}
	if err == nil && p.MTLS && !old.MTLS && !force {
		err = h.checkMTLSClients(ctx, r.Service)
	}
	if err != nil {
		return err
	}
	if spec != nil && !deployed && !force {
		change := transport.Change{
			Service: r.Service, Exists: c.Exists, Old: old, Next: p, OldSources: sourcelist.FromProto(c.Old), NewSources: sourcelist.FromProto(spec),
		}
		if err := h.transport.Check(ctx, change); err != nil {
			return err
		}
	}
	return h.settings.SetPolicy(ctx, r, p, force)
}

func (h *serviceSettings) storeExposure(ctx context.Context, c *settingsChange, m *pb.Exposure) (err error) {
	r := desired.Request{Service: c.Name, Author: authorOf(ctx)}
	e := policy.Exposure{
		Service: c.Name, HostNames: m.GetHostNames(), ClusterLocal: m.GetClusterLocal(), Idempotent: m.GetIdempotent(),
		Concurrency: int(m.GetConcurrency()), RequestTimeout: m.GetRequestTimeout().AsDuration(), External: true, TCPPort: int(m.GetTcpPort()),
	}
	switch canonical, invalid := exposure.Normalize(e); {
	case m == nil && (c.Old.GetExposure() != nil || c.Old == nil):
		_, err = h.writer.Unexpose(ctx, r)
	case m != nil && (invalid != nil || !proto.Equal(exposureProto(canonical), c.Old.GetExposure())):
		_, err = h.writer.Expose(ctx, r, e)
	}
	return err
}

// Delete removes all settings. A static service, and one whose sources have no instances, ends with them.
func (h *serviceSettings) Delete(ctx context.Context, c *settingsChange) error {
	_, owner, err := h.exists(ctx, c.Name)
	if err == nil {
		err = h.store(ctx, c, nil, owner)
	}
	remains, ownerErr := ownership.Owner(ctx, h.Store, c.Name)
	switch err = cmp.Or(err, ownerErr); {
	case err != nil:
		return err
	case remains != "" && !c.Force:
		return errcode.New(errcode.Conflict, "remove its instances at their source first; to reset only its settings, add --force",
			"%s is a %s service that still has instances", c.Name, ownership.DescribeSource(remains))
	case remains != "":
		c.Note("InstancesRemain", "Only its settings are deleted. Its instances remain, with the default settings.")
		access, err := h.state.Access(ctx, c.Name)
		c.Add(access.Condition())
		h.noteBrokenRoutes(ctx, c)
		return err
	case !c.Force:
		if err := h.checkNotRouted(ctx, c.Name); err != nil {
			return err
		}
	}
	c.Add(h.endingProtection(ctx, c.Name)...)
	var tx records.Tx
	tx.Add(records.Removal(ownership.KindDeclared, c.Name), records.Removal(policy.Kind, c.Name), records.Removal(engine.KindContract, c.Name),
		store.Write{Key: ownership.RegisteredSettingsKey(c.Name), Unconditional: true, Delete: true}, ownership.DeleteExport(c.Name))
	return cmp.Or(tx.Commit(ctx, h.Store), h.unroute(ctx, c.Name))
}

// unroute keeps the routes that name a service from the name's next owner.
func (h *serviceSettings) unroute(ctx context.Context, name string) error {
	tx := records.Tx{Transaction: store.Transaction{Essential: true}}
	return cmp.Or(ownership.Unroute(ctx, h.Store, &tx, name), tx.Commit(ctx, h.Store))
}

// awaitGateways waits briefly until the gateways have a service's new route and, if asked, its view.
func (h *serviceSettings) awaitGateways(ctx context.Context, c *settingsChange, needsView bool) {
	s := h.Store.Snapshot()
	sequence := table.Get(s, ownership.KindSettings, c.Name).Version // that of the commit
	if pending, _ := h.state.AwaitGateways(h.Store.At(ctx, s), sequence, routeAckTimeout); len(pending) > 0 {
		c.Note(apikind.ReasonGatewaysPending, "These gateways may still use the previous routes: {gateways}.", pending)
	}
	if needsView {
		h.awaitView(ctx, c.Name)
	}
}

// awaitTCPPort waits briefly until the connected gateways have tried to listen on port, and notes their failures.
func (h *serviceSettings) awaitTCPPort(ctx context.Context, c *settingsChange, port routing.TCPPort) {
	ctx, cancel := context.WithTimeout(ctx, portAckTimeout)
	defer cancel()
	pending := func(g routing.GatewayState) bool { return g.Connected && g.TCPPorts[c.Name].TCPPort != port }
	for port.Number != 0 && slices.ContainsFunc(h.Gateways.States(), pending) && retry.Sleep(ctx, 20*time.Millisecond) {
	}
	for _, g := range slices.DeleteFunc(h.Gateways.States(), pending) {
		c.Add(explain.TCPPortAlerts(c.Name, g).Notes()...)
	}
}

// awaitView waits until the connected gateways have the service's view, without which they respond
// with 503.
func (h *serviceSettings) awaitView(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, viewAckTimeout)
	defer cancel()
	lacksView := func(g routing.GatewayState) bool {
		return g.Connected && !slices.ContainsFunc(h.Views.ServiceSubscribers(name), func(s routing.Subscription) bool {
			return s.Role == string(identity.Gateway) && s.Name == g.Name && s.Current && !s.Version.IsZero()
		})
	}
	retry.Until(ctx, 20*time.Millisecond, func() bool { return !slices.ContainsFunc(h.state.Gateways.States(), lacksView) })
}
