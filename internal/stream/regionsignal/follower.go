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
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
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
	prometheus.Collector
	holder *federation.Holder
	log    *slog.Logger
	open   func(federation.SignalSources) []source

	mu       sync.Mutex
	status   Status
	problems map[Problem]uint64 // how often each has arisen
}

// Status is the result of a Follower's latest reads.
type Status struct {
	Readings  []Reading // of the sources that have been read, in their configured order
	AcceptErr error     // why the signal is not stored

	running bool
}

// NewFollower returns a Follower whose metrics have the given value for the label "reader".
func NewFollower(holder *federation.Holder, reader string, log *slog.Logger) *Follower {
	f := &Follower{holder: holder, log: log, open: openSources, problems: map[Problem]uint64{}}
	f.Collector = f.newCollector(reader)
	return f
}

// Status returns the zero value unless Run is in progress.
func (f *Follower) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.status
}

// Run follows the signal until ctx is done.
func (f *Follower) Run(ctx context.Context, acceptor Acceptor) {
	defer f.report(Status{})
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
	f.mu.Lock()
	before := map[string]Problem{}
	for _, r := range f.status.Readings {
		before[r.Location] = ProblemOf(r.Err)
	}
	f.status = s
	var ignored []Reading
	for _, r := range s.Readings {
		// After each change, the other locations are stale until they are next read.
		if p := ProblemOf(r.Err); p != "" && p != Stale && p != before[r.Location] {
			f.problems[p]++
			ignored = append(ignored, r)
		}
	}
	f.mu.Unlock()
	for _, r := range ignored {
		f.log.Warn("ignoring a location of the region signal", "location", r.Location, "reason", ProblemOf(r.Err), "error", r.Err)
	}
}

// newCollector returns the Follower's metrics. It reports no gauges on a standby or without sources.
func (f *Follower) newCollector(reader string) prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_signal_", Labels: prometheus.Labels{"reader": reader}}
	problems := c.Desc("problems_total",
		"Times that a location of the region signal became unreadable or its content was rejected, by reason.", "reason")
	sequence := c.Desc("sequence", "Sequence of the region signal in effect.")
	off := c.Desc("region_off", "1 if the signal turns the region off, and 0 if it has turned it on again.", "region")
	usable := c.Desc("usable_locations", "Locations whose latest read returned the signal in effect.")
	problem := c.Desc("location_problem", "1 for a location whose latest read is ignored, with the reason.", "location", "reason")
	unsaved := c.Desc("unsaved", "1 while the latest signal cannot be stored.")
	c.Scrape = func(out telemetry.Samples) {
		state, _ := f.holder.Get()
		f.mu.Lock()
		defer f.mu.Unlock()
		for p, n := range f.problems {
			out.Counter(problems, n, string(p))
		}
		if !f.status.running || !state.SignalSources.Enabled() {
			return
		}
		number := map[bool]float64{true: 1}
		out.Gauge(sequence, float64(state.Signal.Sequence))
		out.Gauge(unsaved, number[f.status.AcceptErr != nil])
		for name, r := range state.Signal.Regions {
			out.Gauge(off, number[r.Off], name)
		}
		var count float64
		for _, r := range f.status.Readings {
			if count += number[r.Err == nil]; r.Err != nil {
				out.Gauge(problem, 1, r.Location, string(ProblemOf(r.Err)))
			}
		}
		out.Gauge(usable, count)
	}
	return c
}
