package job

import (
	"cmp"
	"slices"
	"strings"
	"time"
	_ "time/tzdata" // for machines without a time zone database

	"github.com/robfig/cron/v3"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// OverlapPolicy says what happens when a run is due while another is unfinished.
type OverlapPolicy string

const (
	OverlapSkip    OverlapPolicy = "skip"    // create no run
	OverlapWait    OverlapPolicy = "wait"    // start when the others have finished
	OverlapReplace OverlapPolicy = "replace" // cancel the others, then start
	OverlapAllow   OverlapPolicy = "allow"   // start at once
)

// CatchUpPolicy says which runs are created for times that passed while there was no leader.
type CatchUpPolicy string

const (
	CatchUpLatest CatchUpPolicy = "latest" // one, for the latest time
	CatchUpNone   CatchUpPolicy = "none"   // none that is more than LateAfter late
	CatchUpAll    CatchUpPolicy = "all"    // one for each time, up to MaxUnfinishedRuns
)

// LateAfter is the delay after which a scheduled time counts as missed.
const LateAfter = time.Minute

// Schedule says when a job runs. The zero value means only on request.
type Schedule struct {
	Cron      string        `json:"cron,omitempty"`
	TimeZone  string        `json:"timeZone,omitempty"` // IANA name; empty means UTC
	Overlap   OverlapPolicy `json:"overlap,omitempty"`
	CatchUp   CatchUpPolicy `json:"catchUp,omitempty"`
	Suspended bool          `json:"suspended,omitempty"`
}

func (s Schedule) withDefaults() Schedule {
	s.TimeZone = cmp.Or(s.TimeZone, "UTC")
	s.Overlap, s.CatchUp = cmp.Or(s.Overlap, OverlapSkip), cmp.Or(s.CatchUp, CatchUpLatest)
	return s
}

func (s Schedule) validate() error {
	if s == (Schedule{}) {
		return nil
	}
	switch s = s.withDefaults(); {
	case s.Cron == "":
		return naming.Invalidf("add --schedule", "schedule settings were given without a schedule")
	case !slices.Contains([]OverlapPolicy{OverlapSkip, OverlapWait, OverlapReplace, OverlapAllow}, s.Overlap):
		return naming.Invalidf("use skip, wait, replace or allow", "unknown overlap policy %q", s.Overlap)
	case !slices.Contains([]CatchUpPolicy{CatchUpLatest, CatchUpNone, CatchUpAll}, s.CatchUp):
		return naming.Invalidf("use latest, none or all", "unknown catch-up policy %q", s.CatchUp)
	case s.CatchUp == CatchUpAll && s.Overlap != OverlapWait && s.Overlap != OverlapAllow:
		return naming.Invalidf("add --overlap wait or --overlap allow",
			"cannot catch up on all missed times with overlap policy %s", s.Overlap)
	}
	_, err := s.parse()
	return err
}

// Next returns the first scheduled time after t, or an error if the schedule is invalid.
func (s Schedule) Next(t time.Time) (time.Time, error) {
	c, err := s.withDefaults().parse()
	if err != nil {
		return time.Time{}, err
	}
	return c.next(t), nil
}

// calendar computes the times of a schedule.
type calendar struct {
	times cron.Schedule
	// wallClock is set if times must be read in this zone's local time; times then works in UTC.
	wallClock *time.Location
}

// allHours has a bit for each hour of a [cron.SpecSchedule].
const allHours = 1<<24 - 1

func (s Schedule) parse() (calendar, error) {
	const hint = "use five fields (minute, hour, day of month, month, day of week 0-6), such as '0 3 * * *', " +
		"or @hourly, @daily, @weekly, @monthly or '@every 90s'"
	zone, err := time.LoadLocation(s.TimeZone)
	if err != nil || zone == time.Local {
		return calendar{}, naming.Invalidf("use an IANA name, such as Europe/Berlin or UTC", "unknown time zone %q", s.TimeZone)
	}
	if strings.Contains(s.Cron, "TZ=") {
		return calendar{}, naming.Invalidf("set the zone with --time-zone", "invalid schedule %q: it contains a time zone", s.Cron)
	}
	times, err := cron.ParseStandard(s.Cron)
	if err != nil {
		return calendar{}, naming.Invalidf(hint, "invalid schedule %q: %v", s.Cron, err)
	}
	c := calendar{times: times}
	switch times := times.(type) {
	case cron.ConstantDelaySchedule: // the library rounds other intervals silently
		if d, _ := time.ParseDuration(strings.TrimPrefix(s.Cron, "@every ")); d != times.Delay {
			return c, naming.Invalidf("", "invalid schedule %q: the interval must be a positive number of whole seconds", s.Cron)
		}
	case *cron.SpecSchedule:
		if times.Location = zone; times.Hour&allHours != allHours {
			times.Location, c.wallClock = time.UTC, zone
		}
	}
	if c.next(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return c, naming.Invalidf("check the day of the month", "invalid schedule %q: no date matches it", s.Cron)
	}
	return c, nil
}

// next returns the first scheduled time after t, in UTC, or zero if there is none.
//
// When clocks change, a schedule that runs every hour follows elapsed time. Any other follows the
// wall clock: a time that is skipped occurs at the change, and one that repeats occurs only once.
func (c calendar) next(t time.Time) time.Time {
	if c.wallClock == nil {
		return c.times.Next(t).UTC()
	}
	wall := t.UTC().Add(offsetAt(t, c.wallClock))
	for {
		if wall = c.times.Next(wall); wall.IsZero() {
			return wall
		}
		if next := firstInstant(wall, c.wallClock); next.After(t) {
			return next.UTC()
		}
	}
}

// firstInstant returns when clocks in zone first reach the reading that wall has in UTC.
func firstInstant(wall time.Time, zone *time.Location) time.Time {
	before, after := offsetAt(wall.Add(-24*time.Hour), zone), offsetAt(wall.Add(24*time.Hour), zone)
	for _, offset := range []time.Duration{before, after} {
		if t := wall.Add(-offset); offsetAt(t, zone) == offset {
			return t
		}
	}
	change, _ := wall.Add(-before).In(zone).ZoneBounds()
	return change
}

func offsetAt(t time.Time, zone *time.Location) time.Duration {
	_, seconds := t.In(zone).Zone()
	return time.Duration(seconds) * time.Second
}

// ScheduledTimes divides the job's unhandled times at now. due holds the latest times that are not
// after now, oldest first and at most [MaxUnfinishedRuns]. upcoming holds the next three. Both are
// empty if the job has no active schedule. A ScheduleSince that is in the future counts as now.
func (j Job) ScheduledTimes(status Status, now time.Time) (due, upcoming []time.Time, err error) {
	if s := j.Spec.Schedule; s.Cron == "" || s.Suspended || j.Deleted {
		return nil, nil, nil
	}
	c, err := j.Spec.Schedule.parse()
	if err != nil {
		return nil, nil, err
	}
	t := slices.MinFunc([]time.Time{j.ScheduleSince, now}, time.Time.Compare)
	if i := status.periodAt(now); i >= 0 && status.Handled[i].To.After(t) {
		t = status.Handled[i].To
	}
	// After a jump of the clock, decades may lie between t and now, so look back in growing steps.
	for shift := 32; shift >= 0 && len(due) < MaxUnfinishedRuns; shift -= 4 {
		due = nil
		for at := c.next(c.skip(t, now.Add(-(max(now.Sub(t), 0) >> shift)))); !at.IsZero() && !at.After(now); at = c.next(at) {
			due = append(due, at)
		}
	}
	if due = due[max(len(due)-MaxUnfinishedRuns, 0):]; len(due) > 0 {
		t = due[len(due)-1]
	}
	for t = c.next(t); !t.IsZero() && len(upcoming) < 3; t = c.next(t) {
		if i := status.periodAt(t); i >= 0 && !t.After(status.Handled[i].To) {
			t = status.Handled[i].To
		} else {
			upcoming = append(upcoming, t)
		}
	}
	return due, upcoming, nil
}

// skip returns a time from t up to limit, from which next yields the same later times as from t.
func (c calendar) skip(t, limit time.Time) time.Time {
	if !limit.After(t) {
		return t
	}
	if every, ok := c.times.(cron.ConstantDelaySchedule); ok {
		return t.Add(limit.Sub(t).Truncate(every.Delay))
	}
	return limit
}

// maxPeriods limits [Status.Handled]. Beyond it, the oldest two are joined.
const maxPeriods = 16

// periodAt returns the index of the last handled period that has begun at t, or -1.
func (s Status) periodAt(t time.Time) int {
	i := len(s.Handled) - 1
	for i >= 0 && s.Handled[i].From.After(t) {
		i--
	}
	return i
}

// HandledUntil returns the end of the handled period that includes now, or zero. There is one only
// if the clock was set back.
func (s Status) HandledUntil(now time.Time) time.Time {
	if i := s.periodAt(now); i >= 0 && s.Handled[i].To.After(now) {
		return s.Handled[i].To
	}
	return time.Time{}
}

// WithHandled returns s after the job's due times from first to last have been handled. Due times
// before first created no run, so they can still do so if the clock is set back.
func (j Job) WithHandled(s Status, first, last time.Time) Status {
	i := s.periodAt(first)
	s.Handled = slices.Clone(s.Handled)
	if c, err := j.Spec.Schedule.parse(); err == nil && i >= 0 && !c.next(s.Handled[i].To).Before(first) {
		s.Handled[i].To = last
	} else {
		s.Handled = slices.Insert(s.Handled, i+1, Period{first, last})
	}
	if len(s.Handled) > maxPeriods {
		s.Handled[1].From = s.Handled[0].From
		s.Handled = s.Handled[1:]
	}
	return s
}
