package gateway

import (
	"math"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// maxLimitedClients is divided among a gateway's rate limits, so that a flood on one cannot displace the
	// clients of another. A client takes about 150 bytes.
	maxLimitedClients  = 1 << 17
	minClientsPerLimit = 1 << 10
	evictionSample     = 16
)

// clientBuckets holds the token buckets of one rate limit. It is safe for concurrent use.
type clientBuckets struct {
	mu       sync.Mutex
	byClient map[netip.Addr]*rate.Limiter
}

// take uses one of a client's tokens and returns zero, or returns the time until it has one.
func (c *clientBuckets) take(p *protection, client netip.Addr, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.byClient[client]
	if b == nil {
		for len(c.byClient) >= p.maxClients {
			c.evictLocked(now)
		}
		if c.byClient == nil {
			c.byClient = map[netip.Addr]*rate.Limiter{}
		}
		b = rate.NewLimiter(rate.Limit(float64(p.RateLimit.Requests)/p.RateLimit.Per.Seconds()), max(1, p.RateLimit.Burst))
		c.byClient[client] = b
	}
	if b.AllowN(now, 1) {
		return 0
	}
	return max(1, time.Duration(min((1-b.TokensAt(now))/float64(b.Limit()), math.MaxInt32)*float64(time.Second)))
}

// evictLocked forgets the fullest of some random buckets. A flood of addresses thus displaces itself and idle
// clients, but not those that are at their limit, and there is always room for a new one.
func (c *clientBuckets) evictLocked(now time.Time) {
	var fullest netip.Addr
	most, seen := 0.0, 0
	for client, b := range c.byClient {
		if tokens := b.TokensAt(now); seen == 0 || tokens > most {
			fullest, most = client, tokens
		}
		if seen++; seen == evictionSample {
			break
		}
	}
	delete(c.byClient, fullest)
}
