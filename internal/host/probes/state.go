package probes

import (
	"cmp"
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Until an instance is first ready, it is checked at an interval that grows with its age.
const (
	minStartingInterval = 10 * time.Millisecond
	maxStartingInterval = 250 * time.Millisecond
	urgentSpeedup       = 8           // divides the interval while requests are waiting
	urgentPeriod        = time.Minute // how long that lasts
	execSlowdown        = 4           // multiplies the interval of exec probes, which cost more
)

// Status is the combined result of an instance's checks.
type Status struct {
	Ready bool
	// Detail explains why the instance is not ready. It is empty if the cause is not known yet.
	Detail string
	// AwaitsReadiness is set if only the readiness probe keeps the instance from being ready.
	AwaitsReadiness bool
	// Warning describes a doubt about the probes of an instance that is ready.
	Warning string
	// RedirectsToHTTPS is set if an instance that is ready does not serve requests that use plain HTTP.
	RedirectsToHTTPS bool
	// Unreachable is set if a connection to the instance was neither accepted nor refused.
	Unreachable bool
	// Restart is set if the instance must be replaced.
	Restart fleet.ExitReason
}

// tracker applies one probe's thresholds to its results.
type tracker struct {
	fleet.Probe
	name      string
	notBefore time.Time // the end of the initial delay
	due       time.Time
	running   bool
	passing   bool
	streak    int   // consecutive results that contradict passing
	lastErr   error // of the latest failure
}

func newTracker(name string, p fleet.Probe, now time.Time) tracker {
	first := now.Add(p.InitialDelay)
	return tracker{Probe: p, name: name, notBefore: first, due: first, passing: p.Type == ""}
}

func (t *tracker) record(err error) {
	t.running, t.lastErr = false, cmp.Or(err, t.lastErr)
	threshold := t.SuccessThreshold
	if t.passing {
		threshold = t.FailureThreshold
	}
	if t.passing == (err == nil) {
		t.streak = 0
	} else if t.streak++; t.streak >= threshold {
		t.passing, t.streak = !t.passing, 0
	}
}

func (t *tracker) schedule(at time.Time) {
	if t.due = at; at.Before(t.notBefore) {
		t.due = t.notBefore
	}
}

func (t *tracker) describeFailure() string {
	if t.lastErr == nil {
		return "waiting for the " + t.name + " probe"
	}
	return fmt.Sprintf("%s probe failed: %v", t.name, t.lastErr)
}

// state decides when to check an instance and what the results mean. It has no clock or I/O.
type state struct {
	cfg                          *Config
	began                        time.Time
	startup, readiness, liveness tracker
	startupExpired               bool
	wasReady                     bool

	socket        driver.SocketState
	socketDue     time.Time
	lastListening time.Time
}

func newState(cfg *Config, now time.Time) *state {
	p := cfg.Template.Probes
	s := &state{
		cfg: cfg, began: now, wasReady: cfg.WasReady, socketDue: now, lastListening: now,
		startup:   newTracker("startup", p.Startup.WithDefaults(), now),
		readiness: newTracker("readiness", p.Readiness.WithReadinessDefaults(), now),
		liveness:  newTracker("liveness", p.Liveness.WithDefaults(), now),
	}
	s.liveness.passing = true
	s.liveness.schedule(now.Add(s.liveness.Period))
	if cfg.WasReady {
		// A restart of the host must not eject the instance, so it is ready unless its next probe fails.
		r := &s.readiness
		s.startup.passing = true
		r.passing, r.streak, r.notBefore, r.due = true, r.FailureThreshold-1, now, now
	}
	return s
}

// waiting iterates over the probes that will run when they are due.
func (s *state) waiting(yield func(*tracker) bool) {
	active := []*tracker{&s.readiness, &s.liveness}
	switch {
	case s.startupExpired || !s.liveness.passing:
		return
	case !s.startup.passing:
		active = []*tracker{&s.startup}
	}
	for _, t := range active {
		if t.Type != "" && !t.running && !yield(t) {
			return
		}
	}
}

// nextDue returns the time of the next check.
func (s *state) nextDue() time.Time {
	next := s.socketDue
	for t := range s.waiting {
		if t.due.Before(next) {
			next = t.due
		}
	}
	return next
}

func (s *state) startingInterval(now time.Time) time.Duration {
	age := now.Sub(s.began)
	interval := min(max(age/5, minStartingInterval), maxStartingInterval)
	if s.cfg.Urgent && !s.wasReady && age < urgentPeriod {
		return interval / urgentSpeedup
	}
	return interval
}

// recordSocket applies the result of a check of the instance's listening socket.
func (s *state) recordSocket(socket driver.SocketState, now time.Time) {
	if socket.Listening && !s.socket.Listening && !s.wasReady {
		s.startup.schedule(now)
		s.readiness.schedule(now)
	}
	s.socket, s.socketDue = socket, now.Add(s.startingInterval(now))
	if socket.Listening {
		s.lastListening, s.socketDue = now, alignedAfter(now, s.cfg.SocketInterval)
	}
	s.wasReady = s.wasReady || s.ready()
}

// recordProbe applies the result of a probe that ran from start until now, and schedules the next.
func (s *state) recordProbe(t *tracker, err error, start, now time.Time) {
	t.record(err)
	switch {
	case err == nil: // counting from the end keeps a slow probe from occupying the instance
		t.due = alignedAfter(now, t.Period)
	case s.wasReady || t == &s.liveness:
		t.due = start.Add(t.Period)
	case t.StartInterval > 0:
		t.due = now.Add(t.StartInterval)
	case t.Type == fleet.ProbeExec:
		t.due = now.Add(min(t.Period, execSlowdown*s.startingInterval(now)))
	default:
		t.due = now.Add(min(t.Period, s.startingInterval(now)))
	}
	if t == &s.startup {
		// The probe runs more often than its period, so its failure threshold is applied as a time.
		s.startupExpired = err != nil && now.Sub(s.began) >= t.StartupBudget()
	}
	s.wasReady = s.wasReady || s.ready()
}

// alignedAfter returns a time at most period after now. It prefers a whole second, so that the host
// wakes up once for all its instances.
func alignedAfter(now time.Time, period time.Duration) time.Time {
	if period%time.Second == 0 {
		period -= time.Duration(now.Nanosecond())
	}
	return now.Add(period)
}

func (s *state) ready() bool {
	return s.socket.Listening && !s.socket.Suspended && s.startup.passing && s.readiness.passing && s.liveness.passing
}

func (s *state) status(now time.Time) Status {
	switch {
	case s.ready():
		return Status{Ready: true}
	case s.startupExpired:
		detail := fmt.Sprintf("startup probe did not pass within %s: %v", s.startup.StartupBudget(), s.startup.lastErr)
		return Status{Detail: detail, Restart: fleet.ExitStartupProbe}
	case !s.liveness.passing:
		detail := s.liveness.describeFailure()
		if !s.wasReady && s.startup.Type == "" {
			detail += " (if it needs longer to start, add --startup-probe)"
		}
		return Status{Detail: detail, Restart: fleet.ExitLivenessProbe}
	case s.wasReady && !s.socket.Listening && !s.socket.Unknown:
		return s.closedPortStatus(now.Sub(s.lastListening))
	case !s.socket.Listening || s.socket.Suspended:
		return Status{Detail: s.socket.Detail}
	case !s.startup.passing:
		return Status{Detail: s.startup.describeFailure()}
	default: // no restart, which would not fix a broken dependency
		return Status{Detail: s.readiness.describeFailure(), AwaitsReadiness: true}
	}
}

func (s *state) closedPortStatus(closedFor time.Duration) (st Status) {
	port := cmp.Or(s.cfg.Template.Container.Port, int(s.cfg.Addr.Port()))
	st.Detail = fmt.Sprintf("no longer listens on its PORT %d (last seen listening %.0fs ago)", port, closedFor.Seconds())
	if d := s.socket.Detail; d != "" && d != process.NotListeningMessage(port) {
		st.Detail += "; " + d
	}
	if closedFor >= s.cfg.NotListeningTimeout {
		st.Restart = fleet.ExitNotListening
	}
	return st
}
