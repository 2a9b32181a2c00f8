package enrollment

import (
	"sync"

	"golang.org/x/time/rate"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
)

// Limits in requests per second, on each replica. One client cannot use up a verifier's limit.
const (
	clientRate, clientBurst     = 20, 100
	verifierRate, verifierBurst = 50, 200
)

// limiter protects Kubernetes API servers and STS from anonymous clients.
type limiter struct {
	clients rpcauth.AddressLimiter

	mu        sync.Mutex
	verifiers map[string]*rate.Limiter // only verifiers that a binding refers to
}

func newLimiter() *limiter {
	return &limiter{clients: rpcauth.AddressLimiter{Rate: clientRate, Burst: clientBurst}, verifiers: map[string]*rate.Limiter{}}
}

func (l *limiter) allowVerifier(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.verifiers[name] == nil {
		l.verifiers[name] = rate.NewLimiter(verifierRate, verifierBurst)
	}
	return l.verifiers[name].Allow()
}
