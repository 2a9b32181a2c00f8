package policy

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// This file defines overrides, with which operators take instances out of rotation, and the
// disruption budget that limits them. It has no clock, I/O or goroutines.

// KindOverride holds the overrides of each service.
var KindOverride = kind.Define(kind.Of[OverrideRecord]{Name: "overrides", KeepLastValid: true})

// Limits on overrides.
const (
	MinOverrideDuration    = time.Second
	MaxOverrideDuration    = 24 * time.Hour
	MaxOverrideReasonBytes = 500
	MaxOverridesPerService = 1000
	// ApprovalTimeout is how long a request to exceed the budget waits for approval.
	ApprovalTimeout = 15 * time.Minute
	// An actor may store RateLimit overrides and requests per service in any RateWindow.
	OverrideRateLimit  = 10
	OverrideRateWindow = 10 * time.Minute
	// maxClockSkew is the difference between the clocks of two leaders that needs no correction.
	maxClockSkew = time.Minute
)

// Reasons of the events that record an override's life cycle.
const (
	ReasonAdded     alert.Reason = "OverrideAdded"
	ReasonRequested alert.Reason = "OverrideRequested"
	ReasonApproved  alert.Reason = "OverrideApproved"
	ReasonRemoved   alert.Reason = "OverrideRemoved"
	ReasonExpired   alert.Reason = "OverrideExpired"
)

// OverrideEventKind is the kind of those events, and of the matching entries in the health history.
const OverrideEventKind = "override"

// Override keeps an instance out of rotation until a stored time.
type Override struct {
	ID       string `json:"id"`
	Instance string `json:"instance"` // the instance's ID at the time of the request
	// Target is a name for the instance that survives its restarts, such as its slot.
	Target      string        `json:"target"`
	Reason      string        `json:"reason"`
	Duration    time.Duration `json:"duration"`
	RequestedBy string        `json:"requestedBy"`
	RequestedAt time.Time     `json:"requestedAt"`
	ApprovedBy  string        `json:"approvedBy,omitempty"`
	// Pending is true while the override awaits approval. It then has no effect.
	Pending bool `json:"pending,omitempty"`
	// ExpiresAt is when the override ends or, if it is pending, when the request expires.
	ExpiresAt time.Time `json:"expiresAt"`
}

// Expired reports whether the override or request has ended.
func (o Override) Expired(now time.Time) bool { return !now.Before(o.ExpiresAt) }

// Active reports whether the override keeps its target out of rotation.
func (o Override) Active(now time.Time) bool { return !o.Pending && !o.Expired(now) }

// Describe returns the override's current effect, for status output.
func (o Override) Describe(service string) condition.Alert {
	if o.Pending {
		return condition.OverridePending.Raise("{requested_by} asked to take {target} out of rotation for {duration} ({cause}), which exceeds the "+
			"disruption budget. Another user can run `fairlead discovery override approve {service}/{override}` until {expires_at}.",
			o.RequestedBy, o.Target, o.Duration, o.Reason, service, o.ID, o.ExpiresAt)
	}
	return condition.InstanceOverridden.Raise("{requested_by} took {target} out of rotation until {expires_at} ({cause})",
		o.RequestedBy, o.Target, o.ExpiresAt, o.Reason).AppendIf(o.ApprovedBy != "", ", approved by {approved_by}", o.ApprovedBy).Append(".")
}

// OverrideRecord holds all overrides of one service. Because it is one document, a version check on it
// serializes the changes that use the service's budget.
type OverrideRecord struct {
	Service string `json:"service"`
	// Overrides may include expired entries, until the leader has recorded their end.
	Overrides []Override `json:"overrides,omitempty"`
	// Requests has one entry per recently stored override, oldest first, even if it has ended.
	Requests []OverrideRequest `json:"requests,omitempty"`
}

// OverrideRequest counts towards an actor's rate limit.
type OverrideRequest struct {
	Actor string    `json:"actor"`
	At    time.Time `json:"at"`
}

// expired is also true far in the future, where a request was stored while the clock was ahead.
func (q OverrideRequest) expired(now time.Time) bool {
	return now.Sub(q.At).Abs() >= OverrideRateWindow
}

// Current returns the active overrides and the requests that can still be approved.
func (r OverrideRecord) Current(now time.Time) []Override {
	return slices.DeleteFunc(slices.Clone(r.Overrides), func(o Override) bool { return o.Expired(now) })
}

// Active returns the overrides that are in effect, by target.
func (r OverrideRecord) Active(now time.Time) map[string]Override {
	out := map[string]Override{}
	for _, o := range r.Overrides {
		if o.Active(now) {
			out[o.Target] = o
		}
	}
	return out
}

// RateLimitDelay returns how long the actor must wait before the next override, or zero.
func (r OverrideRecord) RateLimitDelay(actor string, now time.Time) time.Duration {
	recent := slices.DeleteFunc(slices.Clone(r.Requests), func(q OverrideRequest) bool { return q.Actor != actor || q.expired(now) })
	if len(recent) < OverrideRateLimit {
		return 0
	}
	return recent[len(recent)-OverrideRateLimit].At.Add(OverrideRateWindow).Sub(now)
}

// Put adds o in place of the target's other entries. A pending request does not replace an override.
func (r *OverrideRecord) Put(o Override) {
	r.Overrides = append(slices.DeleteFunc(r.Overrides, func(old Override) bool {
		return old.Target == o.Target && (old.Pending || !o.Pending)
	}), o)
}

// WithoutExpired returns r without the entries that no longer have an effect, and the overrides among
// them. An override that was stored while the clock was ahead gets its duration from now. changed is
// false if rest equals r.
func (r OverrideRecord) WithoutExpired(now time.Time) (rest OverrideRecord, ended []Override, changed bool) {
	rest = OverrideRecord{Service: r.Service, Overrides: r.Current(now)}
	rest.Requests = slices.DeleteFunc(slices.Clone(r.Requests), func(q OverrideRequest) bool { return q.expired(now) })
	ended = slices.DeleteFunc(slices.Clone(r.Overrides), func(o Override) bool { return !o.Expired(now) })
	for i, o := range rest.Overrides {
		limit := o.Duration
		if o.Pending {
			limit = ApprovalTimeout
		}
		if o.ExpiresAt.Sub(now) > limit+maxClockSkew {
			rest.Overrides[i].ExpiresAt, changed = now.Add(limit), true
		}
	}
	return rest, ended, changed || len(ended) > 0 || len(rest.Requests) < len(r.Requests)
}

// Empty reports whether the record can be deleted.
func (r OverrideRecord) Empty() bool { return len(r.Overrides)+len(r.Requests) == 0 }
