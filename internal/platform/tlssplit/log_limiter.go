package tlssplit

import (
	"maps"
	"net"
	"sync"
	"time"
)

const (
	// failureLogInterval is the minimum time between warnings for the same host and error.
	failureLogInterval = time.Minute
	// maxSources limits how many pairs of host and error are tracked. Any others share one entry.
	maxSources = 1000
)

// logLimiter rate-limits warnings about failed handshakes. The zero value is ready to use.
type logLimiter struct {
	mu      sync.Mutex
	sources map[string]*sourceState // keyed by remote host and error
}

// sourceState counts the handshake warnings suppressed for one host and error since loggedAt.
type sourceState struct {
	loggedAt   time.Time
	suppressed int
}

// hostOf returns a without its port.
func hostOf(a net.Addr) string {
	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	return host
}

// allow records a failed handshake for source (a remote host and error) and reports whether to log
// it. If so, it also returns the number of failures suppressed since that source's last warning.
func (l *logLimiter) allow(source string, now time.Time) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sources == nil {
		l.sources = map[string]*sourceState{}
	}
	if len(l.sources) >= maxSources && l.sources[source] == nil {
		maps.DeleteFunc(l.sources, func(_ string, s *sourceState) bool {
			return now.Sub(s.loggedAt) >= failureLogInterval
		})
	}
	if len(l.sources) >= maxSources && l.sources[source] == nil {
		source = ""
	}
	x := l.sources[source]
	switch {
	case x == nil:
		l.sources[source] = &sourceState{loggedAt: now}
		return 0, true
	case now.Sub(x.loggedAt) < failureLogInterval:
		x.suppressed++
		return 0, false
	}
	suppressed, x.loggedAt, x.suppressed = x.suppressed, now, 0
	return suppressed, true
}
