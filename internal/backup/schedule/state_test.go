package schedule

import (
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func at(hours float64) time.Time {
	return time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(hours * float64(time.Hour)))
}

// nightly was declared at noon, and its first backup took half an hour.
func nightly() schedule {
	s := schedule{name: "nightly", spec: &pb.BackupScheduleSpec{Schedule: "0 3 * * *"}, specTime: at(12)}
	s.SpecTime, s.Latest = at(12), "id"
	s.Backup.succeed(at(12), at(12.5))
	return s
}

func TestSchedule_DueTimesAndAlerts(t *testing.T) {
	t.Parallel()
	failure := errors.New("no")
	for name, c := range map[string]struct {
		change   func(*schedule)
		now, due float64
		alerts   []string
	}{
		"on time":            {func(*schedule) {}, 26, 27, nil},
		"still running":      {func(*schedule) {}, 28.9, 27, nil},
		"missed":             {func(*schedule) {}, 29.1, 27, []string{"BackupMissed"}},
		"new":                {func(s *schedule) { s.state = state{} }, 12, 12, nil},
		"first never ends":   {func(s *schedule) { s.state = state{} }, 14, 12, []string{"BackupMissed"}},
		"spec changed":       {func(s *schedule) { s.specTime = at(20) }, 20, 20, nil},
		"failed":             {func(s *schedule) { s.Backup.fail(failure, at(27)) }, 40, 27.25, []string{"BackupFailed"}},
		"failed just before": {func(s *schedule) { s.Backup.fail(failure, at(26.875)) }, 26.9, 27, []string{"BackupFailed"}},
		"made up for once":   {func(s *schedule) { s.Backup.succeed(at(100), at(101)) }, 101, 123, nil},
		"drill failed":       {func(s *schedule) { s.Drill.fail(failure, at(13)) }, 14, 27, []string{"BackupDrillFailed"}},
		"other zone":         {func(s *schedule) { s.spec.TimeZone = "Europe/Berlin" }, 13, 26, nil},
	} {
		s := nightly()
		c.change(&s)
		var reasons []string
		for _, a := range s.alerts(at(c.now)) {
			reasons = append(reasons, string(a.Reason))
		}
		if !s.backupDue().Equal(at(c.due)) || !slices.Equal(reasons, c.alerts) {
			t.Errorf("%s: due at %v with %v, want %v with %v", name, s.backupDue(), reasons, at(c.due), c.alerts)
		}
	}
}

func TestSchedule_Drills(t *testing.T) {
	t.Parallel()
	s := nightly()
	if due, wanted := s.drillDue(); !wanted || due.After(at(12)) {
		t.Errorf("the first drill is due at %v (%v)", due, wanted)
	}
	s.Drill.succeed(at(13), at(14))
	if due, _ := s.drillDue(); !due.Equal(at(14 + 7*24)) {
		t.Errorf("the second drill is due at %v", due)
	}
	s.Drill.fail(errors.New("no"), at(20))
	if due, _ := s.drillDue(); !due.Equal(at(26)) {
		t.Errorf("a failed drill is repeated at %v", due)
	}
	s.spec.NoDrill = true
	if _, wanted := s.drillDue(); wanted || len(s.alerts(at(20))) > 0 {
		t.Error("noDrill has no effect")
	}
}

func TestUnprotected(t *testing.T) {
	t.Parallel()
	weekly := nightly()
	weekly.spec.Schedule = "0 3 8 * *"
	record := func(id string, hours float64, volume string) *pb.BackupRecord {
		return &pb.BackupRecord{
			Id: id, Time: timestamppb.New(at(hours)), Volumes: []*pb.VolumeCopy{{Volume: volume}},
			Omitted: []*pb.OmittedVolume{{Volume: "excluded-from-" + id}}, Undo: id == "undo",
		}
	}
	history := []*pb.BackupRecord{record("undo", 99, "undone"), record("manual", 90, "recent"), record("old", 50, "old"), record("id", 12, "scheduled")}
	all := []string{"excluded-from-id", "excluded-from-manual", "new", "old", "recent", "scheduled", "undone"}
	got := unprotected(slices.Clone(all), history, []schedule{weekly}, at(100))
	if want := []string{"excluded-from-manual", "new", "old", "undone"}; !slices.Equal(got, want) {
		t.Errorf("unprotected = %v, want %v", got, want)
	}
	if got := unprotected(slices.Clone(all), history, []schedule{weekly}, at(200)); !slices.Equal(got, all) {
		t.Errorf("after a missed backup, unprotected = %v", got)
	}
}
