package telemetry

import (
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
)

// recoveryPeriod is how long Accept must not fail before recovery is logged. One success is not
// enough: a process that is out of file descriptors accepts a connection whenever another closes.
const recoveryPeriod = 10 * time.Second

func newAcceptErrors() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_accept_errors_total", Help: "Number of failures to accept a connection, by listener.",
	}, []string{"listener"})
}

// InstrumentListener wraps l to count and log its Accept errors, such as running out of file
// descriptors, which servers retry silently. The errors are still returned.
func (o *Ops) InstrumentListener(l net.Listener, name string) net.Listener {
	return &instrumentedListener{Listener: l, log: o.log.With("listener", name), failures: o.acceptErrors.WithLabelValues(name), now: time.Now}
}

type instrumentedListener struct {
	net.Listener
	log      *slog.Logger
	failures prometheus.Counter
	now      func() time.Time

	mu          sync.Mutex
	throttle    logthrottle.Throttle
	lastFailure time.Time // zero while healthy
}

func (w *instrumentedListener) Accept() (net.Conn, error) {
	c, err := w.Listener.Accept()
	switch {
	case err == nil:
		w.recordSuccess()
	case !errors.Is(err, net.ErrClosed):
		w.recordFailure(err)
	}
	return c, err
}

func (w *instrumentedListener) recordFailure(err error) {
	w.failures.Inc()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastFailure = w.now()
	if w.throttle.Failed(w.lastFailure) {
		w.log.Warn("cannot accept connections; retrying", "error", err, "downtime", w.throttle.Downtime(w.lastFailure))
	}
}

func (w *instrumentedListener) recordSuccess() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.lastFailure.IsZero() || w.now().Sub(w.lastFailure) < recoveryPeriod {
		return
	}
	w.log.Info("accepting connections again", "downtime", w.throttle.Recovered(w.lastFailure))
	w.lastFailure = time.Time{}
}
