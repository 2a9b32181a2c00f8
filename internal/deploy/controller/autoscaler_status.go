package controller

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Reasons why the autoscaler cannot apply the count that demand requires.
const (
	reasonNoCapacity          autoscale.Reason = "NoCapacity"
	reasonInstancesCrashing   autoscale.Reason = "InstancesCrashing"
	reasonWorkersBusy         autoscale.Reason = "WorkersBusy"
	reasonOperationInProgress autoscale.Reason = "OperationInProgress"
)

// shortfallAlertDelay is how long a revision must lack instances before it is alerted on.
const shortfallAlertDelay = time.Minute

// scalingStatus is the autoscaler's latest decision about a revision.
type scalingStatus struct {
	autoscale.Decision
	service, revision string
	queue             string // set for a worker pool
	settings          service.Autoscaling
	spec              autoscale.Spec
	current           int       // the count before the decision
	asleep            bool      // the service is scaled to zero, although the revision keeps a slot
	missing           []string  // the sources whose demand is unknown
	shortage          error     // set for reasonNoCapacity
	shortSince        time.Time // since when Count has been below Needed, if it is
}

func (st *scalingStatus) direction() string {
	if st.Count > st.current {
		return "up"
	}
	return "down"
}

// unit says what the demand counts.
func (st *scalingStatus) unit() string {
	switch st.spec.Metric {
	case autoscale.Backlog:
		return "unfinished tasks in queue " + st.queue
	case autoscale.RequestRate:
		return "requests a second"
	case autoscale.CPU:
		return "millicores of CPU"
	}
	return "concurrent requests"
}

// describe explains the count.
func (st *scalingStatus) describe() alert.Alert {
	if st.asleep && st.Needed == 0 {
		return alert.New(service.ReasonAsleep, "{revision} is scaled to 0 (range {range}) until the next request.", st.revision, st.settings)
	}
	a := alert.New(alert.Reason(st.Reason), "{revision} is scaled to {count} (range {range}). "+
		"Demand is {demand} "+st.unit()+", which needs {needed} at {target} per instance.",
		st.revision, st.Count, st.settings, strconv.FormatFloat(float64(int64(st.Demand*10))/10, 'f', -1, 64), st.Needed, st.spec.Target)
	switch st.Reason {
	case autoscale.Burst:
		return a.Append(" It is rising quickly.")
	case autoscale.FirstStarting:
		return a.Append(" Most of it queued up while the first instance was starting, so it adds no instances yet.")
	case reasonWorkersBusy:
		return a.Append(" The other workers stop when they have finished their tasks.")
	case autoscale.AtMinimum:
		return a.AppendIf(st.settings.Min > 0, " The minimum for this revision is {min}.", st.spec.Min)
	case autoscale.AtMaximum:
		return a.Append(" To allow more, run `fairlead scale {service} --max-instances N`.", st.service)
	case autoscale.ScaleDownDelayed:
		return a.Append(" Scaling down in {wait} if demand stays low.", st.Wait)
	case autoscale.ReportsMissing:
		missing := st.missing
		if len(missing) == 0 {
			missing = []string{silentClients}
		}
		return a.Append(" Not scaling down, because reports are missing from {missing}.", missing)
	case autoscale.InstancesBusy:
		return a.Append(" Not scaling down, because fewer instances could not hold the requests in flight.")
	case reasonNoCapacity:
		return a.Append(" Scaling up is blocked: {error}. Add a host, or scale another workload down.", st.shortage)
	case reasonInstancesCrashing:
		return a.Append(" Not scaling up, because at least half of the instances keep exiting. Run `fairlead logs {service}`.", st.service)
	case reasonOperationInProgress:
		return a.Append(" The count changes after the operation in progress.")
	}
	return a
}

// scalingStatuses returns the latest decisions about the named service, or about all if name is empty.
func (c *Controller) scalingStatuses(name string) (out []scalingStatus) {
	t := c.term.Load()
	if t == nil {
		return nil
	}
	t.autoscaler.mu.Lock()
	defer t.autoscaler.mu.Unlock()
	for _, r := range t.autoscaler.revisions {
		if name == "" || r.status.service == name {
			out = append(out, r.status)
		}
	}
	slices.SortFunc(out, func(a, b scalingStatus) int { return cmp.Compare(a.revision, b.revision) })
	return out
}

// ScalingReasons explains the instance count of each of the service's autoscaled revisions. It returns
// nil if this replica is not the leader.
func (c *Controller) ScalingReasons(name string) (out []alert.Alert) {
	for _, st := range c.scalingStatuses(name) {
		out = append(out, st.describe())
	}
	return out
}

// scalingAlerts returns an alert for each revision that has lacked instances for shortfallAlertDelay.
func (c *Controller) scalingAlerts(name string) (out condition.Alerts) {
	for _, st := range c.scalingStatuses(name) {
		if !st.shortSince.IsZero() && time.Since(st.shortSince) >= shortfallAlertDelay {
			a := condition.ScalingLimited.RaiseWith(st.describe())
			a.Details["service"], a.Details["cause"] = name, string(st.Reason)
			a.Since = st.shortSince
			out = append(out, a)
		}
	}
	return out
}

// newScalingCollector exports the autoscaler's latest decisions.
func (c *Controller) newScalingCollector() prometheus.Collector {
	m := &telemetry.Collector{Prefix: "fairlead_control_autoscaler_"}
	demand := m.Desc("demand", "The demand on which the instance count is based, in the unit of its target.", "service", "revision")
	needed := m.Desc("needed_instances", "Instances that the demand requires, ignoring the minimum and maximum.", "service", "revision")
	count := m.Desc("instances", "The instance count that the autoscaler has chosen.", "service", "revision")
	m.Scrape = func(out telemetry.Samples) {
		for _, st := range c.scalingStatuses("") {
			out.Gauge(demand, st.Demand, st.service, st.revision)
			out.Gauge(needed, float64(st.Needed), st.service, st.revision)
			out.Gauge(count, float64(st.Count), st.service, st.revision)
		}
	}
	return m
}
