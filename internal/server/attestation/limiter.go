package attestation

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// Limits in requests per second, on each replica. One client cannot use up a verifier's limit.
const (
	clientRate, clientBurst     = 20, 100
	verifierRate, verifierBurst = 50, 200
	// rejectionCost is how many requests a rejected proof counts as.
	rejectionCost = 20
	maxClients    = 10_000
)

// limiter protects Kubernetes API servers and STS from anonymous clients. The zero value is usable.
type limiter struct {
	mu        sync.Mutex
	clients   map[netip.Prefix]*rate.Limiter
	pruned    time.Time
	verifiers map[string]*rate.Limiter // only verifiers that a binding refers to
}

func (l *limiter) allowClient(addr netip.Addr) bool { return l.client(addr).Allow() }

func (l *limiter) penalize(addr netip.Addr) { l.client(addr).ReserveN(time.Now(), rejectionCost-1) }

// client returns the limit of an IPv4 address or an IPv6 subnet. While the table is full, new clients
// share one limit.
func (l *limiter) client(addr netip.Addr) *rate.Limiter {
	addr = addr.Unmap()
	key, _ := addr.Prefix(min(addr.BitLen(), 64)) // the length is valid
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.clients == nil {
		l.clients = map[netip.Prefix]*rate.Limiter{}
	}
	if time.Since(l.pruned) > 10*time.Second {
		l.pruned = time.Now()
		maps.DeleteFunc(l.clients, func(_ netip.Prefix, r *rate.Limiter) bool { return r.Tokens() >= clientBurst })
	}
	if l.clients[key] == nil && len(l.clients) >= maxClients {
		key = netip.Prefix{}
	}
	if l.clients[key] == nil {
		l.clients[key] = rate.NewLimiter(clientRate, clientBurst)
	}
	return l.clients[key]
}

func (l *limiter) allowVerifier(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.verifiers == nil {
		l.verifiers = map[string]*rate.Limiter{}
	}
	if l.verifiers[name] == nil {
		l.verifiers[name] = rate.NewLimiter(verifierRate, verifierBurst)
	}
	return l.verifiers[name].Allow()
}
