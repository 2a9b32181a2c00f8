// Package probes decides whether an instance is ready and whether it must be restarted, from its
// listening socket and its startup, readiness and liveness probes. Start with [Run].
package probes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// diagnosisInterval is the time between searches for why a new instance is not listening.
const diagnosisInterval = time.Second

// Instance is the part of [driver.Instance] that probes use.
type Instance interface {
	CheckListening(diagnose bool) driver.SocketState
	Exec(ctx context.Context, cmd driver.Command) (driver.ExecResult, error)
}

// Container is an [Instance] whose host name leads to an address of its own.
type Container interface {
	// PortNotOnLocalhost returns a port on which it listens only at that address, or zero.
	PortNotOnLocalhost() uint16
}

// Config describes the checks of one instance.
type Config struct {
	Instance Instance
	Addr     netip.AddrPort
	Template workload.Template
	// HostNames returns the host names that probes may send.
	HostNames func() []string
	// WasReady is true if the instance became ready before the host restarted.
	WasReady bool
	// Urgent is true if requests are waiting for the instance to start. It is then checked more often.
	Urgent bool
	// SocketInterval is the time between checks that the instance still listens.
	SocketInterval time.Duration
	// NotListeningTimeout is how long a once-ready instance's port may be closed before a restart.
	NotListeningTimeout time.Duration
	// Recheck requests an immediate check of the socket.
	Recheck <-chan struct{}
	// Report receives the status after each check. requested is true if Recheck caused the check.
	Report  func(s Status, requested bool)
	Dial    netprobe.Dial
	Metrics *Metrics

	// These are set for the containers of a group.
	container string
	started   func() // called once the startup probe has passed
}

// monitor runs the checks that its state calls for.
type monitor struct {
	Config
	state         *state
	target        netprobe.Target
	nextDiagnosis time.Time
	running       sync.WaitGroup
	results       chan result // has room for a result of each probe
}

type result struct {
	tracker *tracker
	start   time.Time
	err     error
}

// Run checks an instance until ctx is done. A slow probe does not delay the others. If the instance has
// sidecars, Run also starts its containers.
func Run(ctx context.Context, cfg Config) {
	if len(cfg.Template.Sidecars) > 0 {
		runGroup(ctx, cfg)
		return
	}
	m := &monitor{
		Config: cfg, target: netprobe.Target{Address: cfg.Addr.String(), UserAgent: "fairlead-host"},
		nextDiagnosis: time.Now().Add(diagnosisInterval / 2), results: make(chan result, 3),
	}
	m.state = newState(&m.Config, time.Now())
	defer m.running.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		requested := false
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-cfg.Recheck:
			requested = true
		case r := <-m.results:
			m.state.recordProbe(r.tracker, r.err, r.start, time.Now())
		}
		if ctx.Err() != nil {
			return
		}
		now := time.Now()
		if requested || !now.Before(m.state.socketDue) {
			m.checkSocket(now)
		}
		status := m.state.status(now)
		if status.Unreachable = m.state.socket.Unknown; status.Ready {
			status.Warning, status.RedirectsToHTTPS = m.target.Redirects(), m.target.RedirectsToHTTPS()
		}
		cfg.Report(status, requested)
		if cfg.started != nil && m.state.startup.passing {
			cfg.started()
		}
		m.startDueProbes(ctx, now)
		timer.Reset(time.Until(m.state.nextDue()))
	}
}

func (m *monitor) checkSocket(now time.Time) {
	if !m.Template.HasMainPort() { // only its probes can keep it from being ready
		m.state.recordSocket(driver.SocketState{Listening: true}, now)
		return
	}
	previous := m.state.socket
	diagnose := previous.Listening || !now.Before(m.nextDiagnosis)
	socket := m.Instance.CheckListening(diagnose)
	if diagnose {
		m.nextDiagnosis = now.Add(diagnosisInterval)
	} else if !socket.Listening {
		socket.Detail = cmp.Or(socket.Detail, previous.Detail)
	}
	m.state.recordSocket(socket, now)
}

func (m *monitor) startDueProbes(ctx context.Context, now time.Time) {
	for t := range m.state.waiting {
		if now.Before(t.due) {
			continue
		}
		t.running = true
		socket := m.state.socket
		m.running.Go(func() {
			if err := m.probe(ctx, t.Probe, socket); ctx.Err() == nil {
				m.Metrics.countProbe(t.name, err)
				m.results <- result{t, now, err}
			}
		})
	}
}

// probe runs p once and returns nil if it passes.
func (m *monitor) probe(ctx context.Context, p fleet.Probe, socket driver.SocketState) (err error) {
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	switch {
	case p.Type == fleet.ProbeExec:
		err = m.exec(ctx, p.Command)
	case !socket.Listening && !socket.Unknown:
		// A container's port forwarder, or an unrelated program, might accept the connection.
		err = errors.New(cmp.Or(socket.Detail, "the instance is not listening"))
	default:
		err = m.target.Check(ctx, m.Dial, m.Template.NetworkCheck(p, m.HostNames()))
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("timed out after %s", p.Timeout)
	}
	return err
}

// exec runs a probe's command. Its output is left out of the error, because the command can read
// the instance's secrets and the error appears in events.
func (m *monitor) exec(ctx context.Context, command []string) error {
	r, err := m.Instance.Exec(ctx, driver.Command{Args: command, Container: m.container})
	if err == nil && r.Code != 0 {
		return fmt.Errorf("%s exited with status %d%s", command[0], r.Code, m.localhostAdvice())
	}
	return err
}

// localhostAdvice returns a likely cause of a failed command, beginning with a semicolon, or "". Such commands call
// localhost, often from a script.
func (m *monitor) localhostAdvice() string {
	container, ok := m.Instance.(Container)
	if !ok {
		return ""
	}
	port := container.PortNotOnLocalhost()
	if port == 0 {
		return ""
	}
	return fmt.Sprintf("; port %d is not open on localhost: if the program listens on $HOSTNAME, set HOSTNAME=0.0.0.0", port)
}

// Metrics counts a host's probes and the restarts that they cause.
type Metrics struct{ probes, restarts *prometheus.CounterVec }

// NewMetrics creates a host's metrics with f.
func NewMetrics(f promauto.Factory) *Metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	return &Metrics{
		probes:   counter("fairlead_host_probes_total", "Startup, readiness and liveness probes, by result.", "probe", "result"),
		restarts: counter("fairlead_host_probe_restarts_total", "Instances restarted for failing a check, by reason code.", "reason"),
	}
}

func (m *Metrics) countProbe(probe string, err error) {
	result := "passed"
	if err != nil {
		result = "failed"
	}
	m.probes.WithLabelValues(probe, result).Inc()
}

// CountRestart records that the host acted on [Status.Restart].
func (m *Metrics) CountRestart(reason fleet.ExitReason) {
	m.restarts.WithLabelValues(string(reason)).Inc()
}
