package engine

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// serviceConditions are those that a shard raises and resolves, most severe first.
var serviceConditions = []condition.Condition{
	condition.NoHealthyInstances, condition.SourceUnavailable, condition.RevisionBypassed, condition.GuardTripped,
	condition.HealthUnknown, condition.HighErrorRate, condition.RouteFailing, condition.SpillingToRegion,
	condition.ClientsFailing, condition.InstanceFailing, condition.InstanceAvoided, condition.SlowInstance,
	condition.RemovalUnconfirmed, condition.NameNotResolved, condition.SlowPropagation, condition.FailoverUnavailable,
}

// updateHealthAlerts raises or resolves the alerts that follow from a service's verdicts: no healthy instances, an active
// fraction guard, no recent evidence, and failing or slow instances.
func (sh *shard) updateHealthAlerts(service string, v evaluate.PublishResult) {
	s, guards := &sh.alerts, sh.guards.refresh(service)
	unknown, total := sh.eval.Health(service).StaleCounts()
	state := sh.services.get(service)
	if isServing(v.View) {
		state.emptyTicks = 0
	}
	if o, found := sh.overrides.outageOverride(service, v); found {
		s.raise(service, condition.NoHealthyInstances.Raise(
			"Requests have no healthy instance: {requested_by} took {target} out of rotation with an override ({cause}). "+
				"To end it, run `fairlead discovery override remove {service}/{target}`.", o.RequestedBy, o.Target, o.Reason, service))
	} else if v.NoneHealthy || state.emptyTicks >= emptyViewTicks {
		s.raise(service, sh.noHealthyInstancesAlert(service))
	} else {
		s.resolve(service, condition.NoHealthyInstances)
	}
	bypassed := func(g FractionGuardStatus) bool { return slices.Contains(state.failedGroups, g.Group) }
	if guards = slices.DeleteFunc(slices.Clone(guards), bypassed); len(guards) > 0 {
		s.raise(service, fractionGuardAlert(service, guards))
	} else {
		s.resolve(service, condition.GuardTripped)
	}
	if unknown > 0 && 2*unknown >= total {
		s.raise(service, condition.HealthUnknown.Raise(
			"No recent health data for {unknown} of {total} instances; their routing is unchanged. "+
				"Run `fairlead instances {service}`.", unknown, total, service))
	} else {
		s.resolve(service, condition.HealthUnknown)
	}
	if failing := sh.eval.Health(service).FailingInstances(); len(failing) > 0 {
		s.raise(service, condition.InstanceFailing.Raise(
			"Instance {instance} was ejected because its requests fail, and gets only enough of them to test it. "+
				"Failing instances: {count}. Run `fairlead explain {service}/{instance}`.", sh.eval.Instance(failing[0]).ID, len(failing), service))
	} else {
		s.resolve(service, condition.InstanceFailing)
	}
	if slow := sh.eval.Health(service).SlowInstances(); len(slow) > 0 {
		s.raise(service, slowInstanceAlert(sh.eval, service, slow))
	} else {
		s.resolve(service, condition.SlowInstance)
	}
}

// slowInstanceAlert returns the alert about a service's slow instances. It describes the first one.
func slowInstanceAlert(eval *evaluate.Evaluator, service string, slow []uint32) condition.Alert {
	x, _ := eval.Status(slow[0])
	effect := "has a reduced weight"
	if x.Rule == eligibility.PersistentlySlow {
		effect = "is ejected"
	}
	return condition.SlowInstance.Raise("Instance {instance} of {revision} "+effect+": {cause}. Slow instances: {count}. Run `fairlead instances {service}`.",
		x.ID, cmp.Or(x.Revision, service), x.Explanation.Reason, len(slow), service)
}

// fractionGuardAlert returns the alert that a service has too few healthy instances in some zones.
func fractionGuardAlert(service string, guards []FractionGuardStatus) condition.Alert {
	var groups []string
	effect := "Unhealthy instances receive no traffic, so the others may be overloaded."
	for _, g := range guards {
		text := fmt.Sprintf("%d of %d instances of %s", g.InRotation, g.Counted, g.Group)
		if g.Zone != "" {
			text += " in zone " + g.Zone
		}
		if g.Decision != assemble.Undecided {
			text += fmt.Sprintf(" (removal %s by %s)", g.Decision, cmp.Or(g.DecidedBy, "an operator"))
		}
		if g.Mode == policy.ServeAll || g.Decision == assemble.Declined {
			effect = "Unhealthy instances still receive traffic, in case the health check is wrong; less if several signals agree."
		}
		groups = append(groups, text)
	}
	effect += " Run `fairlead instances {service}`."
	undecided := func(g FractionGuardStatus) bool { return g.Decision == assemble.Undecided }
	if guards[0].Mode == policy.HoldForOperator && slices.ContainsFunc(guards, undecided) {
		effect = "Run `fairlead discovery guard accept {service}` to remove the unhealthy ones from " +
			"rotation, or `fairlead discovery guard decline {service}` to keep them."
	}
	a := condition.GuardTripped.Raise("Only {groups} are healthy. "+effect,
		strings.Join(groups, " and "), service)
	a.Details["mode"] = string(guards[0].Mode)
	return a
}

// checkAlerts updates the alerts for empty views, missing and avoided instances, DNS names, and failing or slow
// clients. slowPropagation describes the latter, by service.
func (sh *shard) checkAlerts(slowPropagation map[string]string) {
	unconfirmed, clients := sh.inventory.PendingRemovals(), map[string][]string{}
	for _, c := range sh.ingest.FaultyCallers() {
		group := eligibility.CallerFault{Revision: c.IsRevision, Caller: c.Caller}
		clients[c.Service] = append(clients[c.Service], group.Name())
	}
	for name, s := range sh.services {
		sh.checkEmptyView(name, s)
		sh.checkErrorRate(name, s)
		sh.checkAvoided(name, s)
		sh.checkSourceShares(name, s)
		sh.checkRevisionShares(name, s)
		if h, ok := unconfirmed[name]; ok {
			sh.alerts.raise(name, condition.RemovalUnconfirmed.Raise(
				"{missing} of {total} instances are no longer reported by {scopes}. They stay registered "+
					"until a second check confirms that they are gone. Run `fairlead discovery diff`.",
				h.Missing, h.Total, h.Scopes))
		} else {
			sh.alerts.resolve(name, condition.RemovalUnconfirmed)
		}
		if failed := sh.feed.Conditions().Unresolved[name]; len(failed) > 0 {
			sh.alerts.raise(name, condition.NameNotResolved.Raise(
				"The control plane {cause}. Any addresses that it had stay in use. Names that fail: {count}. "+
					"Check the DNS records, and the control plane's DNS servers.", failed[0].Error(), len(failed)))
		} else {
			sh.alerts.resolve(name, condition.NameNotResolved)
		}
		if groups, ok := clients[name]; ok {
			sh.alerts.raise(name, condition.ClientsFailing.Raise(
				"Requests from {clients} are failing on all instances while other clients succeed. "+
					"Check those clients and their network.", groups))
		} else {
			sh.alerts.resolve(name, condition.ClientsFailing)
		}
		if cause := slowPropagation[name]; cause != "" {
			sh.alerts.raise(name, condition.SlowPropagation.Raise(
				"Clients are slow to acknowledge removed instances: {cause}.", cause))
		} else {
			sh.alerts.resolve(name, condition.SlowPropagation)
		}
	}
}

// recordEvent adds an alert to a service's event log, unless the service is being deleted.
func (sh *shard) recordEvent(name string, a alert.Alert) {
	if sh.leader.IsActive(name) {
		e := alert.Event{Service: name, At: sh.engine.cfg.Now().UTC(), Kind: "alert"}.WithAlert(a)
		sh.records.StageWrite(records.Replacement(alert.KindEvent, name+"."+ulid.Make().String(), e))
	}
}

// Alerts returns the active alerts about discovery as a whole.
func (e *Engine) Alerts() (out condition.Alerts) {
	t := e.currentLeaderState()
	if t == nil {
		return nil
	}
	out = t.proberAlerts()
	archive := t.archiver.Evidence.Status()
	if d, err := t.archiver.BucketOutage(); d >= time.Minute {
		out = append(out, condition.BucketUnavailable.Raise(
			"Writes to the storage bucket have failed for {duration}: {error}. {pending}s of health data is buffered, "+
				"{dropped}s was dropped, and {transitions} health changes are waiting to be archived. "+
				"To fix it, {remedy}.",
			d, err, archive.PendingTicks, archive.DroppedTicks, t.records.Index.Len(),
			cmp.Or(errcode.HintOf(err), "check that the bucket is writable and has free space")))
	}
	if usage := archive.Usage; usage != nil && usage.Shortened {
		out = append(out, condition.EvidenceLimitReached.Raise(
			"Only {retained} of health data is kept instead of {configured}, because it reached the limit of {limit} MiB. "+
				"Increase --max-evidence or reduce --evidence-retention.",
			time.Duration(usage.Ticks)*time.Second, e.cfg.Retention.Evidence, e.cfg.Retention.MaxEvidenceBytes>>20))
	}
	if p := t.pace.Load(); p.shedding {
		out = append(out, condition.ViewUpdatesDelayed.Raise(
			"Endpoint additions and planned removals are delayed by up to {delay}: {cause}.", p.window.String(), p.cause))
	}
	if at := t.intake.shedAt.Load(); at != nil && time.Since(*at) < time.Minute {
		out = append(out, condition.EvidenceShed.Raise(
			"The leader discards some of the request outcomes that relays report, because it cannot keep up with them. "+
				"Failing instances may be ejected later than usual. Give the control plane more CPU."))
	}
	return out
}

func (ls *leaderState) proberAlerts() (out condition.Alerts) {
	const next = " Run `fairlead get probers`."
	probers, unassigned := ls.probes.Probers()
	var names, suspects []string
	for _, p := range probers {
		switch {
		case ls.probes.AllUnreachable():
			names = append(names, p.Name)
		case p.Unreachable:
			out = append(out, condition.ProberUnreachable.Raise(
				"Prober {prober} in zone {zone} has been unreachable for {duration}."+next,
				p.Name, p.Zone, p.SinceLastSeen))
		case !p.SuspectSince.IsZero():
			suspects = append(suspects, p.Name)
			out = append(out, condition.ProberSuspect.Raise(
				"Prober {prober} in zone {zone} may be faulty: {cause}, and no other signal shows that they are down."+next,
				p.Name, p.Zone, p.SuspectReason))
		case p.CutOff:
			out = append(out, condition.ProberSuspect.Raise(
				"Prober {prober} in zone {zone} may be faulty: {cause}, and no other signal shows that they are down. With so few targets, "+
					"its results still count. Check its network, or start a second prober in the zone.",
				p.Name, p.Zone, "it reaches none of its targets"))
		}
	}
	if len(names) > 0 {
		unknown := 0
		ls.queryAll(func(sh *shard) {
			for name := range sh.services {
				unknown += sh.eval.Health(name).VerdictCounts()[view.Unknown]
			}
		})
		a := condition.AllProbersUnreachable.Raise(
			"No prober is reachable ({probers}). Health is unknown for {unknown} of {total} instances."+next,
			names, unknown, ls.index.Len())
		if unknown == 0 {
			a.Message = "No prober is reachable (" + a.Details["probers"] + "), so active health checks have stopped." + next
		}
		out = append(out, a)
	}
	if len(suspects) > 0 && !slices.ContainsFunc(probers, isTrusted) {
		out = append(out, condition.AllProbersSuspect.Raise(
			"No prober reaches most of its targets ({probers}), so failed health checks eject nothing."+next, suspects))
	}
	if unassigned > 0 {
		out = append(out, condition.ProbersAtCapacity.Raise(
			"All probers are at capacity (instances not probed: {instances}). Start more probers.",
			unassigned))
	}
	return out
}

func isTrusted(p scheduler.ProberState) bool { return !p.Unreachable && p.SuspectSince.IsZero() }

// alertSet holds the active alerts of services, and logs when one is raised or resolved.
type alertSet struct {
	active map[alertKey]condition.Alert
	now    func() time.Time
	log    *slog.Logger
	event  func(service string, a alert.Alert) // adds to the service's events
}

type alertKey struct {
	service string
	reason  alert.Reason
}

// raise activates an alert, or updates its message and details.
func (s *alertSet) raise(service string, a condition.Alert) {
	key := alertKey{service, a.Reason}
	if old, ok := s.active[key]; ok {
		a.Since = old.Since
	} else {
		a.Since = cmp.Or(a.Since, s.now().UTC())
		s.log.Error("alert: "+a.Message, "service", service, "reason", a.Reason)
		s.event(service, alert.Alert{Reason: a.Reason, Details: a.Details, Message: string(a.Reason) + ": " + a.Message})
	}
	s.active[key] = a
}

func (s *alertSet) resolve(service string, c condition.Condition) {
	key := alertKey{service, c.Reason}
	if _, ok := s.active[key]; ok {
		delete(s.active, key)
		s.log.Info("alert resolved", "service", service, "reason", c.Reason)
		s.event(service, alert.New("AlertResolved", "{alert} resolved", c.Reason))
	}
}

// forService returns the alerts of a service, most severe first.
func (s *alertSet) forService(service string) (out condition.Alerts) {
	for _, c := range serviceConditions {
		if a, ok := s.active[alertKey{service, c.Reason}]; ok {
			out = append(out, a)
		}
	}
	return out
}

func (s *alertSet) dropServiceAlerts(service string) {
	for _, c := range serviceConditions {
		delete(s.active, alertKey{service, c.Reason})
	}
}
