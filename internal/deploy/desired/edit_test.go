package desired

import (
	"errors"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestCommit_ReversesAVolumeMoveOnlyIfForced(t *testing.T) {
	mounting := func(volume string) workload.Template {
		return workload.Template{Volumes: []workload.VolumeMount{{Name: volume, Path: "/data"}}}
	}
	for _, tc := range []struct {
		name    string
		next    service.Desired
		refused bool
	}{
		{"old volume", service.Desired{Template: mounting("old")}, true},
		{"forced", service.Desired{Template: mounting("old"), Force: "again"}, false},
		{"newer volume", service.Desired{Template: mounting("new")}, false},
		{"traffic", service.Desired{Template: mounting("new"), Traffic: []service.Target{{Revision: "db-00001", Percent: 100}}}, true},
		{"deletion", service.Desired{Template: mounting("old"), Deleted: true}, false},
	} {
		st := memory.Open(memory.Options{})
		defer st.Close()
		var restored records.Tx
		records.Put(&restored, service.KindDesired, "db", 0, service.Desired{Service: "db", Generation: 1, Template: mounting("old")})
		records.Put(&restored, service.KindCatalog, "db", 0, service.Catalog{VolumeMove: service.VolumeMove{From: "old", To: "new"}})
		records.Put(&restored, service.KindRevision, "db-00001", 0, service.Revision{Name: "db-00001", Service: "db", Number: 1, Template: mounting("old")})
		if err := restored.Commit(t.Context(), st); err != nil {
			t.Fatal(err)
		}
		tc.next.Service, tc.next.Generation = "db", 2
		w := &Writer{Store: st, State: &state.Reader{Store: st}}
		_, err := w.update(t.Context(), Request{Service: "db"}, "deploy", func(*change) (service.Desired, error) { return tc.next, nil })
		if errors.Is(err, errcode.Invalid) != tc.refused || !tc.refused && err != nil {
			t.Errorf("%s: error %v, want refused = %t", tc.name, err, tc.refused)
		}
	}
}

func TestRestart_ExceedsTheRestartsThatARestoreLost(t *testing.T) {
	var highest int32 // as on a host, which outlives the stores
	for restores := range 3 {
		st := memory.Open(memory.Options{})
		defer st.Close()
		w := &Writer{Store: st, State: &state.Reader{Store: st}}
		var backup records.Tx
		records.Put(&backup, service.KindDesired, "web", 0, service.Desired{Service: "web", Generation: 1, Instances: 1})
		if at := time.Date(2026, 1, 1, 0, restores, 0, 0, time.UTC); restores > 0 {
			records.Put(&backup, service.KindRestore, service.RestoreName, 0, service.LostPeriod{To: ulid.MustNewDefault(at).String()})
		}
		if err := backup.Commit(t.Context(), st); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if _, err := w.Restart(t.Context(), Request{Service: "web"}); err != nil {
				t.Fatal(err)
			}
			d, _, err := w.State.Desired(t.Context(), "web")
			if err != nil || d.RestartGeneration <= highest {
				t.Fatalf("after %d restores, restart %d follows restart %d: %v", restores, d.RestartGeneration, highest, err)
			}
			highest = d.RestartGeneration
		}
	}
}

func TestPromote_RequiresTheExpectedStep(t *testing.T) {
	for _, tc := range []struct {
		phase   service.Phase
		options PromoteOptions
		want    error
	}{
		{service.PhaseProgressing, PromoteOptions{}, nil},
		{service.PhaseProgressing, PromoteOptions{ExpectedRevision: "web-00002", ExpectedStep: 1}, nil},
		{service.PhaseProgressing, PromoteOptions{ExpectedRevision: "web-00002"}, errcode.Conflict},
		{service.PhaseProgressing, PromoteOptions{ExpectedRevision: "web-00001", ExpectedStep: 1}, errcode.Conflict},
		{service.PhaseRollingBack, PromoteOptions{ExpectedRevision: "web-00002", ExpectedStep: 1}, errcode.Conflict},
	} {
		st := memory.Open(memory.Options{})
		defer st.Close()
		var tx records.Tx
		records.Put(&tx, service.KindDesired, "web", 0, service.Desired{Service: "web", Generation: 2})
		records.Put(&tx, service.KindCatalog, "web", 0, service.Catalog{Rollout: service.Rollout{
			Phase: tc.phase, Revision: "web-00002", Step: 1, Strategy: service.Strategy{Canary: []int{10, 50}},
		}})
		if err := tx.Commit(t.Context(), st); err != nil {
			t.Fatal(err)
		}
		w := &Writer{Store: st, State: &state.Reader{Store: st}}
		if _, _, _, err := w.Promote(t.Context(), Request{Service: "web"}, tc.options); !errors.Is(err, tc.want) {
			t.Errorf("%+v: error %v, want %v", tc.options, err, tc.want)
		}
	}
}
