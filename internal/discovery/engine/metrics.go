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
func scrapeTerm(p *Plane, scrape func(*term, telemetry.Samples)) func(telemetry.Samples) {
	return func(out telemetry.Samples) {
		if t := p.current(); t != nil {
			scrape(t, out)
		}
	}
}

func newCollector(p *Plane) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	instancesDesc := c.Desc("instances", "Instances by the verdict on them.", "service", "verdict")
	misfitsDesc := c.Desc("profile_misfits", "1 for each class of evidence by which a service's capability profile does not fit what comes: it is named and never came, or comes and is not named.", "service", "class")
	blockedDesc := c.Desc("blocked_ejections", "Instances with failing requests that a rule keeps in rotation.", "service", "rule")
	discardedDesc := c.Desc("discarded_evidence_total", "Evidence that was not counted, by reason, since this control leads.", "reason")
	crowdedDesc := c.Desc("crowded_callers_total", "How often callers of a zone or a revision were not told apart because there were too many names, since this control leads.")
	suspectsDesc := c.Desc("suspect_probers", "Probers that see most of their targets fail.")
	sealedDesc := c.Desc("sealed_ticks_total", "Seconds of evidence that were sealed since this control leads.")
	droppedDesc := c.Desc("dropped_ticks_total", "Sealed seconds that were given up because the bucket was out of reach.")
	lateDesc := c.Desc("late_transitions_total", "Transitions that were in force before they were recorded.")
	shedsDesc := c.Desc("shed_episodes_total", "How often additions and planned removals began to wait longer than they should, since this control leads.")
	waitsDesc := c.Desc("rest_oldest_seconds", "How long the oldest change that takes no traffic from trouble waits to be published.")
	lostDesc := c.Desc("lost_transitions_total", "Transitions that were never recorded because the store did not answer.")
	c.Scrape = scrapeTerm(p, func(t *term, out telemetry.Samples) {
		t.mu.Lock()
		for name := range t.services {
			counts := t.eval.Counts(name)
			for _, v := range []view.Verdict{view.Eligible, view.Degraded, view.Ineligible, view.Unknown} {
				out.Gauge(instancesDesc, float64(counts[v]), name, string(v))
			}
			for rule, n := range t.eval.BlockedEjections(name) {
				out.Gauge(blockedDesc, float64(n), name, string(rule))
			}
			misfits, _ := t.misfits(name)
			for _, m := range misfits {
				out.Gauge(misfitsDesc, 1, name, m.Class)
			}
		}
		sealed, sheds, oldest := t.sealed, t.publisher.tempo.Episodes(), t.publisher.rest.Oldest(time.Since(t.publisher.began))
		t.mu.Unlock()
		for reason, n := range t.ingest.Discarded() {
			out.Counter(discardedDesc, n, string(reason))
		}
		late, lost := t.records.Counts()
		out.Counter(sealedDesc, sealed)
		out.Counter(droppedDesc, t.archiver.Evidence.Dropped())
		out.Counter(lateDesc, late)
		out.Counter(lostDesc, lost)
		out.Counter(shedsDesc, sheds)
		out.Counter(crowdedDesc, t.ingest.Crowded())
		out.Gauge(waitsDesc, oldest.Seconds())
		out.Gauge(suspectsDesc, float64(len(t.ingest.Suspects())))
	})
	return c
}

func newProberCollector(p *Plane) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	probersDesc := c.Desc("probers", "Probers that are known, by what is to be thought of them: heard, silent or suspect.", "zone", "state")
	targetsDesc := c.Desc("probe_targets", "Instances that are looked at.")
	unlookedDesc := c.Desc("unwatched_instances", "Instances that nobody has room to look at.")
	wireDesc := c.Desc("wire_bytes_total", "Bytes on the wire since this control leads, by what for: probes, reports of outcomes, and the calls that were reported.", "class")
	c.Scrape = scrapeTerm(p, func(t *term, out telemetry.Samples) {
		bytes := t.ingest.Bytes()
		for _, class := range []string{scheduler.WireClass, outcomeBytes, callBytes} {
			out.Counter(wireDesc, bytes[class], class)
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		type kind struct{ zone, state string }
		count := map[kind]int{} // :: kind → probers
		probers, unassigned := t.probes.Probers()
		for _, m := range probers {
			state := "heard"
			switch {
			case m.Gone:
				state = "silent"
			case !m.Suspect.IsZero():
				state = "suspect"
			}
			count[kind{m.Zone, state}]++
		}
		for k, n := range count {
			out.Gauge(probersDesc, float64(n), k.zone, k.state)
		}
		out.Gauge(targetsDesc, float64(t.probes.Probed()))
		out.Gauge(unlookedDesc, float64(unassigned))
	})
	return c
}

func newRuntimeCollector(p *Plane) prometheus.Collector {
	c := &telemetry.Collector{Prefix: metricPrefix}
	lagDesc := c.Desc("source_lag_seconds", "How old the last word of an authority on instances is; none where it was not heard since this control leads.", "source", "name")
	differencesDesc := c.Desc("runtime_differences", "Rows in which an authority and the registry do not say the same.", "source", "name")
	heldDesc := c.Desc("held_drops_total", "Instances that an authority dropped and that were held, since this control leads.")
	changesDesc := c.Desc("changes", "Changes between in and out of rotation by evidence, in the last ten minutes.", "service")
	unsealedDesc := c.Desc("unsealed_transitions", "Recorded transitions that are in the store, and not sealed into the bucket.")
	awayDesc := c.Desc("bucket_away_seconds", "For how long the bucket has taken neither evidence nor history; 0 while it takes them.")
	unkeptDesc := c.Desc("unsealed_ticks", "Sealed seconds of evidence that are not in the bucket yet.")
	alarmsDesc := c.Desc("alarms", "1 for each alarm of a service that is in force.", "service", "alarm")
	quarantinedDesc := c.Desc("quarantined_instances", "Instances that are held out because they came and went too often.", "service")
	c.Scrape = scrapeTerm(p, func(t *term, out telemetry.Samples) {
		sources, differences, _ := p.compareSources(true)
		type authority struct{ source, name string }
		count := map[authority]int{} // :: authority → rows that differ
		for _, d := range differences {
			count[authority{string(d.Source), d.Name}]++
		}
		for _, s := range sources {
			if s.Heard {
				out.Gauge(lagDesc, s.Lag.Seconds(), string(s.Source), s.Name)
			}
			out.Gauge(differencesDesc, float64(count[authority{string(s.Source), s.Name}]), string(s.Source), s.Name)
		}
		out.Gauge(unsealedDesc, float64(t.records.Stored()))
		out.Gauge(unkeptDesc, float64(t.archiver.Evidence.Pending()))
		t.mu.Lock()
		defer t.mu.Unlock()
		outage, _ := t.archiver.Outage()
		out.Gauge(awayDesc, outage.Seconds())
		for name := range t.services {
			changes, quarantined := t.eval.Flapping(name)
			for _, a := range t.alerts.of(name) {
				out.Gauge(alarmsDesc, 1, name, string(a.Reason))
			}
			out.Gauge(changesDesc, float64(changes), name)
			out.Gauge(quarantinedDesc, float64(quarantined), name)
		}
		out.Counter(heldDesc, t.inventory.HeldTotal())
	})
	return c
}
