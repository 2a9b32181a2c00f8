package engine

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func TestRemoval_ConfirmedBySecondReport(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		has := func(name string, want bool) {
			t.Helper()
			time.Sleep(time.Second)
			synctest.Wait()
			if got := strings.Contains(l.verdicts(), "i1 eligible"); got != want {
				t.Fatalf("%s: %q", name, l.verdicts())
			}
		}
		lone := r.hosts.all
		for _, c := range []struct {
			name string
			edit func()
			want bool
		}{
			{"listed", func() {}, true},
			{"omitted once", func() { r.hosts.all, r.hosts.fullReports = nil, 1 }, true},
			{"unrelated change", func() {}, true},
			{"listed again", func() { r.hosts.all, r.hosts.fullReports = lone, 2 }, true},
			{"omitted once again", func() { r.hosts.all, r.hosts.fullReports = nil, 3 }, true},
			{"omitted twice", func() { r.hosts.fullReports = 4 }, false},
		} {
			r.hosts.edit(c.edit)
			has(c.name, c.want)
		}
	})
}

func TestRemoval_ConfirmedByTimeout(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		r.hosts.edit(func() { r.hosts.all, r.hosts.fullReports = nil, 1 })
		time.Sleep((source.ConfirmTicks - 1) * time.Second)
		synctest.Wait()
		if !strings.Contains(l.verdicts(), "i1 eligible") {
			t.Fatalf("i1 removed before the timeout: %q", l.verdicts())
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if strings.Contains(l.verdicts(), "i1 eligible") {
			t.Errorf("i1 was not removed: %q", l.verdicts())
		}
	})
}

func TestRemoval_ImmediateWhenExplained(t *testing.T) {
	for reason, edit := range map[string]func(h *fakeHost){
		"exit reported": func(h *fakeHost) { h.all, h.exited = nil, []string{"i0", "i1"} },
		"slot reused":   func(h *fakeHost) { h.all[0].ID = "i2" },
		"host left":     func(h *fakeHost) { h.all, h.left = nil, true },
		"draining":      func(h *fakeHost) { h.all[0].State = fleet.InstanceDraining },
	} {
		t.Run(reason, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(1)
				l := r.startLeader()
				defer l.stop()
				time.Sleep(3500 * time.Millisecond)
				r.hosts.edit(func() { edit(r.hosts) })
				time.Sleep(1500 * time.Millisecond)
				r.hosts.edit(func() {
					if len(r.hosts.all) > 0 && r.hosts.all[0].ID == "i1" {
						r.hosts.all = nil
					}
				})
				time.Sleep(1500 * time.Millisecond)
				synctest.Wait()
				if strings.Contains(l.verdicts(), "i1 eligible") {
					t.Errorf("i1 was not removed: %q", l.verdicts())
				}
			})
		})
	}
}
