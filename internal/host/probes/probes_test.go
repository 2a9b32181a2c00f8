package probes

import (
	"cmp"
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const forever = 1000

// span is a range of seconds since the launch.
type span [2]float64

// program is an instance whose behaviour depends on its age.
type program struct {
	launched              time.Time
	closed, fails, stalls span
	latency               time.Duration
}

func (p program) during(s span) bool {
	age := time.Since(p.launched).Seconds()
	return age >= s[0] && age < s[1]
}

func (p program) CheckListening(bool) driver.SocketState {
	return driver.SocketState{Listening: !p.during(p.closed)}
}

func (p program) Exec(ctx context.Context, _ driver.Command) (r driver.ExecResult, err error) {
	retry.Sleep(ctx, p.latency)
	for p.during(p.stalls) && ctx.Err() == nil {
		retry.Sleep(ctx, 100*time.Millisecond)
	}
	if p.during(p.fails) {
		r.Code = 1
	}
	return r, ctx.Err()
}

// dialForwarder accepts every connection, like a container's port forwarder.
func dialForwarder(context.Context, string, string) (net.Conn, error) {
	c, _ := net.Pipe()
	return c, nil
}

// change is a new status: "ready", "unready" or the reason for a restart.
type change struct {
	to string
	at float64 // seconds since the launch
}

// observe returns the status changes in p's first five minutes.
func observe(t *testing.T, p program, probes workload.Probes, adopted bool) (changes []change) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	p.launched = time.Now()
	last := "unready"
	Run(ctx, Config{
		Instance: p, Template: workload.Template{Probes: probes}, WasReady: adopted,
		SocketInterval: time.Second, NotListeningTimeout: 30 * time.Second,
		HostNames: func() []string { return nil }, Dial: dialForwarder, Metrics: NewMetrics(promauto.With(nil)),
		Report: func(s Status, _ bool) {
			now := cmp.Or(string(s.Restart), "unready")
			if s.Ready {
				now = "ready"
			}
			if now != last {
				last, changes = now, append(changes, change{now, time.Since(p.launched).Seconds()})
			}
		},
	})
	return changes
}

func TestRun(t *testing.T) {
	exec := func(p fleet.Probe) fleet.Probe {
		p.Type, p.Command = fleet.ProbeExec, []string{"check"}
		return p
	}
	plain := exec(fleet.Probe{})
	cloudRun := fleet.Probe{Type: fleet.ProbeTCP, Period: 240 * time.Second, FailureThreshold: 1}
	for name, tc := range map[string]struct {
		probes  workload.Probes
		program program
		adopted bool
		want    []change // each may be up to a second late
	}{
		"no probes": {program: program{closed: span{0, 2}}, want: []change{{"ready", 2}}},
		"port closes": {
			program: program{closed: span{10, forever}},
			want:    []change{{"ready", 0}, {"unready", 10}, {"NotListening", 39}},
		},
		"long startup period does not delay readiness": {
			probes: workload.Probes{Startup: cloudRun}, program: program{closed: span{0, 100}},
			want: []change{{"ready", 100}},
		},
		"tcp probe ignores the forwarder": {
			probes: workload.Probes{Startup: cloudRun}, program: program{closed: span{0, forever}},
			want: []change{{"StartupProbeFailed", 240}},
		},
		"startup runs only until it passes": {
			probes: workload.Probes{Startup: plain}, program: program{fails: span{1, forever}},
			want: []change{{"ready", 0}},
		},
		"startup postpones liveness": {
			probes:  workload.Probes{Startup: exec(fleet.Probe{FailureThreshold: 10}), Liveness: plain},
			program: program{fails: span{0, 90}}, want: []change{{"ready", 90}},
		},
		"initial delay": {
			probes: workload.Probes{Readiness: exec(fleet.Probe{InitialDelay: 7 * time.Second})},
			want:   []change{{"ready", 7}},
		},
		"readiness thresholds, without a restart": {
			probes:  workload.Probes{Readiness: exec(fleet.Probe{Period: 5 * time.Second, SuccessThreshold: 2})},
			program: program{fails: span{20, 200}}, want: []change{{"ready", 5}, {"unready", 30}, {"ready", 205}},
		},
		"default readiness tolerates slow responses": {
			probes:  workload.Probes{Readiness: plain},
			program: program{latency: 1200 * time.Millisecond, stalls: span{9, 14}}, want: []change{{"ready", 1.2}},
		},
		"default readiness detects a hang in eight seconds": {
			probes: workload.Probes{Readiness: plain}, program: program{stalls: span{10.1, forever}},
			want: []change{{"ready", 0}, {"unready", 18}},
		},
		"liveness recovers within its threshold": {
			probes: workload.Probes{Liveness: plain}, program: program{fails: span{10, 25}},
			want: []change{{"ready", 0}},
		},
		"liveness is not delayed by a hung readiness probe": {
			probes:  workload.Probes{Liveness: plain, Readiness: exec(fleet.Probe{Timeout: time.Hour})},
			program: program{stalls: span{5, 100}}, want: []change{{"ready", 0}, {"LivenessProbeFailed", 33}},
		},
		"adopted instance stays ready": {
			probes:  workload.Probes{Startup: plain, Readiness: exec(fleet.Probe{InitialDelay: time.Minute})},
			program: program{latency: 2 * time.Second}, adopted: true, want: []change{{"ready", 0}},
		},
		"adopted instance is failing": {
			probes: workload.Probes{Readiness: plain, Liveness: plain}, program: program{fails: span{0, forever}},
			adopted: true, want: []change{{"ready", 0}, {"unready", 0}, {"LivenessProbeFailed", 30}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := observe(t, tc.program, tc.probes, tc.adopted)
				matches := func(got, want change) bool { return got.to == want.to && got.at >= want.at && got.at <= want.at+1 }
				if !slices.EqualFunc(got, tc.want, matches) {
					t.Errorf("changes = %v, want %v", got, tc.want)
				}
			})
		})
	}
}
