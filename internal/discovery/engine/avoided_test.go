package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestAvoided_OneClientRaisesAnAlert(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		client, revision := l.NewClientReceiver("agent/a/web"), l.View("s").Endpoints[0].Revision
		for _, step := range []struct {
			avoided string
			seconds int
			want    string
		}{
			{"unknown", 30, ""},
			{"i1", 3, ""},
			{"i1", 5, string(condition.InstanceAvoided.Reason)},
			{"", 20, ""},
		} {
			for range step.seconds {
				l.sequence++
				client.submit(l.sequence, nil, outcome.Load{Service: "s", Revision: revision, AvoidedInstance: step.avoided})
				time.Sleep(time.Second)
			}
			synctest.Wait()
			if got := l.alertReasons(t); got != step.want {
				t.Errorf("after %+v, the alerts are %q", step, got)
			}
			r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		}
	})
}
