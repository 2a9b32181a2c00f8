package probes

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// containers is a group whose init container takes ten seconds, and whose probes fail at the given times.
type containers struct {
	program
	failing map[string]span
	earlier []string // started by an earlier host

	mu     sync.Mutex
	events []string
}

func (c *containers) record(event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, fmt.Sprintf("%s@%d", event, time.Since(c.launched)/(10*time.Second)*10))
}

func (c *containers) WasStarted(name string) bool { return slices.Contains(c.earlier, name) }

func (c *containers) StartContainer(ctx context.Context, name string) error {
	if c.WasStarted(name) {
		return nil
	}
	if c.record(cmp.Or(name, "main")); name == "init" {
		retry.Sleep(ctx, 10*time.Second)
	}
	return nil
}

func (c *containers) Exec(_ context.Context, cmd driver.Command) (r driver.ExecResult, _ error) {
	if c.during(c.failing[cmd.Container]) {
		r.Code = 1
	}
	return r, nil
}

func (*containers) Dial(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }

func TestRun_StartsContainersInOrder(t *testing.T) {
	probe := fleet.Probe{Type: fleet.ProbeExec, Command: []string{"check"}}
	template := workload.Template{Probes: workload.Probes{Startup: probe}, Sidecars: []workload.Sidecar{
		{Name: "init", Init: true}, {Name: "proxy", Startup: probe, Liveness: probe}, {Name: "agent", AfterMain: true},
	}}
	for name, tc := range map[string]struct {
		failing  map[string]span
		earlier  []string
		wasReady bool
		want     string // with times rounded down to ten seconds
	}{
		"each waits for the previous one": {
			failing: map[string]span{"proxy": {0, 20}, "": {0, 30}},
			want:    "[init@0 proxy@10 main@20 agent@30 ready@30]",
		},
		"startup probe of a sidecar fails": {
			failing: map[string]span{"proxy": {0, forever}},
			want:    "[init@0 proxy@10 " + string(fleet.ExitStartupProbe) + "@40]",
		},
		"adopted after a startup probe has passed": {
			failing: map[string]span{"proxy": {0, 15}}, earlier: []string{"init", "proxy", ""},
			want: "[agent@0 ready@0]",
		},
		"adopted while ready": {
			failing: map[string]span{"proxy": {95, forever}, "": {0, forever}}, earlier: []string{"init", "proxy", "", "agent"}, wasReady: true,
			want: "[ready@0 " + string(fleet.ExitLivenessProbe) + "@120]",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			c, last := &containers{program: program{launched: time.Now()}, failing: tc.failing, earlier: tc.earlier}, ""
			Run(ctx, Config{
				Instance: c, Template: template, WasReady: tc.wasReady, SocketInterval: time.Second, Metrics: NewMetrics(promauto.With(nil)),
				Report: func(s Status, _ bool) {
					now := cmp.Or(string(s.Restart), "unready")
					if s.Ready {
						now = "ready"
					}
					if now != last && now != "unready" || now == "unready" && tc.wasReady {
						c.record(now)
					}
					last = now
				},
			})
			if got := fmt.Sprint(c.events); got != tc.want {
				t.Errorf("%s: events = %s, want %s", name, got, tc.want)
			}
		})
	}
}
