package gateway

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/view"
)

func TestDispatcher_ReportsARestartAsOneRefusal(t *testing.T) {
	t.Parallel()
	d := &Dispatcher{refusing: map[string]time.Duration{}}
	for _, step := range []struct {
		at                  time.Duration
		ok, failed, refused uint32
		reported            bool
	}{
		{0, 0, 2, 2, true},
		{time.Second, 0, 2, 2, false},
		{refusalInterval, 0, 1, 1, true},
		{refusalInterval + time.Second, 0, 2, 1, true},
		{refusalInterval + 2*time.Second, 0, 1, 1, true},
		{refusalInterval + 3*time.Second, 5, 1, 1, true},
	} {
		rows := []*pb.InstanceOutcomes{{Instance: "a", Ok: step.ok, Failed: step.failed, Refused: step.refused}}
		if reported := len(d.selectEvidence(rows, step.at)) == 1; reported != step.reported {
			t.Errorf("%+v: reported = %t", step, reported)
		}
	}
}

func TestDispatcher_PausesForASuccessor(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		stopped, isolated bool
		reason            view.RemovalReason
		pause, wait       time.Duration
	}{
		"handover":                 {stopped: true, pause: maxHandoverPause, wait: noTimeout},
		"handover without control": {stopped: true, isolated: true, pause: minHandoverPause, wait: noTimeout},
		"crash":                    {reason: view.RemovedBySource, pause: maxRestartPause, wait: restartWait},
		"crash without control":    {reason: view.RemovedBySource, isolated: true, pause: minHandoverPause, wait: restartWait},
	} {
		synctest.Test(t, func(t *testing.T) {
			v := &view.Service{Name: "db", Attributes: view.Attributes{Deployed: true}, Endpoints: []view.Endpoint{
				{ID: "a", Address: "127.0.0.1:1", Revision: "db-00001", Weight: 1, Verdict: view.Unknown, Stopped: c.stopped, RemovalReason: c.reason},
			}}
			d := NewDispatcher(DispatcherConfig{Log: slog.New(slog.DiscardHandler)}, v)
			defer d.Close()
			inUse := func() int { return len(d.g.router.views["db"].Endpoints) }
			time.Sleep(c.pause - time.Millisecond)
			d.SetView(v)
			if d.Tick(c.isolated); inUse() != 0 {
				t.Errorf("%s: calls go to an instance that is stopping or starting", name)
			}
			if got := d.service.Load().restartWait; got != c.wait {
				t.Errorf("%s: a call waits for %s, want %s", name, got, c.wait)
			}
			time.Sleep(time.Millisecond)
			if d.Tick(c.isolated); inUse() != 1 {
				t.Errorf("%s: calls still do not try the address, which the successor may have", name)
			}
		})
	}
}
