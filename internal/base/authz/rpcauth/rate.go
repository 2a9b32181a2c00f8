package rpcauth

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

const (
	// rejectionCost is how many requests a rejected one counts as.
	rejectionCost = 20
	maxNetworks   = 10_000
)

// ClientIP returns the address from which p called, or the zero address if it is unknown.
func ClientIP(p identity.Peer) netip.Addr {
	address, _ := netip.ParseAddrPort(p.Address)
	return address.Addr()
}

// networkOf returns what counts as one anonymous client: an IPv4 address or an IPv6 subnet.
func networkOf(addr netip.Addr) netip.Prefix {
	addr = addr.Unmap()
	network, _ := addr.Prefix(min(addr.BitLen(), 64)) // the length is valid
	return network
}

// AddressLimiter limits the request rate of each anonymous client. It is safe for concurrent use.
type AddressLimiter struct {
	Rate  rate.Limit // per second
	Burst int

	mu      sync.Mutex
	clients map[netip.Prefix]*rate.Limiter
	pruned  time.Time
}

// Allow counts a request, and reports whether it is within the limit.
func (l *AddressLimiter) Allow(addr netip.Addr) bool { return l.client(addr).Allow() }

// Penalize makes a request that was allowed, but had a bad credential, count as twenty.
func (l *AddressLimiter) Penalize(addr netip.Addr) {
	l.client(addr).ReserveN(time.Now(), rejectionCost-1)
}

// client returns the limit of an address. While the table is full, new clients share one.
func (l *AddressLimiter) client(addr netip.Addr) *rate.Limiter {
	key := networkOf(addr)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.clients == nil {
		l.clients = map[netip.Prefix]*rate.Limiter{}
	}
	if time.Since(l.pruned) > 10*time.Second {
		l.pruned = time.Now()
		maps.DeleteFunc(l.clients, func(_ netip.Prefix, r *rate.Limiter) bool { return r.Tokens() >= float64(l.Burst) })
	}
	if l.clients[key] == nil && len(l.clients) >= maxNetworks {
		key = netip.Prefix{}
	}
	if l.clients[key] == nil {
		l.clients[key] = rate.NewLimiter(l.Rate, l.Burst)
	}
	return l.clients[key]
}
