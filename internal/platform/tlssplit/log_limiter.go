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
	// maxFailureKeys limits how many pairs of host and error are tracked. The rest share one entry.
	maxFailureKeys = 1000
)

// logLimiter rate-limits warnings about failed handshakes. The zero value is ready to use.
type logLimiter struct {
	mu       sync.Mutex
	warnings map[string]*warningState // keyed by remote host and error
}

// warningState counts the handshake warnings suppressed for one host and error since loggedAt.
type warningState struct {
	loggedAt   time.Time
	suppressed int
}

func hostWithoutPort(addr net.Addr) string {
	host, _, err := net.SplitHostPort(addr.String())
	if err != nil {
		return addr.String()
	}
	return host
}

// allow records a failed handshake and reports whether to log it. key combines the remote host and
// the error. suppressed counts the failures with that key that were not logged since the last
// warning.
func (l *logLimiter) allow(key string, now time.Time) (suppressed int, shouldLog bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.warnings == nil {
		l.warnings = map[string]*warningState{}
	}
	if len(l.warnings) >= maxFailureKeys && l.warnings[key] == nil {
		maps.DeleteFunc(l.warnings, func(_ string, s *warningState) bool {
			return now.Sub(s.loggedAt) >= failureLogInterval
		})
	}
	if len(l.warnings) >= maxFailureKeys && l.warnings[key] == nil {
		key = ""
	}
	x := l.warnings[key]
	switch {
	case x == nil:
		l.warnings[key] = &warningState{loggedAt: now}
		return 0, true
	case now.Sub(x.loggedAt) < failureLogInterval:
		x.suppressed++
		return 0, false
	}
	suppressed, x.loggedAt, x.suppressed = x.suppressed, now, 0
	return suppressed, true
}
