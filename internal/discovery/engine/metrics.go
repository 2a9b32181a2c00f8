package engine

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/internal/platform/telemetry"
	"github.com/fairlead-platform/fairlead/view"
)

// Classes of wire bytes, in addition to scheduler.WireClass.
const (
	outcomeBytes = "outcomes" // outcome reports
	callBytes    = "calls"    // the reported requests
)

const metricPrefix = "fairlead_discovery_"

// scrapeTerm reads metrics from the current term. It reports nothing between terms.
func scrapeTerm(e *Engine, scrape func(*term, telemetry.Samples)) func(telemetry.Samples) {
	return func(out telemetry.Samples) {
		if t := e.currentTerm(); t != nil {
			scrape(t, out)
		}
	}
}

func newCollector(e *Engine) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	instancesDesc := c.Desc("instances", "Instances by verdict.", "service", "verdict")
	mismatchesDesc := c.Desc("profile_mismatches", "1 for each evidence class that a service's capability profile declares but was never received, or that is received but not declared.", "service", "class")
	blockedDesc := c.Desc("blocked_ejections", "Instances with failing requests that a rule keeps in rotation.", "service", "rule")
	discardedDesc := c.Desc("discarded_evidence_total", "Evidence discarded in this leadership term, by reason.", "reason")
	overflowDesc := c.Desc("caller_overflows_total", "Times that callers were not tracked by zone or revision because of the cardinality limit, in this leadership term.")
	suspectsDesc := c.Desc("suspect_probers", "Probers for which most targets are failing.")
	sealedDesc := c.Desc("sealed_ticks_total", "One-second evidence ticks completed in this leadership term.")
	droppedDesc := c.Desc("dropped_ticks_total", "Evidence ticks dropped because the bucket was unavailable.")
	lateDesc := c.Desc("late_transitions_total", "Verdict transitions that took effect before they were stored.")
	shedsDesc := c.Desc("shed_episodes_total", "Times that overload started to delay additions and planned removals, in this leadership term.")
	deferredDesc := c.Desc("oldest_deferred_change_seconds", "Age of the oldest non-urgent view change that is waiting to be published.")
	lostDesc := c.Desc("lost_transitions_total", "Verdict transitions dropped because the store was unavailable.")
	c.Scrape = scrapeTerm(e, func(t *term, out telemetry.Samples) {
		t.mu.Lock()
		for name := range t.services {
			counts := t.eval.Counts(name)
			for _, v := range []view.Verdict{view.Eligible, view.Degraded, view.Ineligible, view.Unknown} {
				out.Gauge(instancesDesc, float64(counts[v]), name, string(v))
			}
			for rule, n := range t.eval.BlockedEjections(name) {
				out.Gauge(blockedDesc, float64(n), name, string(rule))
			}
			mismatches, _ := t.profileMismatches(name)
			for _, m := range mismatches {
				out.Gauge(mismatchesDesc, 1, name, m.Class)
			}
		}
		sealed, shedding, oldest := t.sealed, t.publisher.pacer.Episodes(), t.publisher.pending.Oldest(time.Since(t.publisher.startedAt))
		t.mu.Unlock()
		for reason, n := range t.ingest.Discarded() {
			out.Counter(discardedDesc, n, string(reason))
		}
		late, lost := t.records.Counts()
		out.Counter(sealedDesc, sealed)
		out.Counter(droppedDesc, t.archiver.Evidence.Dropped())
		out.Counter(lateDesc, late)
		out.Counter(lostDesc, lost)
		out.Counter(shedsDesc, shedding)
		out.Counter(overflowDesc, t.ingest.LabelOverflows())
		out.Gauge(deferredDesc, oldest.Seconds())
		out.Gauge(suspectsDesc, float64(len(t.ingest.SuspectProbers())))
	})
	return c
}

func newProberCollector(e *Engine) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	probersDesc := c.Desc("probers", "Known probers by state: reachable, unreachable or suspect.", "zone", "state")
	targetsDesc := c.Desc("probe_targets", "Instances assigned to a prober.")
	unassignedDesc := c.Desc("unprobed_instances", "Instances not probed because all probers are at capacity.")
	wireDesc := c.Desc("wire_bytes_total", "Network bytes in this leadership term, by class: probes, outcome reports, and the reported calls.", "class")
	c.Scrape = scrapeTerm(e, func(t *term, out telemetry.Samples) {
		bytes := t.ingest.Bytes()
		for _, class := range []string{scheduler.WireClass, outcomeBytes, callBytes} {
			out.Counter(wireDesc, bytes[class], class)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		type kind struct{ zone, state string }
		count := map[kind]int{}
		probers, unassigned := t.probes.Probers()
		for _, m := range probers {
			state := "reachable"
			switch {
			case m.Unreachable:
				state = "unreachable"
			case !m.SuspectSince.IsZero():
				state = "suspect"
			}
			count[kind{m.Zone, state}]++
		}
		for k, n := range count {
			out.Gauge(probersDesc, float64(n), k.zone, k.state)
		}
		out.Gauge(targetsDesc, float64(t.probes.Probed()))
		out.Gauge(unassignedDesc, float64(unassigned))
	})
	return c
}

func newStateCollector(e *Engine) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	lagDesc := c.Desc("source_lag_seconds", "Age of a source's latest instance listing. Absent if the source has not reported in this leadership term.", "source", "name")
	differencesDesc := c.Desc("source_differences", "Differences between a source's instances and the registry.", "source", "name")
	unconfirmedDesc := c.Desc("unconfirmed_removals_total", "Instance removals that required confirmation by a second listing, in this leadership term.")
	changesDesc := c.Desc("changes", "Ejections and recoveries caused by evidence in the last ten minutes.", "service")
	unarchivedDesc := c.Desc("unarchived_transitions", "Verdict transitions in the store that are not archived to the bucket yet.")
	unavailableDesc := c.Desc("bucket_unavailable_seconds", "How long writes to the bucket have been failing, or 0.")
	pendingTicksDesc := c.Desc("unarchived_ticks", "Evidence ticks not written to the bucket yet.")
	alertsDesc := c.Desc("alerts", "1 for each active alert of a service.", "service", "alert")
	quarantinedDesc := c.Desc("quarantined_instances", "Instances quarantined for flapping.", "service")
	c.Scrape = scrapeTerm(e, func(t *term, out telemetry.Samples) {
		sources, differences, _ := e.compareSources(true)
		type scope struct{ source, name string }
		count := map[scope]int{}
		for _, d := range differences {
			count[scope{string(d.Source), d.Name}]++
		}
		for _, s := range sources {
			if s.Reported {
				out.Gauge(lagDesc, s.Lag.Seconds(), string(s.Source), s.Name)
			}
			out.Gauge(differencesDesc, float64(count[scope{string(s.Source), s.Name}]), string(s.Source), s.Name)
		}
		out.Gauge(unarchivedDesc, float64(t.records.Stored()))
		out.Gauge(pendingTicksDesc, float64(t.archiver.Evidence.Pending()))
		t.mu.Lock()
		defer t.mu.Unlock()
		outage, _ := t.archiver.Outage()
		out.Gauge(unavailableDesc, outage.Seconds())
		for name := range t.services {
			changes, quarantined := t.eval.Flapping(name)
			for _, a := range t.alerts.forService(name) {
				out.Gauge(alertsDesc, 1, name, string(a.Reason))
			}
			out.Gauge(changesDesc, float64(changes), name)
			out.Gauge(quarantinedDesc, float64(quarantined), name)
		}
		out.Counter(unconfirmedDesc, t.inventory.UnconfirmedTotal())
	})
	return c
}
