package regionsignal

import (
	"context"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

// pollInterval is the pause between two reads of one source.
const pollInterval = time.Second

// Acceptor decides which signal a process uses, and stores it. Its methods are not called concurrently.
type Acceptor interface {
	// Next returns the signal that should be in effect, given the latest reading of each source.
	Next(*federation.State, []Reading) federation.Signal
	// Accept stores a signal that was derived from the given state, and sets State.Signal. After an
	// error, it is called again.
	Accept(context.Context, *federation.State, federation.Signal) error
}

// Advance returns the signal that follows current according to readings.
func Advance(current federation.Signal, readings []Reading) federation.Signal {
	switch newest, found := Newest(Judge(readings, current)); {
	case !found:
		return current
	case newest.Signal.Observed:
		return Observe(current, newest.Signal)
	default:
		return newest.Signal
	}
}

// Follower polls the sources in a Holder's state, each independently. It does nothing while there are
// none. It is safe for concurrent use.
type Follower struct {
	holder *federation.Holder
	log    *slog.Logger
	open   func(federation.SignalSources) []source
	metrics

	mu     sync.Mutex
	status Status
}

// Status is the result of a Follower's latest reads.
type Status struct {
	Readings  []Reading // of the sources that have been read, in their configured order
	AcceptErr error     // why the signal is not stored

	running bool
}

// NewFollower returns a Follower whose metrics have the given value for the label "reader".
func NewFollower(holder *federation.Holder, reader string, log *slog.Logger) *Follower {
	return &Follower{holder: holder, log: log, open: openSources, metrics: newMetrics(reader)}
}

// Status returns the zero value unless Run is in progress.
func (f *Follower) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.status
}

func (f *Follower) setStatus(s Status) (previous Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	previous, f.status = f.status, s
	return previous
}

// Run follows the signal until ctx is done.
func (f *Follower) Run(ctx context.Context, acceptor Acceptor) {
	defer f.setStatus(Status{})
	for ctx.Err() == nil {
		state, _ := f.holder.Get()
		f.follow(ctx, state.SignalSources, acceptor)
	}
}

// follow returns when ctx is done or the sources change. It does not wait for its pollers, because a
// read of a network file system cannot be interrupted.
func (f *Follower) follow(ctx context.Context, config federation.SignalSources, acceptor Acceptor) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		index int
		Reading
	}
	sources, results := f.open(config), make(chan result)
	for i, s := range sources {
		go func() {
			for ok := true; ok; ok = retry.Sleep(ctx, pollInterval) {
				select {
				case results <- result{i, s.poll(ctx)}:
				case <-ctx.Done():
				}
			}
		}()
	}
	latest := make([]Reading, len(sources))
	var acceptErr error
	var throttle logthrottle.Throttle
	for ctx.Err() == nil {
		state, changed := f.holder.Get()
		if !reflect.DeepEqual(state.SignalSources, config) {
			return
		}
		readings := slices.DeleteFunc(slices.Clone(latest), func(r Reading) bool { return r.Location == "" })
		next := acceptor.Next(state, readings)
		if !next.Equal(state.Signal) || acceptErr != nil {
			if acceptErr = acceptor.Accept(ctx, state, next); acceptErr == nil {
				f.log.Info("accepted a region signal", "sequence", next.Sequence, "off", OffRegions(next))
			} else if ctx.Err() == nil && throttle.RecordFailure(time.Now()) {
				f.log.Error("cannot store the region signal", "sequence", next.Sequence, "error", acceptErr)
			}
		}
		f.report(Status{Readings: Judge(readings, next), AcceptErr: acceptErr, running: true})
		var retryAccept <-chan time.Time
		if acceptErr != nil {
			retryAccept = time.After(pollInterval)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retryAccept:
		case r := <-results:
			latest[r.index] = r.Reading
		}
	}
}

// report publishes a status, and counts and logs its new problems.
func (f *Follower) report(s Status) {
	before := map[string]Problem{}
	for _, r := range f.setStatus(s).Readings {
		before[r.Location] = ProblemOf(r.Err)
	}
	for _, r := range s.Readings {
		// After each change, the other locations are stale until they are next read.
		if p := ProblemOf(r.Err); p != "" && p != Stale && p != before[r.Location] {
			f.problems.WithLabelValues(string(p)).Inc()
			f.log.Warn("ignoring a location of the region signal", "location", r.Location, "reason", p, "error", r.Err)
		}
	}
}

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
