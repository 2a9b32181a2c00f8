package schedule

import (
	"cmp"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

const (
	// A backup or a drill that has failed is repeated after these delays.
	backupRetryDelay, drillRetryDelay = 15 * time.Minute, 6 * time.Hour
	// missedAfter is how late a backup may be, besides twice the time that the last one took.
	missedAfter = time.Hour
)

// kindState holds what has happened to each schedule, by its name.
var kindState = kind.New[state]("backup-state")

type state struct {
	// SpecTime identifies the spec that the last attempt at a backup used.
	SpecTime time.Time `json:"specTime,omitzero"`
	Backup   attempts  `json:"backup,omitzero"`
	Drill    attempts  `json:"drill,omitzero"`
	// Latest is the ID of the last backup that succeeded, and Location is where it is.
	Latest   string `json:"latest,omitempty"`
	Location string `json:"location,omitempty"`
	// Flawed lists the volumes whose backup command has failed, if the last backup had no other fault.
	Flawed []string `json:"flawed,omitempty"`
}

// attempts describes the last attempt at a backup or a drill, and the last that succeeded.
type attempts struct {
	Ended time.Time `json:"ended,omitzero"`
	// Failure is nil if the last attempt succeeded.
	Failure   *errcode.Error `json:"failure,omitempty"`
	Succeeded time.Time      `json:"succeeded,omitzero"` // when it began
	Took      time.Duration  `json:"took,omitempty"`
}

func (a *attempts) succeed(began, now time.Time) {
	*a = attempts{Ended: now, Succeeded: began, Took: now.Sub(began)}
}

func (a *attempts) fail(err error, now time.Time) {
	a.Ended = now
	a.Failure = &errcode.Error{Code: errcode.CodeOf(err), Message: err.Error(), Hint: errcode.HintOf(err), Reason: errcode.ReasonOf(err)}
}

// accept makes a complete backup the latest. It returns an error if backup commands have failed in it.
func (s *state) accept(record *pb.BackupRecord, began, ended time.Time) (err error) {
	if s.Location != record.GetLocation() {
		s.Drill = attempts{}
	}
	s.Backup.succeed(began, ended)
	s.Latest, s.Location = record.GetId(), record.GetLocation()
	s.Flawed, err = backupset.CommandFailures(record)
	return err
}

// schedule is a spec, without its credentials, and its state. Its methods are pure.
type schedule struct {
	name     string
	spec     *pb.BackupScheduleSpec
	specTime time.Time
	state
}

func schedulesIn(s *table.Snapshot) (all []schedule) {
	for row := range table.All(s, Kind, "") {
		all = append(all, schedule{row.Name, row.Value.Spec, row.Value.At, table.Get(s, kindState, row.Name).Value})
	}
	return all
}

// untried reports whether no backup has been attempted with the present spec.
func (s schedule) untried() bool { return !s.SpecTime.Equal(s.specTime) || s.Backup.Ended.IsZero() }

// scheduled returns the first scheduled time that no backup has covered.
func (s schedule) scheduled() time.Time {
	next, err := timesOf(s.spec).Next(s.Backup.Succeeded)
	if err != nil || s.Backup.Succeeded.IsZero() || s.untried() {
		return s.specTime
	}
	return next
}

// backupDue returns when to make the next backup. One that was missed is made up for once.
func (s schedule) backupDue() time.Time {
	switch {
	case s.untried():
		return s.specTime
	case s.Backup.Failure == nil, len(s.Flawed) > 0: // the backup is complete, and another would pause every writer again
		return s.scheduled()
	}
	again := s.Backup.Ended.Add(backupRetryDelay)
	if next, err := timesOf(s.spec).Next(s.Backup.Ended); err == nil && next.Before(again) {
		return next
	}
	return again
}

// drillDue returns when to run the next drill, if there is to be one. The first follows the first backup.
func (s schedule) drillDue() (_ time.Time, wanted bool) {
	interval := cmp.Or(s.spec.GetDrillInterval().AsDuration(), defaultDrillInterval)
	if s.Drill.Failure != nil {
		interval = min(interval, drillRetryDelay)
	}
	return s.Drill.Ended.Add(interval), !s.spec.GetNoDrill() && s.Latest != "" && !s.untried()
}

func (s schedule) missed(now time.Time) bool {
	return now.Sub(s.scheduled()) > missedAfter+2*s.Backup.Took
}

func (s schedule) alerts(now time.Time) (out condition.Alerts) {
	withHint := func(a condition.Alert, f *errcode.Error) condition.Alert {
		return a.AppendIf(f.Hint != "", " To fix that: {advice}.", f.Hint)
	}
	if f := s.Backup.Failure; f != nil && !s.untried() {
		a := withHint(condition.BackupFailed.Raise("The backup {backup} failed: {error}.", s.name, f.Message), f)
		a = a.AppendIf(len(s.Flawed) > 0, " This affects only {volumes}.", strings.Join(s.Flawed, ", "))
		out = append(out, a.Append(" It is retried at {next}, or run `fairlead cluster backup backup/{backup}`.", s.backupDue()))
	}
	if failing := len(out) > 0 && len(s.Flawed) == 0; !failing && s.missed(now) {
		out.Raise(condition.BackupMissed, "The backup {backup} was due at {due}, and has not finished. Run `fairlead status backup/{backup}`.", s.name, s.scheduled())
	}
	if f := s.Drill.Failure; f != nil && !s.spec.GetNoDrill() {
		a := withHint(condition.BackupDrillFailed.Raise("The backup {backup} could not be restored in a drill: {error}.", s.name, f.Message), f)
		out = append(out, a.Append(" To try again, run `fairlead cluster backup backup/{backup} --drill`."))
	}
	return out
}
