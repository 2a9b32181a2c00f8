package job

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func at(t *testing.T, s string) time.Time {
	t.Helper()
	v, err := time.Parse("2006-01-02 15:04", s)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestScheduledTimes_ClockChanges(t *testing.T) {
	// All times are UTC. Berlin skips 02:00-03:00 on 29 March 2026, and repeats it on 25 October.
	for _, tc := range []struct {
		name, cron, zone, after string
		want                    []string
	}{
		{"skipped time", "30 2 * * *", "Europe/Berlin", "2026-03-28 00:00", []string{"2026-03-28 01:30", "2026-03-29 01:00", "2026-03-30 00:30"}},
		{"two skipped times", "15,45 2 * * *", "Europe/Berlin", "2026-03-29 00:00", []string{"2026-03-29 01:00", "2026-03-30 00:15", "2026-03-30 00:45"}},
		{"repeated time", "30 2 * * *", "Europe/Berlin", "2026-10-24 00:00", []string{"2026-10-24 00:30", "2026-10-25 00:30", "2026-10-26 01:30"}},
		{"from within the repeat", "30 2 * * *", "Europe/Berlin", "2026-10-25 01:10", []string{"2026-10-26 01:30", "2026-10-27 01:30", "2026-10-28 01:30"}},
		{"hourly across the repeat", "30 * * * *", "Europe/Berlin", "2026-10-25 00:00", []string{"2026-10-25 00:30", "2026-10-25 01:30", "2026-10-25 02:30"}},
		{"hourly across the gap", "30 * * * *", "Europe/Berlin", "2026-03-29 00:00", []string{"2026-03-29 00:30", "2026-03-29 01:30", "2026-03-29 02:30"}},
		{"skipped midnight", "@daily", "America/Santiago", "2026-09-05 00:00", []string{"2026-09-05 04:00", "2026-09-06 04:00", "2026-09-07 03:00"}},
		{"interval", "@every 90m", "Europe/Berlin", "2026-03-29 00:00", []string{"2026-03-29 01:30", "2026-03-29 03:00", "2026-03-29 04:30"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			now := at(t, tc.after)
			j := Job{Spec: Spec{Schedule: Schedule{Cron: tc.cron, TimeZone: tc.zone}}, ScheduleSince: now}
			_, upcoming, err := j.ScheduledTimes(Status{}, now)
			if err != nil || !slices.EqualFunc(upcoming, tc.want, func(got time.Time, want string) bool { return got.Equal(at(t, want)) }) {
				t.Errorf("upcoming = %v, %v; want %v", upcoming, err, tc.want)
			}
		})
	}
}

func TestCalendar_DailyTimeOccursOncePerDay(t *testing.T) {
	for _, zone := range []string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "Asia/Kolkata"} {
		location, _ := time.LoadLocation(zone)
		for _, spec := range []string{"0 0 * * *", "30 1 * * *", "0 2 * * *", "15 2 * * *", "30 2 * * *", "30 23 * * *"} {
			c, err := Schedule{Cron: spec, TimeZone: zone}.parse()
			if err != nil {
				t.Fatal(err)
			}
			next := time.Date(2025, 12, 31, 23, 59, 0, 0, location)
			for day := 1; day <= 365; day++ {
				if next = c.next(next); next.In(location).YearDay() != day {
					t.Fatalf("%q in %s: run %d is at %s", spec, zone, day, next.In(location))
				}
			}
		}
	}
}

func TestSpec_Validate(t *testing.T) {
	template := workload.Template{Kind: workload.JobWorkload, Command: []string{"true"}}
	if err := (Spec{Template: template, QueueMode: PerRunQueue, Schedule: Schedule{Cron: "0 0 29 2 *", Overlap: OverlapAllow, CatchUp: CatchUpAll}}).Validate(); err != nil {
		t.Errorf("a valid spec was rejected: %v", err)
	}
	invalid := []Spec{
		{Tasks: -1},
		{Tasks: maxTasks + 1},
		{Parallelism: MaxParallelism + 1},
		{MaxRetries: -1},
		{TaskTimeout: time.Millisecond},
		{QueueMode: "mail"},
		{HistoryLimit: -1},
	}
	for _, s := range []Schedule{
		{Cron: "* * * *"},
		{Cron: "61 * * * *"},
		{Cron: "0 0 30 2 *"},
		{Cron: "TZ=UTC"},
		{Cron: "CRON_TZ=UTC * * * * *"},
		{Cron: "@every 0s"},
		{Cron: "@every -1m"},
		{Cron: "@every 1500ms"},
		{Cron: "*/0 * * * *"},
		{Cron: ", * * * *"},
		{Cron: "0 , * * *"},
		{Cron: "@daily", TimeZone: "Berlin"},
		{Cron: "@daily", TimeZone: "Local"},
		{TimeZone: "UTC"},
		{Cron: "@daily", Overlap: "never"},
		{Cron: "@daily", Overlap: OverlapAllow},
		{Cron: "@daily", CatchUp: CatchUpAll},
	} {
		invalid = append(invalid, Spec{Schedule: s})
	}
	for _, s := range invalid {
		if s.Template = template; s.Validate() == nil {
			t.Errorf("accepted %+v", s)
		}
	}
}

func TestSchedule_Decide(t *testing.T) {
	now := at(t, "2026-01-01 12:00")
	onTime, missed := []time.Time{now}, []time.Time{now.Add(-3 * time.Hour), now.Add(-2 * time.Hour), now.Add(-time.Hour)}
	running, waiting := Run{Phase: Running}, Run{Phase: Pending, ScheduledFor: now.Add(-time.Hour)}
	for _, tc := range []struct {
		name       string
		schedule   Schedule
		due        []time.Time
		unfinished []Run
		start      []time.Time
		skipped    alert.Reason
	}{
		{name: "latest missed time", due: missed, start: missed[2:]},
		{name: "no catch-up", schedule: Schedule{CatchUp: CatchUpNone}, due: missed, skipped: "ScheduleMissed"},
		{name: "no catch-up, on time", schedule: Schedule{CatchUp: CatchUpNone}, due: onTime, start: onTime},
		{name: "all missed times", schedule: Schedule{CatchUp: CatchUpAll, Overlap: OverlapWait}, due: missed, unfinished: []Run{waiting}, start: missed},
		{name: "all that fit", schedule: Schedule{CatchUp: CatchUpAll, Overlap: OverlapWait}, due: missed, unfinished: make([]Run, MaxUnfinishedRuns-2), start: missed[1:]},
		{name: "skip", due: onTime, unfinished: []Run{running}, skipped: "PreviousRunUnfinished"},
		{name: "skip a run that cannot start", due: onTime, unfinished: []Run{waiting}, skipped: "PreviousRunUnfinished"},
		{name: "wait", schedule: Schedule{Overlap: OverlapWait}, due: onTime, unfinished: []Run{running}, start: onTime},
		{name: "only one waits", schedule: Schedule{Overlap: OverlapWait}, due: onTime, unfinished: []Run{running, waiting}, skipped: "RunAlreadyWaiting"},
		{name: "replace", schedule: Schedule{Overlap: OverlapReplace}, due: onTime, unfinished: []Run{running}, start: onTime},
		{name: "allow is bounded", schedule: Schedule{Overlap: OverlapAllow}, due: onTime, unfinished: make([]Run, MaxUnfinishedRuns), skipped: "TooManyRuns"},
	} {
		got := tc.schedule.Decide(tc.due, tc.unfinished, now)
		if !slices.Equal(got.Start, tc.start) || got.Skipped.Reason != tc.skipped || got.Replace != (tc.name == "replace") {
			t.Errorf("%s: got %+v, want runs for %v or reason %q", tc.name, got, tc.start, tc.skipped)
		}
	}
}

func TestJob_OnlyResumingOrNewTimesDropMissedRuns(t *testing.T) {
	start := at(t, "2026-01-01 12:00")
	author := func(hours time.Duration) service.Author {
		return service.Author{At: start.Add(hours*time.Hour + time.Minute)}
	}
	hourly := Spec{Schedule: Schedule{Cron: "@hourly"}}
	j := Job{}.WithSpec(hourly, author(0))
	for name, tc := range map[string]struct {
		job Job
		due int
	}{
		"other settings": {j.WithSpec(Spec{Tasks: 2, Schedule: Schedule{Cron: "@hourly", TimeZone: "UTC"}}, author(3)), 4},
		"new times":      {j.WithSpec(Spec{Schedule: Schedule{Cron: "0 * * * *"}}, author(3)), 1},
		"suspended":      {j.WithSpec(Spec{Schedule: Schedule{Cron: "@hourly", Suspended: true}}, author(1)), 0},
		"resumed":        {j.WithSpec(Spec{Schedule: Schedule{Cron: "@hourly", Suspended: true}}, author(1)).WithSpec(hourly, author(3)), 1},
	} {
		if due, _, _ := tc.job.ScheduledTimes(Status{}, author(4).At); len(due) != tc.due {
			t.Errorf("%s: due = %v, want %d times", name, due, tc.due)
		}
	}
}

// Each step sets the clock, and handles the due times as the controller does.
func TestScheduledTimes_WrongClock(t *testing.T) {
	type step struct{ now, runs string } // runs is the latest due time, or empty
	for name, steps := range map[string][]step{
		"ahead, then corrected": {
			{"2026-01-02 03:00", "2026-01-02 03:00"},
			{"2026-01-13 09:00", "2026-01-13 03:00"},
			{"2026-01-02 10:00", ""},
			{"2026-01-03 03:00", "2026-01-03 03:00"},
			{"2026-01-12 03:00", "2026-01-12 03:00"},
			{"2026-01-13 03:00", ""},
			{"2026-01-14 03:00", "2026-01-14 03:00"},
		},
		"behind, then corrected": {
			{"2026-01-02 03:00", "2026-01-02 03:00"},
			{"2026-01-03 03:00", "2026-01-03 03:00"},
			{"2026-01-04 03:00", "2026-01-04 03:00"},
			{"2026-01-02 09:00", ""},
			{"2026-01-03 03:00", ""},
			{"1970-01-01 09:00", ""},
			{"2026-01-04 09:00", ""},
			{"2026-01-05 03:00", "2026-01-05 03:00"},
		},
	} {
		j, status := Job{Spec: Spec{Schedule: Schedule{Cron: "0 3 * * *"}}, ScheduleSince: at(t, "2026-01-01 12:00")}, Status{}
		for _, s := range steps {
			due, upcoming, _ := j.ScheduledTimes(status, at(t, s.now))
			got := ""
			if n := len(due); n > 0 {
				got, status = due[n-1].Format("2006-01-02 15:04"), j.WithHandled(status, due[n-1], due[n-1])
			}
			if got != s.runs || len(upcoming) != 3 || !status.HandledUntil(upcoming[0].Add(-time.Second)).IsZero() {
				t.Errorf("%s, at %s: runs %q, want %q; upcoming = %v", name, s.now, got, s.runs, upcoming)
			}
		}
	}
}

// Visiting each of the times would take hours.
func TestScheduledTimes_DecadesAfterTheLast(t *testing.T) {
	now := at(t, "2026-01-01 12:00")
	for cron, interval := range map[string]time.Duration{"@every 2s": 2 * time.Second, "* * * * *": time.Minute, "0 12 * * *": 24 * time.Hour} {
		j := Job{Spec: Spec{Schedule: Schedule{Cron: cron}}, ScheduleSince: time.Unix(0, 0)}
		due, upcoming, _ := j.ScheduledTimes(Status{}, now)
		if len(due) != MaxUnfinishedRuns || !due[0].Equal(now.Add(-(MaxUnfinishedRuns-1)*interval)) || !upcoming[0].Equal(now.Add(interval)) {
			t.Errorf("%s: due = %v, upcoming = %v", cron, due, upcoming)
		}
	}
}
