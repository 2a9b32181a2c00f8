package service

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

func TestChangeLog_UndoneAt(t *testing.T) {
	minute := func(n int) time.Time { return time.Unix(1e9, 0).Add(time.Duration(n) * time.Minute) }
	history := []struct {
		kind   ChangeKind
		state  ChangeState
		undone time.Time
	}{
		{ChangeDeploy, ChangeDone, time.Time{}},
		{ChangeTraffic, ChangeDone, time.Time{}},
		{ChangeDeploy, ChangeFailed, minute(6)},
		{ChangeScale, ChangeDone, time.Time{}},
		{ChangePromote, ChangeDone, minute(6)},
		{ChangeAutoRollback, ChangeDone, time.Time{}},
		{ChangeDeploy, ChangeFailed, minute(8)},
	}
	l := ChangeLog{Desired: &Desired{}, Catalog: &Catalog{}}
	for i, x := range history {
		*l.Desired = l.Desired.Next(x.kind, Author{At: minute(i + 1)})
		l.Desired.LastChange().Outcome.State = x.state
	}
	l.Sagas = []saga.Record{{ID: "last", Kind: WorkDeploy, Generation: 7, State: saga.Failed, Ended: minute(8)}}
	for i, c := range l.Desired.Changes {
		if got := l.UndoneAt(c); !got.Equal(history[i].undone) {
			t.Errorf("the %s of generation %d was undone at %s, want %s", c.Kind, c.Generation, got, history[i].undone)
		}
	}
}

func TestFinishRollback_NamesWhoAborted(t *testing.T) {
	s := Snapshot{Service: "web"}
	s.Desired.Value = Desired{}.Next(ChangeDeploy, Author{By: "ana"}).Next(ChangeAbort, Author{By: "ben"})
	for want, r := range map[string]Rollout{"ben": {Reason: ReasonAborted}, AutomaticAuthor: {Reason: ReasonBreaksCaller}} {
		d := s.Releases().FinishRollback(r, time.Unix(1e9, 0)).Desired.Value
		if got := d.LastChange().By; got != want {
			t.Errorf("the rollback for %s is by %q, want %q", r.Reason, got, want)
		}
	}
}
