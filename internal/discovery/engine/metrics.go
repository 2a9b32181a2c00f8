package engine

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/probe/scheduler"
	"github.com/fairlead-platform/fairlead/view"
)

// Classes of wire bytes, in addition to scheduler.WireClass.
const (
	outcomeBytes = "outcomes" // outcome reports
	callBytes    = "calls"    // the reported requests
)

// collector reads metrics from the current term. It reports nothing between terms.
type collector struct {
	p       *Plane
	descs   []*prometheus.Desc
	collect func(*term, samples)
}

func (c *collector) desc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("fairlead_discovery_"+name, help, labels, nil)
	c.descs = append(c.descs, d)
	return d
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	if t := c.p.current(); t != nil {
		c.collect(t, ch)
	}
}

type samples chan<- prometheus.Metric

func (s samples) gauge(d *prometheus.Desc, v float64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (s samples) counter(d *prometheus.Desc, v uint64, labels ...string) {
	s <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

func newCollector(p *Plane) *collector {
	c := &collector{p: p}
	instancesDesc := c.desc("instances", "Instances by the verdict on them.", "service", "verdict")
	misfitsDesc := c.desc("profile_misfits", "1 for each class of evidence by which a service's capability profile does not fit what comes: it is named and never came, or comes and is not named.", "service", "class")
	blockedDesc := c.desc("blocked_ejections", "Instances with failing requests that a rule keeps in rotation.", "service", "rule")
	discardedDesc := c.desc("discarded_evidence_total", "Evidence that was not counted, by reason, since this control leads.", "reason")
	crowdedDesc := c.desc("crowded_callers_total", "How often callers of a zone or a revision were not told apart because there were too many names, since this control leads.")
	suspectsDesc := c.desc("suspect_probers", "Probers that see most of their targets fail.")
	sealedDesc := c.desc("sealed_ticks_total", "Seconds of evidence that were sealed since this control leads.")
	droppedDesc := c.desc("dropped_ticks_total", "Sealed seconds that were given up because the bucket was out of reach.")
	lateDesc := c.desc("late_transitions_total", "Transitions that were in force before they were recorded.")
	shedsDesc := c.desc("shed_episodes_total", "How often additions and planned removals began to wait longer than they should, since this control leads.")
	waitsDesc := c.desc("rest_oldest_seconds", "How long the oldest change that takes no traffic from trouble waits to be published.")
	lostDesc := c.desc("lost_transitions_total", "Transitions that were never recorded because the store did not answer.")
	c.collect = func(t *term, out samples) {
		t.mu.Lock()
		for name := range t.services {
			counts := t.eval.Counts(name)
			for _, v := range []view.Verdict{view.Eligible, view.Degraded, view.Ineligible, view.Unknown} {
				out.gauge(instancesDesc, float64(counts[v]), name, string(v))
			}
			for rule, n := range t.eval.BlockedEjections(name) {
				out.gauge(blockedDesc, float64(n), name, string(rule))
			}
			misfits, _ := t.misfits(name)
			for _, m := range misfits {
				out.gauge(misfitsDesc, 1, name, m.Class)
			}
		}
		sealed, sheds, oldest := t.sealed, t.publisher.tempo.Episodes(), t.publisher.rest.Oldest(time.Since(t.publisher.began))
		t.mu.Unlock()
		for reason, n := range t.ingest.Discarded() {
			out.counter(discardedDesc, n, string(reason))
		}
		late, lost := t.records.Counts()
		out.counter(sealedDesc, sealed)
		out.counter(droppedDesc, t.archiver.Evidence.Dropped())
		out.counter(lateDesc, late)
		out.counter(lostDesc, lost)
		out.counter(shedsDesc, sheds)
		out.counter(crowdedDesc, t.ingest.Crowded())
		out.gauge(waitsDesc, oldest.Seconds())
		out.gauge(suspectsDesc, float64(len(t.ingest.Suspects())))
	}
	return c
}

func newProberCollector(p *Plane) *collector {
	c := &collector{p: p}
	probersDesc := c.desc("probers", "Probers that are known, by what is to be thought of them: heard, silent or suspect.", "zone", "state")
	targetsDesc := c.desc("probe_targets", "Instances that are looked at.")
	unlookedDesc := c.desc("unwatched_instances", "Instances that nobody has room to look at.")
	wireDesc := c.desc("wire_bytes_total", "Bytes on the wire since this control leads, by what for: probes, reports of outcomes, and the calls that were reported.", "class")
	c.collect = func(t *term, out samples) {
		bytes := t.ingest.Bytes()
		for _, class := range []string{scheduler.WireClass, outcomeBytes, callBytes} {
			out.counter(wireDesc, bytes[class], class)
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
			out.gauge(probersDesc, float64(n), k.zone, k.state)
		}
		out.gauge(targetsDesc, float64(t.probes.Probed()))
		out.gauge(unlookedDesc, float64(unassigned))
	}
	return c
}

func newRuntimeCollector(p *Plane) *collector {
	c := &collector{p: p}
	lagDesc := c.desc("source_lag_seconds", "How old the last word of an authority on instances is; none where it was not heard since this control leads.", "source", "name")
	differencesDesc := c.desc("runtime_differences", "Rows in which an authority and the registry do not say the same.", "source", "name")
	heldDesc := c.desc("held_drops_total", "Instances that an authority dropped and that were held, since this control leads.")
	changesDesc := c.desc("changes", "Changes between in and out of rotation by evidence, in the last ten minutes.", "service")
	unsealedDesc := c.desc("unsealed_transitions", "Recorded transitions that are in the store, and not sealed into the bucket.")
	awayDesc := c.desc("bucket_away_seconds", "For how long the bucket has taken neither evidence nor history; 0 while it takes them.")
	unkeptDesc := c.desc("unsealed_ticks", "Sealed seconds of evidence that are not in the bucket yet.")
	alarmsDesc := c.desc("alarms", "1 for each alarm of a service that is in force.", "service", "alarm")
	quarantinedDesc := c.desc("quarantined_instances", "Instances that are held out because they came and went too often.", "service")
	c.collect = func(t *term, out samples) {
		sources, differences, _ := p.compareSources(true)
		type authority struct{ source, name string }
		count := map[authority]int{} // :: authority → rows that differ
		for _, d := range differences {
			count[authority{string(d.Source), d.Name}]++
		}
		for _, s := range sources {
			if s.Heard {
				out.gauge(lagDesc, s.Lag.Seconds(), string(s.Source), s.Name)
			}
			out.gauge(differencesDesc, float64(count[authority{string(s.Source), s.Name}]), string(s.Source), s.Name)
		}
		out.gauge(unsealedDesc, float64(t.records.Stored()))
		out.gauge(unkeptDesc, float64(t.archiver.Evidence.Pending()))
		t.mu.Lock()
		defer t.mu.Unlock()
		outage, _ := t.archiver.Outage()
		out.gauge(awayDesc, outage.Seconds())
		for name := range t.services {
			changes, quarantined := t.eval.Flapping(name)
			for _, a := range t.alerts.of(name) {
				out.gauge(alarmsDesc, 1, name, string(a.Reason))
			}
			out.gauge(changesDesc, float64(changes), name)
			out.gauge(quarantinedDesc, float64(quarantined), name)
		}
		out.counter(heldDesc, t.inventory.HeldTotal())
	}
	return c
}
