package engine

import (
	"maps"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// episodeGap is the failure-free time after which an instance's next failure is timed as a new one.
const episodeGap = 30 * time.Second

// detectionTimer measures the latency from an instance's first failure to its ejection, and from
// ejection to publication. Refused connections, which eject at once, are measured separately.
type detectionTimer struct {
	seconds *prometheus.HistogramVec // nil disables measurement

	// The fields below are guarded by term.mu.
	bad         map[uint32]failureSpan // current run of failures, by numeric instance ID
	unpublished map[string][]ejection  // by service
}

// failureSpan holds the times of the first and last failure in an instance's current run of failures.
type failureSpan struct{ first, last time.Time }

type ejection struct {
	at   time.Time
	path string // metric label: "hard" for refused connections, otherwise "soft"
}

func newDetectionHistogram(metrics *prometheus.Registry) *prometheus.HistogramVec {
	v := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "fairlead_discovery_detection_seconds",
		Help:    "Time from an instance's first failure to its ejection (stage=verdict), and from ejection to publication (stage=published). path is hard for refused connections, otherwise soft.",
		Buckets: []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 15, 30, 60},
	}, []string{"service", "path", "stage"})
	metrics.MustRegister(v)
	return v
}

func (d *detectionTimer) reset(v *prometheus.HistogramVec) {
	d.seconds, d.bad, d.unpublished = v, map[uint32]failureSpan{}, map[string][]ejection{}
}

// recordFailure notes the time of an instance's failure, from which detection latency is measured.
func (d *detectionTimer) recordFailure(handle uint32, at time.Time) {
	if d.seconds == nil || handle == 0 {
		return
	}
	b, ok := d.bad[handle]
	if !ok || at.Sub(b.last) > episodeGap {
		b.first = at
	}
	if at.After(b.last) {
		b.last = at
	}
	d.bad[handle] = b
}

// recordVerdict measures the time since the instance began to fail, if c ejects it for poor health.
func (d *detectionTimer) recordVerdict(service string, handle uint32, c eligibility.Change, now time.Time) {
	b, ok := d.bad[handle]
	if d.seconds == nil || !ok || c.To != eligibility.Ineligible || c.From == eligibility.Ineligible || !c.Rule.IsEvidenceBased() {
		return
	}
	delete(d.bad, handle)
	path := "soft"
	if c.Rule.IsHardFailure() {
		path = "hard"
	}
	d.seconds.WithLabelValues(service, path, "verdict").Observe(now.Sub(b.first).Seconds())
	d.unpublished[service] = append(d.unpublished[service], ejection{now, path})
}

// recordPublished measures how long a service's ejections took to publish, if its view changed.
func (d *detectionTimer) recordPublished(service string, changed bool, now time.Time) {
	for _, x := range d.unpublished[service] {
		if changed { // otherwise the fraction guard kept the instance in rotation
			d.seconds.WithLabelValues(service, x.path, "published").Observe(now.Sub(x.at).Seconds())
		}
	}
	delete(d.unpublished, service)
}

// forget drops a deleted service's series, to bound metric cardinality.
func (d *detectionTimer) forget(service string) {
	if d.seconds != nil {
		d.seconds.DeletePartialMatch(prometheus.Labels{"service": service})
	}
	delete(d.unpublished, service)
}

// sweep forgets instances that have not failed for episodeGap.
func (d *detectionTimer) sweep(now time.Time) {
	maps.DeleteFunc(d.bad, func(_ uint32, b failureSpan) bool { return now.Sub(b.last) > episodeGap })
}
