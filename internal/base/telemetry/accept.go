package telemetry

import (
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
)

// recoveryPeriod is how long Accept must not fail before recovery is logged. One success is not
// enough: a process that is out of file descriptors accepts a connection whenever another closes.
const recoveryPeriod = 10 * time.Second

func newAcceptErrorCounter() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_accept_errors_total", Help: "Number of failures to accept a connection, by listener.",
	}, []string{"listener"})
}

// InstrumentListener wraps l to count and log its Accept errors, such as running out of file
// descriptors, which servers retry silently. The errors are still returned.
func (o *Ops) InstrumentListener(l net.Listener, name string) net.Listener {
	return &instrumentedListener{Listener: l, log: o.log.With("listener", name), failures: o.acceptErrors.WithLabelValues(name), now: time.Now}
}

// instrumentedListener counts and logs the Accept errors of a listener.
type instrumentedListener struct {
	net.Listener
	log      *slog.Logger
	failures prometheus.Counter
	now      func() time.Time

	mu          sync.Mutex
	throttle    logthrottle.Throttle
	lastFailure time.Time // zero while healthy
}

func (l *instrumentedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil && !l.lastFailure.IsZero() && l.now().Sub(l.lastFailure) >= recoveryPeriod:
		l.log.Info("accepting connections again", "downtime", l.throttle.RecordSuccess(l.lastFailure))
		l.lastFailure = time.Time{}
	case err != nil && !errors.Is(err, net.ErrClosed):
		l.failures.Inc()
		l.lastFailure = l.now()
		if l.throttle.RecordFailure(l.lastFailure) {
			l.log.Warn("cannot accept connections; retrying", "error", err, "downtime", l.throttle.Downtime(l.lastFailure))
		}
	}
	return c, err
}
