package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// slot is one place for an instance. Its goroutine does one thing at a time;
// all fields are under supervisor.mu.
type slot struct {
	rec  slotRecord
	wake chan struct{}
	// instances, oldest first: at most two that run, and at most one that
	// ended, which is shown until the next one starts.
	instances []*instance
	backoff   time.Duration // of the next start; zero means none
	notBefore time.Time     // of the next start
	// releasePort ends the reservation of the slot's port between two processes. It may be nil.
	releasePort func()
}

func (s *slot) id() string { return s.rec.Assignment.Slot }

func newSlot(r slotRecord) *slot { return &slot{rec: r, wake: make(chan struct{}, 1)} }

func (s *slot) stir() { notify.Signal(s.wake) }

// endedLocked counts an instance that ended by itself, and sets the back-off.
func (s *slot) endedLocked(in *instance, lived time.Duration, t Timing) {
	defer s.stir()
	if in.retiring || in.rec.Assignment.Round < s.rec.Assignment.Round || !sameLife(in.rec.Assignment, s.rec.Assignment) {
		return
	}
	s.failedLocked(lived, t)
}

// failedLocked counts a process that is to be followed by another.
func (s *slot) failedLocked(lived time.Duration, t Timing) {
	s.rec.Restarts++
	if lived >= t.BackoffReset {
		s.backoff = 0
	}
	s.backoff = retry.Double(s.backoff, t.BackoffFirst, t.BackoffMost)
	s.notBefore = time.Now().Add(s.backoff)
}

// deed is what a slot is to do next.
type deed struct {
	start  bool
	retire *instance
	drain  time.Duration
	why    string
	forget *instance     // ended and no longer of interest
	end    bool          // the slot is empty and to be erased
	wait   time.Duration // until it is to be asked again; zero means until it is woken
}

// nextLocked decides. Closing means that the host shuts down: all is retired,
// nothing is started, and the slot stays assigned.
func (s *slot) nextLocked(closing bool, now time.Time) deed {
	if closing || s.rec.Stop != nil {
		return s.emptyLocked(closing)
	}
	var current, old *instance
	running := 0
	exclusive := s.rec.Assignment.Template.Handover == service.HandoverExclusive
	for _, in := range s.instances {
		if !in.runs() {
			continue
		}
		running++
		other := !sameLife(in.rec.Assignment, s.rec.Assignment)
		switch {
		case in.retiring:
		case other:
			return deed{retire: in, drain: drainOf(in), why: "it is of an earlier life of its slot's name"}
		case in.rec.Assignment.Round == s.rec.Assignment.Round:
			current = in
		default:
			old = in
		}
	}
	switch {
	case current != nil && current.deaf:
		return deed{retire: current, drain: drainOf(current), why: current.detail}
	case exclusive && old != nil:
		return deed{retire: old, drain: drainOf(old), why: "replaced"}
	case exclusive && current == nil && running > 0:
		return deed{} // until they have ended
	case current == nil && running < 2:
		if wait := s.notBefore.Sub(now); wait > 0 {
			return deed{wait: wait}
		}
		return deed{start: true}
	case current != nil && current.state == workload.InstanceLive && old != nil:
		if wait := s.rec.Assignment.Dwell - current.liveFor(); wait > 0 {
			return deed{wait: wait}
		}
		return deed{retire: old, drain: drainOf(old), why: "replaced"}
	}
	return s.tidyLocked(current)
}

// tidyLocked forgets what ended once something else is shown in its place.
func (s *slot) tidyLocked(current *instance) deed {
	for _, in := range s.instances {
		if !in.runs() && (in.retiring || current != nil) {
			return deed{forget: in}
		}
	}
	return deed{}
}

func (s *slot) emptyLocked(closing bool) deed {
	for _, in := range s.instances {
		switch {
		case !in.runs():
			return deed{forget: in}
		case !in.retiring && closing:
			return deed{retire: in, drain: drainOf(in), why: "the host shuts down"}
		case !in.retiring:
			return deed{retire: in, drain: drainOrDefault(s.rec.Stop.Drain), why: s.rec.Stop.Reason}
		}
	}
	return deed{end: len(s.instances) == 0}
}

func drainOf(in *instance) time.Duration { return drainOrDefault(in.rec.Assignment.Template.Drain) }

func drainOrDefault(d time.Duration) time.Duration { return cmp.Or(max(d, 0), 30*time.Second) }

// keep runs a slot until it is erased or the host has closed.
func (sv *supervisor) keep(s *slot) {
	defer func() {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		s.releaseReservationLocked()
	}()
	for {
		sv.mu.Lock()
		d := s.nextLocked(sv.closing, time.Now())
		if d.retire != nil {
			sv.beginRetireLocked(d.retire, d.drain)
			if d.retire.deaf {
				s.failedLocked(d.retire.lived, sv.cfg.Timing)
			}
		}
		if d.end && !sv.closing {
			delete(sv.slots, s.id())
		}
		sv.mu.Unlock()
		switch {
		case d.start:
			sv.start(s)
		case d.retire != nil:
			sv.workers.Go(func() { sv.retire(d.retire, d.drain, d.why) })
		case d.forget != nil:
			sv.forget(s, d.forget)
		case d.end:
			sv.erase(s)
			return
		case !s.pause(sv.ctx, d.wait):
			return
		}
	}
}

// pause waits until the slot is woken, the time has passed or the host closes;
// false means the last.
func (s *slot) pause(ctx context.Context, d time.Duration) bool {
	var after <-chan time.Time
	if d > 0 {
		after = time.After(d)
	}
	select {
	case <-s.wake:
	case <-after:
	case <-ctx.Done():
		return false
	}
	return true
}

// forget drops an ended instance and all that is kept of it.
func (sv *supervisor) forget(s *slot, in *instance) {
	sv.mu.Lock()
	keepLogs := s.rec.Stop != nil && s.rec.Stop.KeepLogs
	sv.mu.Unlock()
	if keepLogs {
		if err := logs.Retained(sv.dir.Path(dirFailedLogs)).Add(in.logSource()); err != nil {
			sv.log.Warn("cannot retain the logs of a failed instance", "instance", in.rec.ID, "error", err)
		}
	}
	sv.mu.Lock()
	s.instances = slices.DeleteFunc(s.instances, func(o *instance) bool { return o == in })
	delete(sv.instances, in.rec.ID)
	sv.outgoing.goneLocked(in)
	sv.mu.Unlock()
	sv.clean(in)
}

// erase removes the record of an emptied slot, unless it was assigned again
// meanwhile, or the host shuts down and is to run it again at its next start.
func (sv *supervisor) erase(s *slot) {
	lock := sv.stripe(s.id())
	lock.Lock()
	defer lock.Unlock()
	sv.mu.Lock()
	again := sv.slots[s.id()] != nil || sv.closing
	sv.mu.Unlock()
	if again {
		return
	}
	// What was put aside of it goes too: it would stand for a slot that may still be assigned.
	if err := errors.Join(sv.dir.Remove(slotFile(s.id())), sv.dir.Remove(slotFile(s.id())+statedir.CorruptExt)); err != nil {
		sv.log.Error("cannot forget a slot", "slot", s.id(), "error", err)
	}
}
