package gateway

import (
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// handshakeFailureTTL is how long the gateway reports a service's latest handshake failure.
const handshakeFailureTTL = time.Minute

// setMTLSLocked selects mutual TLS or plaintext for the instance's next requests. The caller holds b.queue.mu.
func (b *backend) setMTLSLocked(enabled, activator bool) {
	switch {
	case !enabled:
		b.mtls = nil
	case activator:
		b.mtls = &b.queue.gatewayMTLS
	default:
		b.mtls = &b.queue.mtls
	}
	if b.usage != nil {
		b.pool.SetMTLS(b.mtls)
	}
}

// handshakeFailures holds the latest mutual TLS failure of each service. It is safe for concurrent use.
type handshakeFailures struct {
	mu     sync.Mutex
	latest map[string]timedFailure // by service
}

type timedFailure struct {
	routing.HandshakeFailure
	at time.Time
}

// record stores f, and reports whether the service had no recent failure.
func (h *handshakeFailures) record(service string, f routing.HandshakeFailure) (first bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.latest == nil {
		h.latest = map[string]timedFailure{}
	}
	first = time.Since(h.latest[service].at) > handshakeFailureTTL
	h.latest[service] = timedFailure{f, time.Now()}
	return first
}

// HandshakeFailures returns the latest mutual TLS failure of each service that had one in the last
// minute.
func (g *Gateway) HandshakeFailures() map[string]routing.HandshakeFailure {
	h := &g.handshakes
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.latest, func(_ string, f timedFailure) bool { return time.Since(f.at) > handshakeFailureTTL })
	out := make(map[string]routing.HandshakeFailure, len(h.latest))
	for service, f := range h.latest {
		out[service] = f.HandshakeFailure
	}
	return out
}

// recordHandshakeFailure counts and reports err if it is a failure of mutual TLS.
func (a *attempt) recordHandshakeFailure(err error) {
	failure, ok := errors.AsType[*upstream.HandshakeError](err)
	if !ok {
		return
	}
	x := a.exchange
	f := routing.HandshakeFailure{Instance: a.backend.inst.ID, Reason: handshakeReason(err), Error: failure.Err.Error()}
	x.failures.handshakes++
	x.g.metrics.handshakeFailures.WithLabelValues(x.svc.name, f.Reason).Inc()
	if x.g.handshakes.record(x.svc.name, f) {
		x.g.log.Warn("cannot establish mTLS with an instance", "service", x.svc.name, "instance", f.Instance, "error", failure.Err)
	}
}

func handshakeReason(err error) string {
	switch {
	case errors.Is(err, credential.ErrWrongRole):
		return "wrong-identity"
	case errors.Is(err, credential.ErrUntrusted):
		return "untrusted"
	case errors.Is(err, credential.ErrRevoked):
		return "revoked"
	case errors.As(err, new(*credential.ClockError)):
		return "expired"
	case credential.IsRejection(err):
		return "rejected"
	}
	return "handshake"
}
