// Package overrides stores operators' overrides, within each service's disruption budget and each
// actor's rate limit. The discovery engine applies them, and removes those that expire.
package overrides

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Reasons of the errors that refuse an override.
const (
	ReasonBudgetExceeded = "DisruptionBudgetExceeded"
	ReasonLastInstance   = "LastInstance"
	ReasonRateLimited    = "OverrideRateLimited"
	ReasonSelfApproval   = "SelfApproval"
)

// Discovery reports the health of instances, and applies stored overrides.
type Discovery interface {
	InstanceStatuses(service string) (_ []engine.InstanceStatus, observing bool)
	OverridesChanged()
}

// Deployments reads the state of deployed services. See state.Reader.
type Deployments interface {
	Snapshot(ctx context.Context, service string) (*service.Snapshot, *service.ClusterState, error)
}

// Manager serves OverrideAPIService. It is safe for concurrent use.
type Manager struct {
	store       store.Store
	deployments Deployments
	discovery   Discovery
	requests    *prometheus.CounterVec
}

// New returns a Manager. It starts no goroutines.
func New(st store.Store, deployments Deployments, discovery Discovery) *Manager {
	return &Manager{store: st, deployments: deployments, discovery: discovery, requests: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_control_override_requests_total",
		Help: "Authorized requests to add, approve or remove an override, by result: ok, pending, the reason for a refusal, or an error code.",
	}, []string{"action", "result"})}
}

// Collector returns the Manager's metrics.
func (m *Manager) Collector() prometheus.Collector { return m.requests }

func validate(duration time.Duration, reason string) error {
	switch {
	case duration < policy.MinOverrideDuration || duration > policy.MaxOverrideDuration:
		return errcode.New(errcode.Invalid, "use a duration from 1s to 24h, such as --for 30m", "override duration %s is out of range", duration)
	case strings.TrimSpace(reason) == "":
		return errcode.New(errcode.Invalid, "add one, such as --reason 'bad disk'", "an override needs a reason")
	case len(reason) > policy.MaxOverrideReasonBytes:
		return errcode.New(errcode.Invalid, "", "the reason has %d bytes: use at most %d", len(reason), policy.MaxOverrideReasonBytes)
	}
	return nil
}

// AddOverride stores an override or, if req may exceed the budget, a request for one. It replaces an
// earlier override of the same instance, and is then assessed as if that one did not exist, so that an
// approval cannot be extended.
func (m *Manager) AddOverride(ctx context.Context, req *pb.AddOverrideRequest) (out *pb.AddOverrideResponse, err error) {
	defer func() { m.count("add", out.GetOverride().GetPending(), err) }()
	duration := req.GetDuration().AsDuration()
	if err := validate(duration, req.GetReason()); err != nil {
		return nil, err
	}
	err = m.update(ctx, req.GetService(), func(c *change) error {
		if err := c.checkLimits(); err != nil {
			return err
		}
		target, x, err := c.findTarget(req.GetInstance())
		if err != nil {
			return err
		}
		o := policy.Override{
			ID: ulid.Make().String(), Instance: x.ID, Target: target, Reason: req.GetReason(), Duration: duration,
			RequestedBy: c.actor, RequestedAt: c.now, ExpiresAt: c.now.Add(duration),
		}
		budget, err := c.assess(ctx, o.Target, x)
		if err != nil {
			return err
		}
		reason := policy.ReasonAdded
		if !budget.Allowed() {
			if !req.GetExceedBudget() {
				return c.budgetError(o.Target, budget)
			}
			reason, o.Pending, o.ExpiresAt = policy.ReasonRequested, true, c.now.Add(policy.ApprovalTimeout)
		}
		c.record.Requests = append(c.record.Requests, policy.OverrideRequest{Actor: c.actor, At: c.now})
		c.put(reason, o)
		out = &pb.AddOverrideResponse{Override: overrideProto(req.GetService(), o), Budget: disruptionProto(budget)}
		return nil
	})
	return out, err
}

// ApproveOverride starts a pending override, whatever the budget. Its duration counts from now. req
// names the override by its ID, instance or target.
func (m *Manager) ApproveOverride(ctx context.Context, req *pb.ApproveOverrideRequest) (out *pb.ApproveOverrideResponse, err error) {
	defer func() { m.count("approve", false, err) }()
	serviceName, name := req.GetService(), req.GetOverride()
	err = m.update(ctx, serviceName, func(c *change) error {
		found := c.findOverrides(name)
		i := slices.IndexFunc(found, func(o policy.Override) bool { return o.Pending })
		if i < 0 {
			return errcode.New(errcode.NotFound, "it may have expired; run `fairlead get overrides "+serviceName+"`",
				"service %s has no pending override %q", serviceName, name)
		}
		o := found[i]
		if o.RequestedBy == c.actor {
			return refusal(errcode.Forbidden, "ask another user with the operator role for "+serviceName,
				alert.New(ReasonSelfApproval, "{actor} requested this override, and so cannot approve it", c.actor))
		}
		_, x, err := c.findTarget(o.Target)
		if err != nil {
			return err
		}
		budget, err := c.assess(ctx, o.Target, x)
		if err != nil {
			return err
		}
		o.Pending, o.ApprovedBy, o.ExpiresAt = false, c.actor, c.now.Add(o.Duration)
		c.put(policy.ReasonApproved, o)
		out = &pb.ApproveOverrideResponse{Override: overrideProto(serviceName, o), Budget: disruptionProto(budget)}
		return nil
	})
	return out, err
}

// RemoveOverride ends the overrides and requests with the given ID, instance or target, and returns
// them. It is not rate-limited.
func (m *Manager) RemoveOverride(ctx context.Context, req *pb.RemoveOverrideRequest) (out *pb.RemoveOverrideResponse, err error) {
	defer func() { m.count("remove", false, err) }()
	serviceName, name := req.GetService(), req.GetOverride()
	err = m.update(ctx, serviceName, func(c *change) error {
		removed := c.findOverrides(name)
		if len(removed) == 0 {
			return errcode.New(errcode.NotFound, "it may have expired; run `fairlead get overrides "+serviceName+"`",
				"service %s has no override %q", serviceName, name)
		}
		out = &pb.RemoveOverrideResponse{}
		for _, o := range removed {
			c.record.Overrides = slices.DeleteFunc(c.record.Overrides, func(x policy.Override) bool { return x.ID == o.ID })
			c.addHistory(alert.New(policy.ReasonRemoved, "{actor} removed the", c.actor).
				AppendIf(o.Pending, " pending").Append(" override of {target}.", o.Target))
			out.Removed = append(out.Removed, overrideProto(serviceName, o))
		}
		return nil
	})
	return out, err
}

// ListOverrides returns the current overrides and requests of one service or of all, sorted by service
// and then by age.
func (m *Manager) ListOverrides(ctx context.Context, req *pb.ListOverridesRequest) (*pb.ListOverridesResponse, error) {
	all, err := records.List(ctx, m.store, policy.KindOverride, req.GetService())
	out := &pb.ListOverridesResponse{}
	for _, r := range all {
		if req.GetService() == "" || r.Service == req.GetService() {
			for _, o := range r.Current(time.Now()) {
				out.Overrides = append(out.Overrides, overrideProto(r.Service, o))
			}
		}
	}
	return out, err
}

func overrideProto(service string, o policy.Override) *pb.Override {
	return &pb.Override{
		Service: service, Id: o.ID, Instance: o.Instance, Target: o.Target, Reason: o.Reason,
		RequestedBy: o.RequestedBy, ApprovedBy: o.ApprovedBy, Pending: o.Pending, Duration: durationpb.New(o.Duration),
		RequestedAt: wire.TimestampProto(o.RequestedAt), ExpiresAt: wire.TimestampProto(o.ExpiresAt),
	}
}

func disruptionProto(a policy.Assessment) *pb.DisruptionStatus {
	return &pb.DisruptionStatus{Instances: wire.ClampInt32(a.Instances), Unavailable: wire.ClampInt32(a.After), MaxUnavailable: wire.ClampInt32(a.Limit)}
}

func (m *Manager) count(action string, pending bool, err error) {
	m.requests.WithLabelValues(action, resultLabel(pending, err)).Inc()
}

func resultLabel(pending bool, err error) string {
	switch {
	case err != nil:
		return cmp.Or(errcode.ReasonOf(err), string(errcode.CodeOf(err)))
	case pending:
		return "pending"
	}
	return "ok"
}

// maxAttempts limits how often a change is decided again because its inputs changed before the commit.
const maxAttempts = 50

// update lets edit change a service's overrides, and commits the result if nothing that it was based on
// has changed. Otherwise it starts again.
func (m *Manager) update(ctx context.Context, serviceName string, edit func(*change) error) error {
	for range maxAttempts {
		c := &change{store: m.store, actor: identity.PeerFromContext(ctx).ID.Name, now: time.Now().UTC()}
		record, version, _, err := records.Get(ctx, m.store, policy.KindOverride, serviceName)
		if err != nil {
			return err
		}
		c.record, c.record.Service = record, serviceName
		if c.deployment, c.cluster, err = m.deployments.Snapshot(ctx, serviceName); err != nil {
			return err
		}
		c.instances, c.observing = m.discovery.InstanceStatuses(serviceName)
		if err := edit(c); err != nil {
			return err
		}
		c.tx.RequireVersion(service.KindDesired, serviceName, c.deployment.Desired.Version)
		records.Put(&c.tx, policy.KindOverride, serviceName, version, c.record)
		if err := c.tx.Commit(ctx, m.store); store.AsConflict(err) == nil {
			m.discovery.OverridesChanged()
			return err
		}
	}
	return errcode.New(errcode.Conflict, "try again", "service %s keeps changing", serviceName)
}

// change is one attempt to edit a service's overrides.
type change struct {
	store      store.Store
	actor      string
	now        time.Time
	record     policy.OverrideRecord
	deployment *service.Snapshot
	cluster    *service.ClusterState
	instances  []engine.InstanceStatus
	observing  bool // instances is known
	tx         records.Tx
}

func (c *change) put(reason alert.Reason, o policy.Override) {
	c.record.Put(o)
	a := o.Describe(c.record.Service).Note()
	a.Reason = reason
	c.addHistory(a)
}

// addHistory adds a to the service's health history and, if the service is deployed, to its events.
func (c *change) addHistory(a alert.Alert) {
	name := c.record.Service
	key := name + "." + ulid.Make().String()
	records.Put(&c.tx, history.KindPolicyChange, key, 0, history.PolicyChange{
		Service: name, At: c.now, By: c.actor, Kind: policy.OverrideEventKind, Changes: []history.FieldChange{{Field: a.Details["target"], New: a.Message}},
	})
	if d := c.deployment.Desired; d.Exists() && !d.Value.Deleted {
		event := alert.Event{Service: name, At: c.now, Generation: d.Value.Generation, Kind: policy.OverrideEventKind}
		records.Put(&c.tx, alert.KindEvent, key, 0, event.WithAlert(a))
	}
}

// checkLimits returns an error if the actor or the service cannot have another override now.
func (c *change) checkLimits() error {
	name := c.record.Service
	if delay := c.record.RateLimitDelay(c.actor, c.now); delay > 0 {
		a := alert.New(ReasonRateLimited, "{actor} has reached the limit of {limit} overrides of {service} in {window}",
			c.actor, policy.OverrideRateLimit, name, policy.OverrideRateWindow)
		a.Details["retry_after"] = (delay + time.Second - 1).Truncate(time.Second).String()
		return refusal(errcode.Exhausted, "try again in "+a.Details["retry_after"]+", "+
			"or use `fairlead cluster hosts drain` or `fairlead rollback` for a wider problem", a)
	}
	if len(c.record.Overrides) >= policy.MaxOverridesPerService {
		return errcode.New(errcode.Exhausted, "remove some with `fairlead discovery override remove`",
			"service %s has the maximum of %d overrides", name, policy.MaxOverridesPerService)
	}
	return nil
}

// findOverrides returns the current overrides and requests that name refers to.
func (c *change) findOverrides(name string) []policy.Override {
	target := name
	if found, _, err := c.findTarget(name); err == nil {
		target = found
	}
	return slices.DeleteFunc(c.record.Current(c.now), func(o policy.Override) bool {
		return o.ID != name && o.Instance != name && o.Target != target
	})
}

func refusal(code errcode.Code, hint string, a alert.Alert) error {
	return &errcode.Error{Code: code, Message: a.Message, Hint: hint, Reason: string(a.Reason), Details: a.Details}
}
