package regionsignal

import "github.com/prometheus/client_golang/prometheus"

type metrics struct {
	problems                                *prometheus.CounterVec
	sequence, off, usable, problem, unsaved *prometheus.Desc
}

func newMetrics(reader string) metrics {
	labels := prometheus.Labels{"reader": reader}
	desc := func(name, help string, variable ...string) *prometheus.Desc {
		return prometheus.NewDesc("fairlead_signal_"+name, help, variable, labels)
	}
	return metrics{
		problems: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_signal_problems_total", ConstLabels: labels,
			Help: "Times that a location of the region signal became unreadable or its content was rejected, by reason.",
		}, []string{"reason"}),
		sequence: desc("sequence", "Sequence of the region signal in effect."),
		off:      desc("region_off", "1 if the signal turns the region off, and 0 if it has turned it on again.", "region"),
		usable:   desc("usable_locations", "Locations whose latest read returned the signal in effect."),
		problem:  desc("location_problem", "1 for a location whose latest read is ignored, with the reason.", "location", "reason"),
		unsaved:  desc("unsaved", "1 while the latest signal cannot be stored."),
	}
}

// Describe implements [prometheus.Collector].
func (f *Follower) Describe(ch chan<- *prometheus.Desc) {
	f.problems.Describe(ch)
	for _, d := range []*prometheus.Desc{f.sequence, f.off, f.usable, f.problem, f.unsaved} {
		ch <- d
	}
}

// Collect implements [prometheus.Collector]. It reports no gauges on a standby or without sources.
func (f *Follower) Collect(ch chan<- prometheus.Metric) {
	f.problems.Collect(ch)
	state, _ := f.holder.Get()
	status := f.Status()
	if !status.running || !state.SignalSources.Enabled() {
		return
	}
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	number := map[bool]float64{true: 1}
	gauge(f.sequence, float64(state.Signal.Sequence))
	gauge(f.unsaved, number[status.AcceptErr != nil])
	for name, r := range state.Signal.Regions {
		gauge(f.off, number[r.Off], name)
	}
	var usable float64
	for _, r := range status.Readings {
		if usable += number[r.Err == nil]; r.Err != nil {
			gauge(f.problem, 1, r.Location, string(ProblemOf(r.Err)))
		}
	}
	gauge(f.usable, usable)
}
